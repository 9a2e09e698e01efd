//! Non-gRPC requests over HTTP/2. On a listener that serves HTTP endpoints alongside gRPC, as etcd
//! does over TLS, each is translated to HTTP/1 and passed through an in-memory pipe to the HTTP/1
//! server (`http_proxy`).

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;

use http2::{Field, Fields};
use tokio::io::DuplexStream;

/// Serves HTTP/1 on one end of a pipe. The first argument is the request head.
pub type Pages = Rc<dyn Fn(Vec<u8>, DuplexStream) -> Pin<Box<dyn Future<Output = ()>>>>;

/// Maximum total size of a request's header names and values, in bytes.
const HEAD_MAX: usize = 16 << 10;

/// A request head is held three times: as text, in the parser and as parsed headers.
const COPIES: usize = 3;

/// Whether a request is plain HTTP rather than gRPC. As in etcd, the content type decides.
pub(super) fn is_page(fields: Fields<'_>) -> bool {
    let kind = fields.regular().find(|it| it.name == b"content-type");
    kind.is_none_or(|it| !it.value.starts_with(b"application/grpc"))
}

/// A request translated to HTTP/1.
#[derive(Debug)]
pub(super) struct Page {
    pub head: Vec<u8>,
    pub has_body: bool,
    /// Whether this is a HEAD request.
    pub wants_head: bool,
}

impl Page {
    /// Translates request headers. Returns `None` if they are too large.
    pub fn of(fields: Fields<'_>, is_whole: bool) -> Option<Self> {
        let len = |field: Field<'_>| field.name.len() + field.value.len();
        if fields.iter().map(len).sum::<usize>() > HEAD_MAX {
            return None;
        }
        let (method, path) = (fields.get(b":method")?, fields.get(b":path")?);
        let mut headers: Vec<(&[u8], &[u8])> = vec![(b"connection", b"close")];
        if let Some(host) = fields.get(b":authority").or(fields.get(b"host")) {
            headers.push((b"host", host));
        }
        for Field { name, value } in fields.iter() {
            // The body is sent chunked, without waiting for 100 Continue.
            let is_other = matches!(name, b"host" | b"content-length" | b"expect" | b"upgrade");
            if !is_other && !name.starts_with(b":") {
                headers.push((name, value));
            }
        }
        if !is_whole {
            headers.push((b"transfer-encoding", b"chunked"));
        }
        Some(Self {
            head: client::http1::head([method, path, b"HTTP/1.1"].join(&b' '), &headers),
            has_body: !is_whole,
            wants_head: method == b"HEAD",
        })
    }

    /// Returns the bytes that the head occupies until the request completes.
    pub fn held(&self) -> usize {
        self.head.len() * COPIES
    }
}

/// Whether a header is specific to an HTTP/1 connection.
pub(super) fn is_hop_by_hop(name: &str) -> bool {
    ["connection", "transfer-encoding", "keep-alive"]
        .iter()
        .any(|own| name.eq_ignore_ascii_case(own))
}
