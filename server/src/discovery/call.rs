//! Makes blocking unary gRPC calls, one connection each. Discovery runs before the cores start.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use client::{Dialler, Keep, Status, frame};
use prost::Message;
use runtime::local::Executor;

use crate::net::outgoing::{OnExecutor, within};

/// Response size limit; ample for a few members at one line each.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// An endpoint with its credentials and timeouts.
#[derive(Debug)]
pub struct Caller {
    pub dialler: Dialler,
    pub request_timeout: Duration,
    /// The token from the server's Auth service.
    pub token: Option<String>,
}

impl Caller {
    /// # Errors
    /// The server is unreachable, times out or returns an error.
    pub fn call<A: Message + Default>(
        &self,
        path: &str,
        request: &impl Message,
    ) -> Result<A, String> {
        let executor = Executor::on_epoll().map_err(|error| error.to_string())?;
        let response = executor.block_on(async {
            let link = self.dialler.connect::<OnExecutor>().await?;
            if let Some(token) = &self.token {
                link.set_token(token.clone());
            }
            let request = frame(&mut BytesMut::new(), request);
            let body = link.call(path, request, Keep::Whole, true)?;
            let mut response = pin!(body.unary());
            let bounded = poll_fn(|cx| match body.received_bytes() > RESPONSE_BYTES_MAX {
                true => Poll::Ready(Err(Status::unavailable("the response is too large"))),
                false => response.as_mut().poll(cx),
            });
            within(self.request_timeout, bounded).await
        });
        response.map_err(|error| format!("{}: {error}", self.dialler.endpoint))
    }
}
