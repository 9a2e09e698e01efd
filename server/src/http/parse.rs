//! Parses HTTP/1 request heads for `serve`, with size limits.

use bytes::BytesMut;
use http::header::{CONNECTION, CONTENT_LENGTH, EXPECT, HOST, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};

use super::path;
use crate::net::http_body::Framing;

/// Maximum size of the request line and headers, as in Go's server.
pub const HEAD_BYTES_MAX: usize = (1 << 20) + (4 << 10);

/// A head up to this size is parsed after every read, so garbage is rejected early. A larger one is
/// parsed only when complete.
pub const SMALL_HEAD_BYTES: usize = 16 << 10;

const HEADERS_MAX: usize = 10_000;
const FEW_HEADERS: usize = 64;

/// Returns the body size limit for messages of `message_max` bytes. It allows for base64, which
/// adds a third, and for JSON field names.
pub fn body_max(message_max: usize) -> usize {
    message_max.saturating_mul(2)
}

/// Whether `bytes` starts with an HTTP/1 request line: method, target and version.
pub fn is_http_1(bytes: &[u8]) -> bool {
    let Some(end) = bytes.iter().position(|b| *b == b'\n') else {
        return false;
    };
    let mut words = bytes[..end].split(|b| *b == b' ');
    let (method, target, version) = (words.next(), words.next(), words.next());
    let is_word = |word: Option<&[u8]>| word.is_some_and(|word| !word.is_empty());
    let is_version = version.is_some_and(|version| version.starts_with(b"HTTP/1."));
    is_word(method) && is_word(target) && is_version && words.next().is_none()
}

#[derive(Debug)]
pub struct Head {
    pub method: Method,
    /// Request target up to `?`, decoded.
    pub path: String,
    pub query: String,
    pub headers: HeaderMap,
    pub framing: Framing,
    /// True for HTTP/1.1, which accepts chunked responses, and false for HTTP/1.0.
    pub is_1_1: bool,
    pub keep_alive: bool,
    /// Whether the client waits for `100 Continue` before it sends its body.
    pub expects_continue: bool,
}

/// As [`take_any_head`], for a listener that no web page has any business with, such as the peer
/// port. A request with an `Origin` is refused.
pub fn take_head(buf: &mut BytesMut, searched: &mut usize) -> Result<Option<Head>, Refused> {
    match take_any_head(buf, searched)? {
        Some(head) if head.headers.contains_key(http::header::ORIGIN) => {
            Err(StatusCode::FORBIDDEN.into())
        }
        head => Ok(head),
    }
}

/// Parses and removes a request head from `buf`. Returns `None` if more bytes are needed. Errors
/// are fatal to the connection.
///
/// `searched` is the number of bytes that earlier calls have searched for the end of this head.
/// Start it at 0 and keep it with `buf`, so that a large head is not rescanned after every read.
pub fn take_any_head(buf: &mut BytesMut, searched: &mut usize) -> Result<Option<Head>, Refused> {
    let too_large = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
    let is_large = buf.len() > SMALL_HEAD_BYTES;
    // The first two bytes of the end marker may have arrived earlier.
    let from = std::mem::take(searched).saturating_sub(2);
    let is_partial = is_large && !has_end(&buf[from..]);
    let parsed = match is_partial {
        true => Ok(httparse::Status::Partial),
        false => parse(buf, &mut [httparse::EMPTY_HEADER; FEW_HEADERS]),
    };
    let parsed = match parsed {
        Err(httparse::Error::TooManyHeaders) => {
            let lines = buf.iter().filter(|b| **b == b'\n').count();
            let mut slots = vec![httparse::EMPTY_HEADER; lines.min(HEADERS_MAX)];
            parse(buf, &mut slots)
        }
        parsed => parsed,
    };
    match parsed {
        Ok(httparse::Status::Complete((len, head))) if len <= HEAD_BYTES_MAX => {
            let head = head?;
            let _ = buf.split_to(len);
            Ok(Some(head))
        }
        // The marker was blank lines before the request line, which httparse skips.
        Ok(httparse::Status::Partial) if is_large && !is_partial => {
            Err(StatusCode::BAD_REQUEST.into())
        }
        Ok(httparse::Status::Partial) if buf.len() < HEAD_BYTES_MAX => {
            *searched = buf.len();
            Ok(None)
        }
        Ok(_) | Err(httparse::Error::TooManyHeaders) => Err(too_large.into()),
        Err(httparse::Error::Version) => Err(StatusCode::HTTP_VERSION_NOT_SUPPORTED.into()),
        Err(_) => Err(StatusCode::BAD_REQUEST.into()),
    }
}

fn has_end(bytes: &[u8]) -> bool {
    let find = |end: &[u8]| memchr::memmem::find(bytes, end).is_some();
    find(b"\n\r\n") || find(b"\n\n")
}

type Parsed = (usize, Result<Head, Refused>);

fn parse<'b>(bytes: &'b [u8], slots: &mut [httparse::Header<'b>]) -> httparse::Result<Parsed> {
    let mut parsed = httparse::Request::new(slots);
    Ok(match parsed.parse(bytes)? {
        httparse::Status::Complete(len) => httparse::Status::Complete((len, convert(&parsed))),
        httparse::Status::Partial => httparse::Status::Partial,
    })
}

/// The error for a request that is rejected before its body is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refused {
    pub status: StatusCode,
    /// Detail beyond the status. May be empty.
    pub why: &'static str,
}

impl From<StatusCode> for Refused {
    fn from(status: StatusCode) -> Self {
        Self { status, why: "" }
    }
}

fn convert(parsed: &httparse::Request<'_, '_>) -> Result<Head, Refused> {
    let bad = StatusCode::BAD_REQUEST;
    let method = parsed.method.ok_or(bad)?;
    let method = Method::from_bytes(method.as_bytes()).map_err(|_| bad)?;
    let target = origin_form(parsed.path.ok_or(bad)?);
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let mut headers = HeaderMap::with_capacity(parsed.headers.len());
    for header in parsed.headers.iter() {
        let name = HeaderName::from_bytes(header.name.as_bytes()).map_err(|_| bad)?;
        let value = HeaderValue::from_bytes(header.value).map_err(|_| bad)?;
        headers.append(name, value);
    }
    let is_1_1 = parsed.version == Some(1);
    check_host(&headers, is_1_1)?;
    Ok(Head {
        framing: framing(&headers)?,
        is_1_1,
        keep_alive: keep_alive(&headers, is_1_1),
        expects_continue: has_token(&headers, &EXPECT, "100-continue"),
        method,
        path: path::decode(path).ok_or(bad)?,
        query: query.to_owned(),
        headers,
    })
}

/// The path of a target in absolute form, as proxies send it.
fn origin_form(target: &str) -> &str {
    let Some(rest) = target.strip_prefix("http://") else {
        return target;
    };
    rest.find('/').map_or("/", |at| &rest[at..])
}

/// HTTP/1.1 requires exactly one Host header (RFC 9112, 3.2).
fn check_host(headers: &HeaderMap, is_1_1: bool) -> Result<(), Refused> {
    let why = match headers.get_all(HOST).iter().count() {
        0 if is_1_1 => "missing required Host header",
        0 | 1 => return Ok(()),
        _ => "more than one Host header",
    };
    let status = StatusCode::BAD_REQUEST;
    Err(Refused { status, why })
}

/// Determines the body framing. Rejects conflicting lengths, and a length combined with a transfer
/// encoding, to prevent request smuggling. Only the chunked encoding is supported.
fn framing(headers: &HeaderMap) -> Result<Framing, StatusCode> {
    let mut length = None;
    for value in headers.get_all(CONTENT_LENGTH) {
        let digits = value.to_str().unwrap_or("");
        let plain = !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit());
        let n: usize = if plain {
            digits.parse().unwrap_or(usize::MAX)
        } else {
            return Err(StatusCode::BAD_REQUEST);
        };
        if length.replace(n).is_some_and(|before| before != n) {
            return Err(StatusCode::BAD_REQUEST);
        }
    }
    let mut encodings = headers.get_all(TRANSFER_ENCODING).iter();
    if let Some(encoding) = encodings.next() {
        let is_chunked = encoding.as_bytes().eq_ignore_ascii_case(b"chunked");
        return match (is_chunked && encodings.next().is_none(), length) {
            (false, _) => Err(StatusCode::NOT_IMPLEMENTED),
            (true, Some(_)) => Err(StatusCode::BAD_REQUEST),
            (true, None) => Ok(Framing::Chunked),
        };
    }
    Ok(Framing::Length(length.unwrap_or(0)))
}

fn keep_alive(headers: &HeaderMap, http_1_1: bool) -> bool {
    if http_1_1 {
        !has_token(headers, &CONNECTION, "close")
    } else {
        has_token(headers, &CONNECTION, "keep-alive")
    }
}

fn has_token(headers: &HeaderMap, name: &HeaderName, token: &str) -> bool {
    headers.get_all(name).iter().any(|value| {
        let value = value.to_str().unwrap_or("");
        value
            .split(',')
            .any(|part| part.trim().eq_ignore_ascii_case(token))
    })
}

#[cfg(test)]
mod tests;
