//! The status page at `/stoa/`: one HTML document, which runs no script and loads nothing.

mod login;
mod view;

use askama::Template;
use engine::error::Error;
use http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, WWW_AUTHENTICATE};
use http::{HeaderValue, StatusCode};

use super::publish;
use crate::Core;
use crate::auth::Authenticator;
use crate::http::{Request, Response};
use crate::metrics::Metrics;

const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'";
const CHALLENGE: &str = "Basic realm=\"Stoa\", charset=\"UTF-8\"";

pub async fn answer(
    core: &Core,
    metrics: &Metrics,
    auth: &Authenticator,
    request: &Request,
) -> Response {
    let page = async {
        login::check(core, auth, request).await?;
        publish::collect(core, metrics).await?;
        let alarms = core.maintenance.alarms().await?;
        let view = view::View::new(core, metrics, &alarms, request.head.query == "refresh");
        view.render().map_err(|it| Error::Internal(it.to_string()))
    };
    let mut response = match page.await {
        Ok(html) => Response::new(StatusCode::OK, "text/html; charset=utf-8", html),
        // Also for a user without the role: after a 403, a browser would not ask for another.
        Err(error @ Error::Auth(_)) => {
            let text = format!("The status page needs a user with the root role ({error}).\n");
            let mut refusal = Response::text(StatusCode::UNAUTHORIZED, text);
            refusal
                .headers
                .insert(WWW_AUTHENTICATE, HeaderValue::from_static(CHALLENGE));
            refusal
        }
        Err(error) => Response::text(StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
    };
    for (name, value) in [
        (CONTENT_SECURITY_POLICY, POLICY),
        (CACHE_CONTROL, "no-store"),
    ] {
        response
            .headers
            .insert(name, HeaderValue::from_static(value));
    }
    response.nosniff()
}
