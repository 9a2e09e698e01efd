//! Who may see the status page. It shows the keys and names of all clients, so it takes the root
//! role. Like a serializable read, it goes by this member's users, and so works without a leader.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use engine::auth::Caller;
use engine::error::{AuthError, Error};
use http::header::AUTHORIZATION;

use crate::Core;
use crate::auth::Authenticator;
use crate::grpc::summary::printable;
use crate::http::Request;
use crate::net::rejected;

pub async fn check(core: &Core, auth: &Authenticator, request: &Request) -> Result<(), Error> {
    let (context, headers) = (core.context(), &request.head.headers);
    let guard = &context.guard;
    if guard.permit_if_auth_disabled().is_some() {
        return Ok(());
    }
    let named = |user| Caller {
        user,
        revision: None,
    };
    let caller = match headers
        .get(AUTHORIZATION)
        .map(|it| it.to_str().unwrap_or_default())
    {
        // The certificate is that of a proxy.
        None if headers.contains_key("grpcgateway-accept") => None,
        None => request.certified.clone().map(named),
        Some(header) => Some(match header.split_once(' ') {
            Some((scheme, encoded)) if scheme.eq_ignore_ascii_case("basic") => {
                let (name, password) = basic(encoded).ok_or(AuthError::WrongPassword)?;
                let checked = check_password(core, auth, &name, password).await;
                checked.inspect_err(|error| log_failure(&name, request, error))?;
                named(name.into())
            }
            _ => {
                let token = header.strip_prefix("Bearer ").unwrap_or(header);
                let caller = auth.caller(guard, token, context.clock.now_ns());
                caller.ok_or(AuthError::InvalidToken)?
            }
        }),
    };
    Ok(guard.permit(caller).check_admin()?)
}

/// The name and password of HTTP's Basic scheme.
fn basic(encoded: &str) -> Option<(String, String)> {
    let text = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let (name, password) = text.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}

async fn check_password(
    core: &Core,
    auth: &Authenticator,
    name: &str,
    password: String,
) -> Result<(), Error> {
    let stored = || {
        let accounts = core.context().guard.accounts();
        let user = accounts.users.get(name).filter(|it| !it.has_no_password);
        user.map(|it| it.password.clone())
    };
    // A member that cannot issue tokens takes no passwords in the API either.
    let signs = || auth.jwt.as_ref().and_then(|it| it.make(name, 0)).is_some();
    let hash = stored();
    let is_right = auth
        .passwords
        .check(name, hash.as_deref(), password)
        .await?;
    match is_right && hash == stored() && (auth.has_simple_tokens || signs()) {
        true => Ok(()),
        false => Err(AuthError::WrongPassword.into()),
    }
}

fn log_failure(name: &str, request: &Request, error: &Error) {
    if rejected::has_room() {
        tracing::warn!(
            user = printable(name.as_bytes()),
            "remote-addr" = request.peer.map(|it| it.to_string()).unwrap_or_default(),
            why = %error,
            "authentication failed"
        );
    }
}
