//! gRPC status codes and messages.

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} ({code}): {message}", self.name())]
pub struct Status {
    pub code: u32,
    /// The server's message, or a local one for client-side errors.
    pub message: String,
}

/// Canonical gRPC code names, indexed by code.
const NAMES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

impl Status {
    pub const CANCELLED: u32 = 1;
    pub const ABORTED: u32 = 10;
    pub const NOT_FOUND: u32 = 5;
    pub const INVALID_ARGUMENT: u32 = 3;
    pub const INTERNAL: u32 = 13;
    pub const DEADLINE_EXCEEDED: u32 = 4;
    pub const RESOURCE_EXHAUSTED: u32 = 8;
    pub const PERMISSION_DENIED: u32 = 7;
    pub const OUT_OF_RANGE: u32 = 11;
    pub const UNIMPLEMENTED: u32 = 12;
    pub const UNAVAILABLE: u32 = 14;
    pub const UNKNOWN: u32 = 2;
    pub const FAILED_PRECONDITION: u32 = 9;
    pub const DATA_LOSS: u32 = 15;
    pub const UNAUTHENTICATED: u32 = 16;

    pub fn new(code: u32, message: impl Into<String>) -> Status {
        Status {
            code,
            message: message.into(),
        }
    }

    /// A timeout of `limit` has expired.
    pub fn late(limit: std::time::Duration) -> Status {
        let text = format!("no answer within {limit:?}");
        Status::new(Status::DEADLINE_EXCEEDED, text)
    }

    pub fn unavailable(why: impl std::fmt::Display) -> Status {
        Status::new(Self::UNAVAILABLE, why.to_string())
    }

    pub fn name(&self) -> &'static str {
        let known = usize::try_from(self.code).ok().and_then(|at| NAMES.get(at));
        known.copied().unwrap_or("UNKNOWN_CODE")
    }

    /// Parses the status trailers. Returns `None` for `OK`.
    pub(crate) fn of_trailers(code: &[u8], message: &[u8]) -> Option<Status> {
        let code = std::str::from_utf8(code).ok().and_then(|c| c.parse().ok());
        let message = || {
            let text = percent_encoding::percent_decode(message).decode_utf8_lossy();
            text.into_owned()
        };
        match code {
            Some(0) => None,
            Some(code) => Some(Status::new(code, message())),
            None => Some(Status::new(Self::INTERNAL, "invalid grpc-status")),
        }
    }
}
