//! Decides which requests may begin, and which wait. `docs/internals/resources.md` follows a put
//! and a list through it, and [`limits`] has all its numbers.
//!
//! A request is judged by its kind and by the bytes that its message or the index shows. Where
//! connections wait, they get about equal bytes.
//!
//! | what is admitted | by | for |
//! |---|---|---|
//! | an open call, and the bytes of its request | `requests` | a core |
//! | a write | `write_queue`, into the `write_window` | the member |
//! | a response | its connection's `account`, and then `responses` | a core |
//! | heavy work | `heavy` | the member |

pub mod limits;

pub(crate) mod account;
mod fair_queue;
mod heavy;
mod pool;
pub(crate) mod requests;
mod responses;
mod unread;
pub(crate) mod write_queue;
mod write_window;

use std::rc::Rc;
use std::sync::Arc;

pub use self::heavy::HeavyWork;
pub use self::limits::Limits;
pub use self::requests::Requests;
pub use self::responses::Responses;
use self::write_queue::WriteQueue;
pub use self::write_queue::{Cluster, CoreWrites, WriteStats};

/// What a unary call is, as far as its message shows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallKind {
    /// Whether the call is sure to change nothing.
    pub is_read: bool,
    /// For a write that takes room in the window, its operations beyond those of a put.
    pub write_operations: Option<u32>,
    pub returns: Returns,
}

/// What a call may return.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Returns {
    /// No keys or values. Its response counts as small, whatever its size.
    #[default]
    Nothing,
    /// What the engine's search finds, and has admitted.
    Found,
    /// A value or a few.
    Values,
    /// Up to the whole store.
    Ranges,
}

/// What admission needs to know of a connection's output.
pub(crate) trait Output {
    /// What the client lets a call's stream send now.
    fn window(&self, call: u32) -> usize;
    /// The bytes that the socket has not taken.
    fn unread(&self) -> usize;
    /// The wrapping total of the bytes that the socket has taken.
    fn written(&self) -> usize;
    /// The queued bytes of the streams that the client has stopped reading.
    fn stalled_streams(&self, now_ns: u64) -> usize;
    /// Makes sure that the connection takes a turn.
    fn touch(&self);
}

/// The part of admission that all cores of a member share.
#[derive(Clone)]
pub struct MemberAdmission {
    writes: Arc<WriteQueue>,
    heavy: HeavyWork,
}

impl MemberAdmission {
    pub fn new(limits: &Limits) -> Self {
        Self {
            writes: Arc::default(),
            heavy: HeavyWork::new(limits),
        }
    }
}

/// The admission of one core.
pub struct Admission {
    pub requests: Rc<Requests>,
    pub writes: CoreWrites,
    pub responses: Rc<Responses>,
    pub heavy: HeavyWork,
}

impl Admission {
    pub fn new(limits: &Limits, member: MemberAdmission) -> Self {
        Self {
            requests: Rc::new(Requests::new(limits)),
            writes: CoreWrites::new(member.writes, limits),
            responses: Rc::new(Responses::new(limits)),
            heavy: member.heavy,
        }
    }
}
