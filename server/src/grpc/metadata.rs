//! The headers of a request beside its path: token, leader requirement, client version, time limit.
//! `call` parses it once per call; the API services read it.

use std::net::SocketAddr;
use std::sync::Arc;

use engine::node::cores::message::Vouch;
use engine::request::origin::Origin;
use http2::Field;

use super::status::{Code, Status};

/// Maximum size of a header value retained for the life of a call. A longer token is invalid.
const KEPT_BYTES_MAX: usize = 4 << 10;

/// Identifies a caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credentials {
    None,
    Token(Box<str>),
    /// The name from a verified client certificate.
    Certified(Arc<str>),
    /// A token as the forwarding member judged it. `revision` is the auth revision in a JWT, or
    /// the one at which a simple token was valid. It is 0 if that member has not seen the login.
    Session {
        token: Box<str>,
        user: Arc<str>,
        revision: u64,
    },
}

#[derive(Clone, Debug, Default)]
pub struct Metadata {
    token: Option<Box<str>>,
    /// `grpcgateway-accept` is present: the certificate is that of a proxy, not of the caller.
    is_from_gateway: bool,
    /// `hasleader: true`: reject the call, or end the stream, when there is no leader.
    pub require_leader: bool,
    pub client_api_version: Option<Box<str>>,
    /// Whether requests may be gzip-compressed and responses should be.
    pub gzip: bool,
    /// The call is a get that has left its batch, which has confirmed the leader for it.
    pub is_confirmed: bool,
    /// The call's deadline, in the node's monotonic nanoseconds.
    pub deadline_ns: Option<u64>,
    /// How long before that its headers came. It is narrow, because each call's future holds it.
    pub timeout_ms: u32,
    /// The client's address. `None` for Unix sockets and forwarded calls.
    pub from: Option<SocketAddr>,
    /// The name in the client certificate, if it serves as the user name.
    pub certified: Option<Arc<str>>,
    /// The token's user and revision according to the forwarding member.
    pub session: Option<Box<(Arc<str>, u64)>>,
    /// Boxed like the session, because every call carries its metadata.
    forwarding: Option<Box<(Option<Vouch>, Option<Origin>)>>,
}

impl Metadata {
    /// The first `token`, or else `authorization`, without a leading `Bearer `. An unusable
    /// header gives an empty token, so that the call fails rather than runs as someone else.
    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// The user that the client certificate names. It counts only if there is no token.
    pub fn certified_user(&self) -> Option<&Arc<str>> {
        self.certified.as_ref().filter(|_| !self.is_from_gateway)
    }

    /// Returns the caller's credentials, for forwarding the call to another member.
    pub fn credentials(&self) -> Credentials {
        match (self.token(), self.certified_user()) {
            (Some(token), _) => Credentials::Token(token.into()),
            (None, Some(name)) => Credentials::Certified(name.clone()),
            (None, None) => Credentials::None,
        }
    }

    /// Builds the metadata of a forwarded call.
    pub fn of(credentials: Credentials) -> Self {
        let mut meta = Self::default();
        match credentials {
            Credentials::None => {}
            Credentials::Token(token) => meta.token = Some(token),
            Credentials::Certified(name) => meta.certified = Some(name),
            Credentials::Session {
                token,
                user,
                revision,
            } => {
                meta.token = Some(token);
                meta.session = Some(Box::new((user, revision)));
            }
        }
        meta
    }

    /// Adds what the forwarding member has sent beside the credentials.
    #[must_use]
    pub fn forwarded(self, vouch: Option<Vouch>, origin: Option<Origin>) -> Self {
        let forwarding = (vouch.is_some() || origin.is_some()).then(|| Box::new((vouch, origin)));
        Self { forwarding, ..self }
    }

    /// The forwarding member's word that it follows this one.
    pub fn vouch(&self) -> Option<Vouch> {
        self.forwarding.as_ref()?.0
    }

    /// The origin of a forwarded write.
    pub fn origin(&self) -> Option<Origin> {
        self.forwarding.as_ref()?.1
    }

    /// Parses request headers, using `now_ns` to turn `grpc-timeout` into a deadline. Rejects the
    /// same headers as grpc-go and etcd.
    pub fn parse<'a>(
        fields: impl Iterator<Item = Field<'a>>,
        now_ns: u64,
    ) -> Result<Self, Refusal> {
        let mut meta = Self::default();
        let mut content_type = false;
        let (mut token, mut authorization) = (None, None);
        for Field { name, value } in fields {
            match name {
                b"content-type" => content_type = check_content_type(value)?,
                b"grpc-timeout" => {
                    let limit = parse_timeout(value).ok_or_else(|| {
                        let text = "malformed grpc-timeout: ";
                        let text = format!("{text}{}", String::from_utf8_lossy(value));
                        Refusal::new(400, Code::Internal, text)
                    })?;
                    meta.deadline_ns = Some(now_ns.saturating_add(limit));
                    meta.timeout_ms = u32::try_from(limit / 1_000_000).unwrap_or(u32::MAX);
                }
                b"grpc-encoding" if value == b"gzip" => meta.gzip = true,
                b"grpc-encoding" if value != b"identity" && !value.is_empty() => {
                    let encoding = String::from_utf8_lossy(value);
                    let text = "grpc: Decompressor is not installed for grpc-encoding";
                    let text = format!("{text} {encoding:?}");
                    return Err(Refusal::new(200, Code::Unimplemented, text));
                }
                b"token" => token = token.or(Some(value)),
                b"authorization" => authorization = authorization.or(Some(value)),
                b"grpcgateway-accept" => meta.is_from_gateway = true,
                b"hasleader" => meta.require_leader = value == b"true",
                b"client-api-version" => {
                    let Ok(version) = std::str::from_utf8(value) else {
                        let text = "etcdserver: invalid client api version";
                        return Err(Refusal::new(200, Code::InvalidArgument, text));
                    };
                    if version.len() <= KEPT_BYTES_MAX {
                        meta.client_api_version = Some(version.into());
                    }
                }
                _ => {}
            }
        }
        meta.token = token.or(authorization).map(token_in);
        if content_type {
            Ok(meta)
        } else {
            Err(bad_content_type(b""))
        }
    }
}

/// The HTTP and gRPC statuses for a call rejected because of its headers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub http: u16,
    pub status: Status,
}

impl Refusal {
    pub fn new(http: u16, code: Code, text: impl Into<std::borrow::Cow<'static, str>>) -> Self {
        Self {
            http,
            status: Status::new(code, text),
        }
    }
}

/// Whether a refusal with this HTTP status goes to a gRPC client.
pub(super) fn is_grpc_refusal(http: u16) -> bool {
    !matches!(http, 405 | 415)
}

/// Empty unless the value is printable ASCII of a length that is kept.
fn token_in(value: &[u8]) -> Box<str> {
    let printable = |b: &u8| matches!(b, b'\t' | 0x20..=0x7e);
    let is_kept = value.len() <= KEPT_BYTES_MAX && value.iter().all(printable);
    let text = std::str::from_utf8(value).ok().filter(|_| is_kept);
    let text = text.unwrap_or_default();
    text.strip_prefix("Bearer ").unwrap_or(text).into()
}

fn bad_content_type(value: &[u8]) -> Refusal {
    let value = String::from_utf8_lossy(value);
    let text = format!("invalid gRPC request content-type {value:?}");
    Refusal::new(415, Code::InvalidArgument, text)
}

fn check_content_type(bytes: &[u8]) -> Result<bool, Refusal> {
    const BASE: &[u8] = b"application/grpc";
    let base = bytes
        .get(..BASE.len())
        .is_some_and(|b| b == BASE || b.eq_ignore_ascii_case(BASE));
    match bytes.get(BASE.len()) {
        None | Some(b'+' | b';') if base => Ok(true),
        _ => Err(bad_content_type(bytes)),
    }
}

/// Parses a `grpc-timeout` value (at most eight digits and a unit) into nanoseconds.
pub(crate) fn parse_timeout(value: &[u8]) -> Option<u64> {
    let (unit, digits) = value.split_last()?;
    if digits.is_empty() || digits.len() > 8 {
        return None;
    }
    let mut amount = 0u64;
    for digit in digits {
        amount = amount * 10 + u64::from(digit.checked_sub(b'0').filter(|d| *d < 10)?);
    }
    let ns = match unit {
        b'H' => 3_600_000_000_000,
        b'M' => 60_000_000_000,
        b'S' => 1_000_000_000,
        b'm' => 1_000_000,
        b'u' => 1_000,
        b'n' => 1,
        _ => return None,
    };
    Some(amount.saturating_mul(ns))
}

#[cfg(test)]
mod tests;
