//! Wire-level gRPC calls over a caller-supplied connection, for tests that send unusual requests or
//! inspect the whole response. See [`crate::client`] for ordinary calls.
#![allow(clippy::missing_panics_doc, clippy::unwrap_used)]

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::SendRequest;
use http::request::Builder;
use http::{HeaderMap, Request, StatusCode};

/// Wraps `message` in an uncompressed, length-prefixed gRPC frame.
pub fn framed(message: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(5 + message.len());
    out.put_u8(0);
    out.put_u32(u32::try_from(message.len()).expect("test messages are small"));
    out.put_slice(message);
    out.freeze()
}

/// Builds the request headers for `path` on `authority`, such as `localhost:2379`. `headers` may
/// override the content type.
pub fn request(authority: &str, path: &str, headers: &[(&str, &str)]) -> Builder {
    let mut builder = Request::post(format!("http://{authority}{path}")).header("te", "trailers");
    if !headers.iter().any(|(name, _)| *name == "content-type") {
        builder = builder.header("content-type", "application/grpc");
    }
    for (name, value) in headers {
        builder = builder.header(*name, *value);
    }
    builder
}

#[derive(Debug)]
pub struct Answer {
    /// The HTTP status; 200 even for gRPC errors.
    pub http: StatusCode,
    pub headers: HeaderMap,
    /// All messages, including their length prefixes.
    pub body: Bytes,
    pub trailers: HeaderMap,
}

impl Answer {
    /// Returns `grpc-status` and the percent-encoded `grpc-message`, each empty if absent.
    pub fn status(&self) -> (&str, &str) {
        let of = |name| {
            let value = self.trailers.get(name).or_else(|| self.headers.get(name));
            value.map_or("", |v| v.to_str().unwrap())
        };
        (of("grpc-status"), of("grpc-message"))
    }

    pub fn message(&self) -> Bytes {
        let mut body = self.body.clone();
        assert_eq!(body.get_u8(), 0);
        assert_eq!(body.get_u32() as usize, body.len());
        body
    }
}

/// Reads a complete response.
pub async fn answer(response: h2::client::ResponseFuture) -> Result<Answer, h2::Error> {
    let (head, mut stream) = response.await?.into_parts();
    let mut body = BytesMut::new();
    while let Some(chunk) = stream.data().await {
        let chunk = chunk?;
        stream.flow_control().release_capacity(chunk.len()).unwrap();
        body.put_slice(&chunk);
    }
    let trailers = stream.trailers().await?.unwrap_or_default();
    Ok(Answer {
        http: head.status,
        headers: head.headers,
        body: body.freeze(),
        trailers,
    })
}

/// Makes one call, sending `body` verbatim.
pub async fn call(
    client: &SendRequest<Bytes>,
    path: &str,
    headers: &[(&str, &str)],
    body: Bytes,
) -> Result<Answer, h2::Error> {
    let request = request("stoa", path, headers).body(()).unwrap();
    let mut client = client.clone().ready().await?;
    let (response, mut send) = client.send_request(request, false)?;
    send.send_data(body, true)?;
    answer(response).await
}
