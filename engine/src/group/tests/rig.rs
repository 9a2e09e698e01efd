//! Three replicas of group 1, with stand-ins for their shards, lanes and network.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use crate::env::MemoryDisk;
use crate::env::task::{sleep, spawn};
use crate::env::tests::{pass_ms, run};
use crate::error::Error;
use crate::format::rope::Rope;
use crate::group::lane_access::{Frame, LaneAccess, OnPlaced, Place};
use crate::group::message::LogMessage;
use crate::group::types::{Entry, LogId, Members, Payload, Peer, Vote};
use crate::group::{Group, GroupError, Owner, Start, Timing};
use crate::ids::{GroupId, LaneId, MemberId};
use crate::wal::{Done, FrameReader, WalError};

/// Every member's term in group 0.
pub const REIGN: u64 = 5;

const TIMING: Timing = Timing {
    heartbeat_ms: 100,
    election_ms: 1000,
};

/// Members 1 to 3, without a leader. Entry 0 of each log makes them the voters.
pub fn trio() -> [Rc<Member>; 3] {
    let all: [Rc<Member>; 3] = Default::default();
    for (member, id) in all.iter().cloned().zip(1..) {
        let start = Start {
            id: GroupId(1),
            member: MemberId(id),
            timing: TIMING,
            lane: member.clone(),
            reader: FrameReader::new(MemoryDisk::new(1).shared(), ""),
            log: Default::default(),
            covered: None,
            members: None,
            decreed: Some(Entry {
                id: LogId::default(),
                payload: Payload::Members(voters(3)),
            }),
            unapplied_bytes_max: u64::MAX,
            lockstep: Default::default(),
            apply_step_bytes: 100,
            cache_bytes: usize::MAX,
            seed: id << 32,
            owner: member.clone(),
        };
        member.all.replace(all.to_vec());
        member
            .group
            .get_or_init(|| run(Group::open(start)).unwrap());
        spawn(async move {
            loop {
                sleep(TIMING.heartbeat()).await;
                member.group().tick(None);
            }
        });
    }
    all
}

/// Lets all that needs no tick happen. That takes time, since openraft batches finished writes.
pub fn settle() {
    pass_ms(1);
}

pub fn voters(count: u64) -> Arc<Members> {
    let peers = (1..=count).map(|id| (MemberId(id), Peer::default()));
    Arc::new(Members::first(peers.collect(), &[].into()))
}

#[derive(Default)]
pub struct Member {
    pub applied: RefCell<Vec<Bytes>>,
    /// Its shard accepts no batch.
    pub defers: Cell<bool>,
    pub has_lost_disk: Cell<bool>,
    pub is_cut_off: Cell<bool>,
    /// The network loses the entries that it sends, and nothing else.
    pub loses_entries: Cell<bool>,
    /// The writes that wait, if the disk hangs.
    hung: RefCell<Option<Vec<Done>>>,
    sent: RefCell<Vec<LogMessage>>,
    group: OnceCell<Group>,
    all: RefCell<Vec<Rc<Member>>>,
}

impl Member {
    pub fn group(&self) -> &Group {
        self.group.get().unwrap()
    }

    pub fn win(&self) -> Result<u64, GroupError> {
        let won = run(self.group().takeover.win(REIGN, &voters(3), TIMING.retry()));
        settle();
        won
    }

    pub async fn write(&self, term: u64, batch: &'static str) -> Result<LogId, GroupError> {
        let batch = Payload::Batch(batch.into());
        self.group().proposals().write(term, batch).await
    }

    /// Delivers a message that the test has made up, and returns the answer.
    pub fn ask(&self, from: u64, message: LogMessage) -> Option<LogMessage> {
        self.sent.take();
        self.group().inbound.receive(MemberId(from), message);
        settle();
        self.sent.take().pop()
    }

    pub fn set_disk_hangs(&self, hangs: bool) {
        let writes = self.hung.replace(hangs.then(Vec::new));
        writes.into_iter().flatten().for_each(|done| done(Ok(())));
    }
}

impl Owner for Member {
    fn round_trip(&self, _: MemberId) -> Option<std::time::Duration> {
        Some(std::time::Duration::ZERO)
    }

    fn apply(&self, _: LogId, batch: Rope) -> Result<bool, Error> {
        let batch = batch.to_bytes();
        let accepts = !self.defers.get();
        self.applied.borrow_mut().extend(accepts.then_some(batch));
        Ok(accepts)
    }

    fn send(&self, to: MemberId, message: LogMessage) {
        self.sent.borrow_mut().push(message.clone());
        let (from, to) = (
            self.group().member,
            self.all.borrow()[to.0 as usize - 1].clone(),
        );
        let is_lost = self.loses_entries.get() && matches!(message, LogMessage::Append { .. });
        if !is_lost && !self.is_cut_off.get() && !to.is_cut_off.get() {
            spawn(async move { to.group().inbound.receive(from, message) });
        }
    }

    fn is_whole(&self) -> bool {
        !self.has_lost_disk.get()
    }

    fn voted(&self, _: Vote) {}

    fn backs(&self, _: MemberId) -> bool {
        true
    }

    fn node_term(&self) -> u64 {
        REIGN
    }

    fn passed(&self, _: LogId) {}

    fn needs_checkpoint(&self, _: MemberId) {}

    fn is_congested(&self, _: MemberId) -> bool {
        false
    }

    fn memory_share(&self) -> usize {
        1 << 30
    }

    fn is_quorum_full(&self) -> bool {
        false
    }

    fn fail(&self, error: Error) {
        panic!("{error}");
    }
}

impl LaneAccess for Member {
    fn id(&self) -> LaneId {
        LaneId(0)
    }

    /// Frames need no place, since no entry leaves the cache.
    fn put(&self, frame: Frame, _: &OnPlaced) -> Result<Option<Place>, WalError> {
        match (frame.done, self.hung.borrow_mut().as_mut()) {
            (Some(done), Some(hung)) => hung.push(done),
            (Some(done), None) => spawn(async { done(Ok(())) }),
            (None, _) => {}
        }
        Ok(None)
    }

    fn has_room(&self) -> bool {
        true
    }
}
