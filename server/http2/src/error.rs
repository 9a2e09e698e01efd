//! Errors: [`Code`] is the code sent to the peer, [`ConnectionError`] is a connection error.

use std::fmt;

/// An error code of RFC 9113, section 7. Unknown codes are preserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Code(pub u32);

#[allow(missing_docs)]
impl Code {
    pub const NO_ERROR: Self = Self(0x0);
    pub const PROTOCOL_ERROR: Self = Self(0x1);
    pub const INTERNAL_ERROR: Self = Self(0x2);
    pub const FLOW_CONTROL_ERROR: Self = Self(0x3);
    pub const STREAM_CLOSED: Self = Self(0x5);
    pub const FRAME_SIZE_ERROR: Self = Self(0x6);
    pub const REFUSED_STREAM: Self = Self(0x7);
    pub const CANCEL: Self = Self(0x8);
    pub const COMPRESSION_ERROR: Self = Self(0x9);
    pub const ENHANCE_YOUR_CALM: Self = Self(0xb);
}

pub(crate) type Result<T = (), E = ConnectionError> = std::result::Result<T, E>;

/// A fatal connection error: the peer violated the protocol or exceeded a flood limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionError {
    /// The code to send in GOAWAY.
    pub code: Code,
    /// A description for the log.
    pub what: &'static str,
}

impl ConnectionError {
    pub(crate) const fn new(code: Code, what: &'static str) -> Self {
        Self { code, what }
    }

    /// A window was raised above [`WINDOW_MAX`](crate::frame::WINDOW_MAX).
    pub(crate) const fn window() -> Self {
        Self::new(Code::FLOW_CONTROL_ERROR, "window exceeds 2^31 - 1")
    }

    pub(crate) const fn protocol(what: &'static str) -> Self {
        Self::new(Code::PROTOCOL_ERROR, what)
    }
}

impl fmt::Display for ConnectionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HTTP/2 error {}: {}", self.code.0, self.what)
    }
}

impl std::error::Error for ConnectionError {}
