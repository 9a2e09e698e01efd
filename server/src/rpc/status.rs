//! gRPC status codes and the mapping from engine errors. The API services create a [`Status`] and
//! `grpc` writes it to the trailers. Messages and codes match etcd (`api/v3rpc/rpctypes`).

use std::borrow::Cow;
use std::cell::RefCell;

use engine::error::{AuthError, Error, Limit};
use engine::node::frontend::leader::CallFailure;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use crate::log::throttle::Throttle;

macro_rules! codes {
    ($($number:literal $name:ident $label:literal;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[repr(u8)]
        pub enum Code {
            $(#[doc = concat!("Code ", $number, ".")] $name = $number,)*
        }

        impl Code {
            pub const ALL: [Code; 17] = [$(Code::$name,)*];

            pub fn label(self) -> &'static str {
                match self { $(Self::$name => $label,)* }
            }

            pub fn digits(self) -> &'static str {
                match self { $(Self::$name => stringify!($number),)* }
            }
        }
    };
}

codes! {
    0 Ok "OK";
    1 Canceled "Canceled";
    2 Unknown "Unknown";
    3 InvalidArgument "InvalidArgument";
    4 DeadlineExceeded "DeadlineExceeded";
    5 NotFound "NotFound";
    6 AlreadyExists "AlreadyExists";
    7 PermissionDenied "PermissionDenied";
    8 ResourceExhausted "ResourceExhausted";
    9 FailedPrecondition "FailedPrecondition";
    10 Aborted "Aborted";
    11 OutOfRange "OutOfRange";
    12 Unimplemented "Unimplemented";
    13 Internal "Internal";
    14 Unavailable "Unavailable";
    15 DataLoss "DataLoss";
    16 Unauthenticated "Unauthenticated";
}

/// Messages are truncated to this size, because they may echo long client input.
const TEXT_BYTES_MAX: usize = 8 << 10;

/// How grpc-go begins the error for a request that it cannot decode.
pub const UNDECODABLE: &str = "grpc: error unmarshalling request";

/// Characters that `grpc-message` percent-encodes, in addition to all non-ASCII ones.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

#[derive(Clone, Debug, Eq)]
pub struct Status {
    /// The code; never [`Code::Ok`].
    pub code: Code,
    /// The error message. etcd clients compare it byte for byte.
    pub message: Cow<'static, str>,
    /// What the server decides by. The code and the message are only for the wire.
    error: Option<Box<Error>>,
}

/// Whether a client would see the same.
impl PartialEq for Status {
    fn eq(&self, other: &Self) -> bool {
        self.code == other.code && self.message == other.message
    }
}

impl CallFailure for Status {
    fn is_no_leader(&self) -> bool {
        self.error() == Some(&Error::NoLeader)
    }

    fn is_lost(&self) -> bool {
        self.error() == Some(&Error::LeaderChanged)
    }

    /// Another member's status has only its code. A failed disk is an internal error.
    fn is_unknown(&self) -> bool {
        matches!(self.code, Code::Unavailable | Code::Internal) && !self.is_no_leader()
    }
}

impl Status {
    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Self {
        Self {
            code,
            message: message.into(),
            error: None,
        }
    }

    /// Decodes another member's status. Every release sends only the code and the message, so this
    /// restores the errors that decide whether a forwarded call is repeated.
    pub fn from_peer(code: Code, message: String) -> Self {
        let status = Self::new(code, message);
        let mut known = [Error::NoLeader, Error::LeaderChanged]
            .into_iter()
            .map(Self::from);
        known.find(|known| *known == status).unwrap_or(status)
    }

    /// The engine's error that this status reports, if any.
    pub fn error(&self) -> Option<&Error> {
        self.error.as_deref()
    }

    /// Returns the first 8 KiB of the message, percent-encoded for `grpc-message`.
    pub fn encoded_message(&self) -> Cow<'_, str> {
        let end = self.message.floor_char_boundary(TEXT_BYTES_MAX);
        utf8_percent_encode(&self.message[..end], ESCAPED).into()
    }
}

/// Returns etcd's gRPC code for an error. The exception is `too many requests`: a wrong entry in
/// etcd's table makes it send Unknown, whereas this returns the intended code.
pub fn code(error: &Error) -> Code {
    match error {
        Error::EmptyKey
        | Error::KeyNotFound
        | Error::ValueProvided
        | Error::LeaseProvided
        | Error::TooManyOps
        | Error::DuplicateKey
        | Error::InvalidSortOption
        | Error::InvalidDowngrade
        | Error::MalformedStep
        | Error::RequestTooLarge => Code::InvalidArgument,
        Error::Compacted | Error::FutureRevision | Error::LeaseTtlTooLarge => Code::OutOfRange,
        Error::LeaseNotFound | Error::MemberNotFound => Code::NotFound,
        Error::LeaseExists
        | Error::MemberExists
        | Error::PeerUrlExists
        | Error::NotLearner
        | Error::Standby
        | Error::CopyDiffers(_)
        | Error::LearnerNotReady
        | Error::DowngradeInProgress
        | Error::TooManyLearners => Code::FailedPrecondition,
        // etcd's table is wrong here too, but its clients expect the resulting code.
        Error::NotEnoughStarted => Code::Unknown,
        Error::NoSpace
        | Error::NoMemory
        | Error::NoMemoryForQuorum
        | Error::NoMemoryToDelete { .. }
        | Error::NoMemoryFor(_)
        | Error::NoMemoryToRead
        | Error::NoMemoryForValues
        | Error::NoMemoryForEvents
        | Error::TooManyRequests
        | Error::Limit(_)
        | Error::ResponseTooLarge(_) => Code::ResourceExhausted,
        Error::Corrupt | Error::Damaged(_) => Code::DataLoss,
        Error::NoLeader
        | Error::LeaderChanged
        | Error::Stopped
        | Error::Replaced
        | Error::Removed
        | Error::Unhealthy
        | Error::Behind(_)
        | Error::OwnDataCorrupt
        | Error::Timeout => Code::Unavailable,
        Error::Auth(error) => auth_code(*error),
        Error::Io(_) | Error::Internal(_) | Error::Identity(_) | Error::Outdated(_) => {
            Code::Internal
        }
    }
}

fn auth_code(error: AuthError) -> Code {
    use AuthError as Auth;
    match error {
        Auth::NoRootUser
        | Auth::NoRootRole
        | Auth::UserExists
        | Auth::UserNotFound
        | Auth::RoleExists
        | Auth::RoleNotFound
        | Auth::RoleNotGranted
        | Auth::PermissionNotGranted
        | Auth::NotEnabled => Code::FailedPrecondition,
        Auth::UserEmpty
        | Auth::RoleEmpty
        | Auth::WrongPassword
        | Auth::NoPermissionGiven
        | Auth::InvalidChange
        | Auth::OldRevision
        | Auth::StalePermit => Code::InvalidArgument,
        Auth::Denied => Code::PermissionDenied,
        Auth::InvalidToken => Code::Unauthenticated,
        Auth::NoPasswordUser => Code::Unknown,
    }
}

impl From<AuthError> for Status {
    fn from(error: AuthError) -> Self {
        Error::from(error).into()
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        if let Error::Limit(limit) = error {
            log_refusal(limit);
        }
        Self {
            code: code(&error),
            message: error.to_string().into(),
            error: Some(Box::new(error)),
        }
    }
}

/// Names the cause that the client's message cannot.
fn log_refusal(cause: Limit) {
    thread_local! {
        static LOGGED: RefCell<Throttle<Limit>> = const { RefCell::new(Throttle::new()) };
    }
    if LOGGED.with_borrow_mut(|logged| logged.admit(cause)) {
        tracing::warn!(%cause, "too many requests");
    }
}

#[cfg(test)]
mod tests;
