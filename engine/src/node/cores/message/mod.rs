//! What cores and members send each other. A new call between cores should be a closure
//! (`context/remote.rs`). The exceptions are declared here:
//!
//! - The hot path allocates no boxes. Puts, reads, transactions and their confirmations have a type
//!   each, with the type of its reply ([`Request`]). WAL appends, peers' messages and the news that
//!   a revision has settled are variants of [`Message`].
//! - A lower part cannot name a higher one. It sends a [`NodeEvent`], [`MakeCheckpoint`] or
//!   [`Message::FreeMemory`].

mod call;
mod checks;
mod confirmation;
pub(crate) mod peer_requests;
pub mod replies;

pub mod peer_wire;
pub(crate) mod size;
mod to_lane;

mod to_owner;
mod to_peer;
mod to_shard;

pub use call::*;
pub use checks::*;
pub use confirmation::*;
use futures::channel::oneshot;
pub use to_lane::*;
pub use to_owner::*;
pub use to_peer::{CheckpointFile, JoinReply, PeerMessage};
pub use to_shard::*;

use crate::env::activity::Activity;
use crate::error::Error;
use crate::format::effects::Meta;
use crate::group::Stall;
use crate::ids::{CoreId, Epoch, MemberId, ShardId};
use crate::mvcc::read::Run;
use crate::node::cores::message::replies::Sender;
use crate::request::{PutReply, PutRequest};

/// A request to a shard or to a core.
pub trait Request {
    /// The recipient's request enum.
    type Erased;
    type Reply: Reply;

    /// Wraps the request in the recipient's enum.
    fn erase(self) -> Self::Erased;
}

/// A typed reply to a request.
pub trait Reply: Sized {
    /// Wraps the reply in an `Answer`.
    fn erase(self) -> Answer;

    /// Unwraps the typed reply.
    ///
    /// # Errors
    /// `answer` holds another type. This is an internal bug, reported without panicking.
    fn restore(answer: Answer) -> Result<Self, Error>;
}

macro_rules! requests {
    ($(#[$about:meta])* $erased:ident: $($name:ident($request:ty) -> $reply:ty,)*) => {
        $(#[$about])*
        #[derive(Clone, Debug)]
        #[allow(missing_docs)]
        pub enum $erased { $($name($request),)* }
        $(impl Request for $request {
            type Erased = $erased;
            type Reply = $reply;
            fn erase(self) -> $erased {
                $erased::$name(self)
            }
        })*
    };
}

macro_rules! replies {
    ($($name:ident($reply:ty),)*) => {
        /// A type-erased reply, in transit to another core or waiting for its revision to settle.
        #[derive(Debug)]
        #[allow(missing_docs)]
        pub enum Answer { $($name($reply),)* }
        $(impl Reply for $reply {
            fn erase(self) -> Answer {
                Answer::$name(self)
            }
            fn restore(answer: Answer) -> Result<Self, Error> {
                match answer {
                    Answer::$name(reply) => Ok(reply),
                    other => {
                        Err(Error::Internal(format!("unexpected reply type: {other:?}")))
                    }
                }
            }
        })*
    };
}

requests! {
    /// A request to a shard.
    ShardRequest:
    Put(PutRequest) -> PutReply,
    WaitForRoom(WaitForRoom) -> (),
    Get(GetInShard) -> Option<ShardRun>,
}

requests! {
    /// A request that any core handles.
    CoreRequest:
    Pick(Box<PickPairs>) -> Option<Box<Picked>>,
    Encode(EncodePairs) -> Vec<Run>,
    Batch(ReadBatch) -> Shares,
    Txn(RunTxn) -> Written,
    Step(EvaluateStep) -> StepResult,
    Release(ReleaseClaim) -> (),
    ConfirmLeader(ConfirmLeader) -> Position,
    VouchFor(VouchFor) -> Option<Vouch>,
    ReachPosition(ReachPosition) -> (),
    Checkpoint(MakeCheckpoint) -> (),
}

replies! {
    Done(()),
    Position(Position),
    Vouch(Option<Vouch>),
    Put(PutReply),
    Written(Written),
    Step(StepResult),
    Pair(Option<ShardRun>),
    Picked(Option<Box<Picked>>),
    Runs(Vec<Run>),
    Shares(Shares),
    Returned(Returned),
}

/// A request and its recipient.
#[derive(Debug)]
pub enum Ask {
    Shard(ShardId, ShardRequest),
    /// For the receiving core.
    Core(CoreRequest),
    Call(Target, Call),
}

/// One message from core to core.
#[derive(Debug)]
pub enum Message {
    /// A request that expects a reply.
    Ask {
        from: CoreId,
        /// Chosen by the sender and echoed in the reply.
        token: usize,
        /// Of the caller, whose class the work keeps.
        activity: Activity,
        ask: Ask,
    },
    /// A one-way request to a core. Never rejected.
    Notify(Ask),
    /// The reply to a request.
    Answer {
        /// The request's token.
        token: usize,
        answer: Result<Answer, Error>,
    },
    /// To the core that writes a shard's lane.
    Append(Append),
    /// From that core.
    Appended(Appended),
    /// A message from another member.
    Peer {
        /// The sender's member id.
        from: MemberId,
        message: PeerMessage,
    },
    /// To core 0.
    Node(NodeEvent),
    /// A revision that the receiving core is waiting for has settled, or it has been routed events.
    Settled,
    /// The receiving core is to give back what it holds beyond its share of the memory.
    FreeMemory,
}

/// What core 0 has to know of.
#[derive(Debug)]
pub enum NodeEvent {
    /// `shard` cannot apply its next entry yet.
    Waits { shard: ShardId, wait: ShardWait },
    /// This node, which leads group 0 in the term `reign`, holds up the writes of `shard`.
    Stalled {
        shard: ShardId,
        reign: u64,
        stall: Stall,
    },
    /// A compaction has committed.
    Compacted(i64),
    /// This node must stop, so transfer leadership rather than wait for an election timeout.
    Abdicate,
    /// The indexes have reached their limit.
    MemoryFull,
    /// A follower needs entries that this node has purged.
    Outrun(MemberId),
    /// This member has reached its quota, or its disk is full.
    NoSpace,
    /// The draft of the witness has changed.
    Drafted(Urgency),
    /// A member has a history that is not this one's.
    Diverged(MemberId),
}

/// How soon a change has to be in the witness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// Within about a second.
    Usual,
    AtOnce,
}

/// What a shard's next entry waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardWait {
    /// For all shards to reach its epoch.
    Epoch(Epoch),
    /// For `revision` to settle, because its own are too far above the settled one.
    Revision { epoch: Epoch, revision: i64 },
}

/// The destination of a response.
#[derive(Debug)]
pub enum Responder {
    /// A task on this core. Responding releases the request's load reservation.
    Local(Sender<Answer>),
    /// Another core.
    Remote {
        core: CoreId,
        /// The request's token.
        token: usize,
    },
    /// The response is discarded.
    Nobody,
}

/// A change without a revision that has not been applied yet.
#[derive(Debug)]
pub struct PendingMeta {
    /// It is applied once it has committed and this revision is settled, and is void if this
    /// revision is.
    pub after: i64,
    pub meta: Meta,
    /// Signaled when it has been applied. Only its proposer has one.
    pub done: Option<oneshot::Sender<()>>,
}
