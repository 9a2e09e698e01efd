//! This node's replica of one shard's Raft group. openraft runs the protocol. This module gives it
//! a log in the WAL and a network, and passes committed entries to the shard.
//!
//! `replica` runs openraft, and the other parts of a [`Group`] act on it: `propose` writes as the
//! leader, `followers` tells how far the others are, `inbound` answers them, `takeover` moves the
//! leadership, and `commits` and `apply` bring entries to the shard.
//!
//! These workarounds hold for openraft 0.10.2. Check them, and the shortcuts in `commits`,
//! `machine`, `pipeline` and `read_quorum`, at each update.
//!
//! - Its leader never steps down, so ours votes for nobody in the next term.
//! - After a failed transfer it takes no more writes in that term, so we send the request.
//! - A transfer overrides only the lease of the leader that asked, so a voter names its own.
//! - Its pre-vote always waits for the leader's lease, so `vacancy` holds the early one.
//! - It gives up no vote, heartbeat or closed stream. The first two time out here, and a stream
//!   ends with the term or the member's removal.
//! - Its answer to a heartbeat can wait for the disk, so `inbound` answers at once.
//! - Without a hint it bisects a lagging log, so it gets the end that came with the vote.
//! - A failed instance only ends its task, so we stop the node.
//! - It purges nothing that a hung member may need, so the log store does, and that stream fails.
//! - A log that names no voters cannot be given any, so `takeover` restarts it with them.

mod apply;
mod calls;
mod client;
pub mod codec;
mod commits;
pub mod distance;
mod entries;
mod followers;
mod inbound;
pub mod lane_access;
mod lockstep;
pub mod log_store;
pub mod machine;
pub mod message;
mod network;
pub mod outgoing;
mod owner;
mod pipeline;
mod propose;
pub mod raft;
mod read_quorum;
pub mod recovered;
mod replica;
mod stall;
mod storage;
mod takeover;
pub mod types;
mod vacancy;
pub(crate) mod wire;

use std::ops::Deref;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

pub use lockstep::Lockstep;
pub use owner::Owner;
pub use read_quorum::ReadQuorum;
pub use stall::{Delivery, DeliveryWatch, Stall};
use thiserror::Error as ThisError;
pub use types::Timing;

use self::apply::ApplyLoop;
use self::commits::Commits;
use self::followers::Followers;
use self::inbound::Inbound;
use self::lane_access::LaneAccess;
use self::propose::Proposals;
use self::recovered::GroupLog;
use self::replica::Replica;
use self::stall::{Lengths, StallWatch};
use self::takeover::Takeover;
use self::types::{Entry, LogId, Members};
use crate::env::raft_runtime::Instant;
use crate::ids::{GroupId, MemberId};
use crate::wal::FrameReader;

/// The error of a group operation.
#[derive(Clone, Debug, ThisError, PartialEq, Eq)]
pub enum GroupError {
    #[error("group {0}: not the leader")]
    NotLeading(GroupId),
    /// This member needs entries from the other one, and they have not come in time.
    #[error("group {0}: this member lacks entries that member {1:x} has")]
    Behind(GroupId, MemberId),
    /// openraft refused the stored log.
    #[error("group {0}: {1}")]
    Open(GroupId, String),
}

/// A running group. Clones share it. Dereferences to its replica, as in `group.led_term()`.
#[derive(Clone)]
pub struct Group {
    replica: Rc<Replica>,
    commits: Rc<Commits>,
    pub inbound: Rc<Inbound>,
    pub takeover: Rc<Takeover>,
    stall: Rc<StallWatch>,
}

impl Deref for Group {
    type Target = Replica;

    fn deref(&self) -> &Replica {
        &self.replica
    }
}

/// Parameters for opening a group.
pub struct Start {
    pub id: GroupId,
    /// This node's member id.
    pub member: MemberId,
    pub timing: Timing,
    pub lane: Rc<dyn LaneAccess>,
    pub reader: FrameReader,
    pub lockstep: Arc<Lockstep>,
    /// The recovered log.
    pub log: GroupLog,
    /// The last entry that the checkpoint covers.
    pub covered: Option<LogId>,
    /// The membership as of that entry, if the group has one.
    pub members: Option<Arc<Members>>,
    /// A membership to append without a leader: that of a new or of a forced cluster.
    pub decreed: Option<Entry>,
    /// Size of the apply backlog above which incoming entries are dropped.
    pub unapplied_bytes_max: u64,
    /// Bytes that are applied before other tasks get a turn.
    pub apply_step_bytes: usize,
    /// Size of the entry cache above which applied entries are evicted.
    pub cache_bytes: usize,
    /// A random number.
    pub seed: u64,
    pub owner: Rc<dyn Owner>,
}

impl Group {
    /// Opens the group as a follower.
    ///
    /// # Errors
    /// The log contradicts itself or the checkpoint.
    pub async fn open(mut start: Start) -> Result<Self, GroupError> {
        let (step_bytes, cache_bytes) = (start.apply_step_bytes, start.cache_bytes);
        let (unapplied_bytes_max, decreed) = (start.unapplied_bytes_max, start.decreed.take());
        let commits = Rc::new_cyclic(|commits: &Weak<Commits>| {
            let (decided, committed) = (commits.clone(), commits.clone());
            let replica = Rc::new(Replica::new(start, move |machine| {
                if let Some(commits) = committed.upgrade() {
                    commits.commit_through(machine.committed());
                }
            }));
            replica.log.on_decided(move |last| {
                decided.upgrade().inspect(|it| it.on_decided(last));
            });
            Commits {
                apply_loop: Rc::new(ApplyLoop::new(&replica, step_bytes, cache_bytes)),
                replica,
                writers: Rc::default(),
            }
        });
        let replica = commits.replica.clone();
        let takeover = Rc::new(Takeover::new(&replica));
        let inbound = Rc::new(Inbound::new(&commits, &takeover, unapplied_bytes_max));
        decreed.into_iter().for_each(|it| replica.decree(it));
        replica.start_raft().await?;
        Ok(Self {
            replica,
            commits,
            inbound,
            takeover,
            stall: Rc::default(),
        })
    }

    pub fn proposals(&self) -> Proposals<'_> {
        Proposals {
            replica: self,
            writers: &self.commits.writers,
        }
    }

    pub fn followers(&self) -> Followers<'_> {
        Followers { replica: self }
    }

    /// Offers the shard the committed entries that it has deferred.
    pub fn apply(&self) {
        self.commits.apply_loop.apply();
    }

    /// Evicts applied entries for which there is no memory.
    pub fn shrink_cache(&self) {
        self.commits.apply_loop.shrink_cache();
    }

    /// Describes the group's state for diagnostics.
    #[cfg(any(test, feature = "testing"))]
    pub fn describe(&self) -> String {
        let log = &self.log;
        format!(
            "vote {}, last {:?}, purged {:?}, {} committed, {} applied, voters {:?}, matched {:?}",
            self.ballot(),
            log.last(),
            log.purged(),
            self.committed_len(),
            self.log.applied_len(),
            self.membership().map(|it| it.logged.voters.clone()),
            self.followers().matched()
        )
    }

    /// Why this node holds the group's writes up, if it `reigns`. Call it once a tick, with whether
    /// the shard has taken no write since the last although it has some.
    pub fn stall(&self, reigns: bool, is_blocked: bool) -> Option<Stall> {
        let leads = reigns && self.led_term().is_some();
        let log = Lengths {
            logged: LogId::len(self.log.last()),
            durable: self.log.entries().durable_len(),
            committed: self.committed_len(),
            applied: self.log.applied_len(),
        };
        let unreachable = || {
            // Their answers tell a slow link or disk from a dead one.
            self.send_heartbeats();
            self.followers()
                .confirmed_at()
                .map_or(Duration::MAX, Instant::elapsed)
        };
        let log = if leads { log } else { Lengths::default() };
        self.stall
            .tick(self.timing, log, leads && is_blocked, unreachable)
    }

    /// Whether it has had a leader, all entries are stored and applied, and all requests answered.
    pub fn is_at_rest(&self) -> bool {
        let (log, last) = (&self.log, self.log.last());
        (self.led_term().is_some() || self.inbound.heard_at().is_some())
            && log.entries().durable_len() == LogId::len(last)
            && (log.applied(), self.machine.committed()) == (last, last)
            && self.network.calls.are_idle()
    }

    /// Repeats what may have been lost. Unless at rest, call it every heartbeat interval, with the
    /// leader of group 0 if that is another member.
    pub fn tick(&self, leader: Option<MemberId>) {
        self.network.calls.tick();
        match self.id.0 {
            // Heartbeats bring its followers' openraft up to date.
            0 => self.log.release_machine(),
            _ => self.inbound.flush_commits(),
        }
        self.inbound.ask_heartbeat_if_behind(leader);
    }
}

#[cfg(test)]
mod tests;
