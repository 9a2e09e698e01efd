//! Messages between the cores of a node. Each request has its own type and an associated reply type
//! ([`Request`]). In transit both are erased to the enums below, which only this module and the
//! request handlers wrap and unwrap.

mod checks;
mod confirmation;
pub mod migration;
pub mod peer_wire;
pub(crate) mod size;
mod to_lane;
mod to_node;
mod to_owner;
mod to_peer;
mod to_shard;

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::channel::oneshot;

use crate::error::Error;
use crate::format::effects::Meta;
use crate::group::Stall;
use crate::group::types::{LogId, Members};
use crate::ids::{CoreId, Revision, ShardId};
use crate::mvcc::dump::DumpBatch;
use crate::mvcc::hash::HashRecord;
use crate::mvcc::read::{Extent, Run};
use crate::node::cost::ReadCost;
use crate::node::replies::Sender;
use crate::node::request::{PutReply, PutRequest};
use crate::wal::WalError;
use crate::watch::Part;

pub use crate::node::store::LeaseSample;
pub use checks::*;
pub use confirmation::*;
pub use to_lane::*;
pub use to_node::*;
pub use to_owner::*;
pub use to_peer::{CheckpointFile, JoinReply, PeerMessage};
pub use to_shard::*;

/// A request to a shard, to a core, or to core 0 for the whole node.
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
    Get(GetInShard) -> ShardRun,
    Weigh(WeighReads) -> ReadCost,
    Measure(MeasureReads) -> Vec<Extent>,
    TakeLead(TakeLead) -> Option<u64>,
    Progress(ReadProgress) -> BTreeMap<u64, u64>,
    SetGroupMembers(SetGroupMembers) -> (),
    WriteBarrier(WriteBarrier) -> LogId,
    Rejoin(Rejoin) -> (),
    History(History) -> PastEvents,
    HashKeeps(HashKeeps) -> bool,
    HashShare(HashShard) -> Vec<HashRecord>,
    Digest(DigestShard) -> Digest,
    Scrub(ScrubShard) -> (),
    OpenDump(OpenDump) -> i64,
    GatherDump(GatherDump) -> Vec<i64>,
    RewindDump(RewindDump) -> (),
    ReadDump(ReadDump) -> Box<DumpBatch>,
    CloseDump(CloseDump) -> (),
    LeaseKeys(LeaseKeys) -> Vec<Bytes>,
    SampleLease(SampleLease) -> LeaseSample,
    ReadKeys(ReadKeys) -> Vec<Bytes>,
    WeighLease(WeighLease) -> ReadCost,
    AttachedLeases(AttachedLeases) -> Vec<i64>,
    Compact(CompactShard) -> (),
    Defragment(DefragmentShard) -> (),
    WriteCheckpoint(WriteCheckpoint) -> Box<ShardPart>,
    ReadCached(ReadCached) -> Vec<Bytes>,
    ReleaseCheckpoint(ReleaseCheckpoint) -> LogNeed,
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
    InterestBarrier(InterestBarrier) -> (),
    DropVoid(DropVoid) -> (),
    SkipVoid(SkipVoid) -> (),
    EnterEpoch(EnterEpoch) -> (),
    EndLeadership(EndLeadership) -> (),
    NoteLeader(NoteLeader) -> (),
    ConfirmLeader(ConfirmLeader) -> Position,
    VouchFor(VouchFor) -> Option<Vouch>,
    ReachPosition(ReachPosition) -> (),
    UpdateMembers(UpdateMembers) -> (),
    NoteCompaction(NoteCompaction) -> (),
    PublishCounts(PublishCounts) -> (),
    FreeMemory(FreeMemory) -> (),
}

requests! {
    /// A request to the core that writes a WAL lane.
    LaneRequest:
    Survey(SurveyLane) -> LaneSurvey,
    Restate(Restate) -> Result<(), WalError>,
    Release(ReleaseLog) -> (),
}

requests! {
    /// A node-wide request, handled by core 0.
    NodeRequest:
    BeginHeavy(BeginHeavy) -> (),
    EndHeavy(EndHeavy) -> (),
    RevokeLease(RevokeLease) -> i64,
    ChangeAccounts(ChangeAccounts) -> (),
    LogIn(LogInUser) -> String,
    GrantLease(GrantLease) -> Lease,
    RenewLeases(RenewLeases) -> Vec<i64>,
    LeaseTimeLeft(LeaseTimeLeft) -> Lease,
    ListLeases(ListLeases) -> Vec<i64>,
    Compact(CompactHistory) -> i64,
    SetAlarm(SetAlarm) -> Alarms,
    WaitForProposals(WaitForProposals) -> i64,
    ListAlarms(ListAlarms) -> Alarms,
    GroupStatus(ReadGroupStatus) -> GroupStatus,
    HashOfCompaction(HashOfCompaction) -> Option<HashKv>,
    Members(ReadMembers) -> Box<Members>,
    ChangeMembers(ChangeMembers) -> Box<Members>,
    TransferLeadership(TransferLeadership) -> (),
    Snapshot(ReadNodeState) -> Box<NodeSnapshot>,
    Checkpoint(MakeCheckpoint) -> (),
    Defragment(DefragmentNode) -> (),
    Migrate(migration::Piece) -> migration::StandbyState,
}

replies! {
    Done(()),
    Flag(bool),
    Revision(i64),
    Entry(LogId),
    Position(Position),
    Vouch(Option<Vouch>),
    Member(Option<u64>),
    Cost(ReadCost),
    Extents(Vec<Extent>),
    Put(PutReply),
    Written(Written),
    Step(StepResult),
    Pair(ShardRun),
    Picked(Option<Box<Picked>>),
    Runs(Vec<Run>),
    Shares(Shares),
    History(PastEvents),
    HashShare(Vec<HashRecord>),
    Digest(Digest),
    HashOf(Option<HashKv>),
    Dump(Box<DumpBatch>),
    Keys(Vec<Bytes>),
    Sample(LeaseSample),
    Checkpoint(Box<ShardPart>),
    LogNeed(LogNeed),
    Survey(LaneSurvey),
    Restated(Result<(), WalError>),
    Lease(Lease),
    Leases(Vec<i64>),
    Token(String),
    Alarms(Alarms),
    Status(GroupStatus),
    Members(Box<Members>),
    Progress(BTreeMap<u64, u64>),
    Snapshot(Box<NodeSnapshot>),
    Standby(migration::StandbyState),
}

/// A request and its recipient.
#[derive(Clone, Debug)]
pub enum Ask {
    Shard(ShardId, ShardRequest),
    /// For the receiving core.
    Core(CoreRequest),
    /// For the lane that the receiving core writes.
    Lane(LaneRequest),
    /// For core 0, on behalf of the node.
    Node(NodeRequest),
}

/// One message from core to core.
#[derive(Debug)]
pub enum Message {
    /// A request that expects a reply.
    Ask {
        from: CoreId,
        /// Chosen by the sender and echoed in the reply.
        token: usize,
        ask: Ask,
    },
    /// A one-way request to a core. Never rejected.
    NotifyCore(CoreRequest),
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
        from: u64,
        message: PeerMessage,
    },
    /// To core 0.
    Node(NodeEvent),
    /// A revision that the receiving core is waiting for has settled, or it has been routed events.
    Settled,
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
}

/// What a shard's next entry waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardWait {
    /// For all shards to reach its epoch.
    Epoch(u64),
    /// For `revision` to settle, because its own are too far above the settled one.
    Revision { epoch: u64, revision: i64 },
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

/// A staged record whose batch is being replicated.
#[derive(Debug)]
pub enum Staged {
    /// A part of a transaction.
    Part {
        revision: Revision,
        /// Events to deliver to watchers.
        events: Option<Part>,
    },
    /// A change without a revision.
    Meta(PendingMeta),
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
