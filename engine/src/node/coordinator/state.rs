//! Node-wide state owned by core 0: leases, alarms, leadership and compactions. The core drives it
//! and applies changes only once they are committed.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use futures::channel::oneshot;
use futures::lock::Mutex;
use raft::Election;

use crate::auth::Accounts;
use crate::env::signal::{Notify, Signal};
use crate::error::Error;
use crate::format::effects::Meta;
use crate::group::types::{Members, Peer};
use crate::ids::{LaneId, LeaseId, ShardId};
use crate::lease::Table;
use crate::node::coordinator::leader_change::LeaderChange;
use crate::node::message::{HashKv, JoinReply, PeerMessage, PendingMeta};

/// etcd's enum value for the NOSPACE alarm.
pub const ALARM_NO_SPACE: u8 = 1;
/// etcd's enum value for the CORRUPT alarm.
pub const ALARM_CORRUPT: u8 = 2;

/// Placeholder for the local member id in alarms that the node raises itself.
pub const THIS_MEMBER: u64 = u64::MAX;

/// Core 0's checkpoint state.
#[derive(Clone, Debug, Default)]
pub struct Checkpoints {
    /// Generation of the last checkpoint started.
    pub generation: u64,
    /// Generation of the current checkpoint, if any.
    pub in_force: Option<u64>,
    /// Until this time another member needs the current checkpoint and the log after it.
    pub held_until_ns: u64,
    /// Another member's checkpoint will be installed at the next start, so none may be written.
    pub is_install_pending: bool,
    /// Lanes of a former configuration, to be removed once nothing in them is needed.
    pub foreign: Vec<LaneId>,
}

/// Core 0's election and membership state.
pub struct Leadership {
    pub(super) election: RefCell<Election>,
    /// Wakes the election timer task before its deadline `wakes_at` (milliseconds).
    pub(super) sooner: Notify,
    pub(super) wakes_at: Cell<u64>,
    /// Cause of the current leader change, for logging.
    pub(super) change: LeaderChange,
    /// Signaled when the leader changes or a quorum confirms this node's leadership.
    pub(super) changed: Signal,
    pub(super) confirmed: Cell<u64>,
    /// A term and the shards whose groups this node leads in it.
    pub(super) led: RefCell<(u64, BTreeSet<ShardId>)>,
    /// The epoch that each shard has reached.
    pub(super) reached: RefCell<Vec<u64>>,
    pub(super) is_entering: Cell<bool>,
    /// This member's join state and the peers' replies to its join query.
    pub(super) joining: Cell<Joining>,
    pub(super) join_answers: RefCell<BTreeMap<u64, JoinReply>>,
    /// Serializes membership changes.
    pub(super) changes_members: Mutex<()>,
    /// The members that will result from the addition in progress.
    pub(super) adding: RefCell<BTreeMap<u64, Peer>>,
    /// The newest committed membership, which the cores may not have yet.
    pub(super) for_cores: RefCell<Arc<Members>>,
    /// The members at the time this one joined. It stays connected to them while it replays
    /// memberships from before their time.
    pub(super) contacts: BTreeMap<u64, Peer>,
    /// Serializes user and role changes.
    pub(super) changes_accounts: Mutex<()>,
    /// Sequence number of the last login this node proposed.
    pub(super) last_login: Cell<u64>,
    /// Membership version in which a quorum has all committed entries of every log. Valid only on
    /// the leader.
    pub(super) taken_over: Cell<Option<u64>>,
    /// A heartbeat has arrived since the last check.
    pub(super) is_led: Cell<bool>,
    /// The last such check found no leader.
    pub(super) is_lost: Cell<bool>,
    /// The attributes each peer last published.
    pub(super) last_reported: RefCell<BTreeMap<u64, Peer>>,
    /// This member's attributes are in the replicated log.
    pub(super) is_published: Cell<bool>,
    /// The membership last passed to the election.
    pub(super) electing: RefCell<Arc<Members>>,
    /// Pending peer requests by token. Tokens start at a random value because responses to a
    /// previous process may still be in flight.
    pub(super) asked: RefCell<BTreeMap<u64, oneshot::Sender<PeerMessage>>>,
    pub(super) last_token: Cell<u64>,
    /// Distinguishes checkpoint parts sent by this process from those of another process.
    pub(crate) run: u64,
    /// A checkpoint is being fetched from a peer.
    pub(crate) is_fetching: Cell<bool>,
    /// The last peer that sent `NeedsCheckpoint` during the fetch.
    pub(crate) next_source: Cell<Option<u64>>,
    /// Consecutive fetches that failed for lack of disk space.
    pub(crate) full_tries: Cell<u32>,
}

impl Leadership {
    /// Starts with no leader and all shards at `epoch`.
    pub(crate) fn new(
        election: Election,
        shards: u16,
        epoch: u64,
        joining: Joining,
        contacts: BTreeMap<u64, Peer>,
        token: u64,
    ) -> Self {
        Self {
            joining: Cell::new(joining),
            join_answers: RefCell::default(),
            election: RefCell::new(election),
            sooner: Notify::default(),
            wakes_at: Cell::new(0),
            change: LeaderChange::default(),
            changed: Signal::default(),
            confirmed: Cell::new(0),
            led: RefCell::default(),
            reached: RefCell::new(vec![epoch; usize::from(shards)]),
            is_entering: Cell::new(false),
            changes_members: Mutex::default(),
            changes_accounts: Mutex::default(),
            last_login: Cell::new(0),
            contacts,
            adding: RefCell::default(),
            for_cores: RefCell::default(),
            taken_over: Cell::new(None),
            is_led: Cell::new(false),
            is_lost: Cell::new(false),
            last_reported: RefCell::default(),
            is_published: Cell::new(false),
            electing: RefCell::default(),
            asked: RefCell::default(),
            last_token: Cell::new(token),
            run: token,
            is_fetching: Cell::new(false),
            next_source: Cell::new(None),
            full_tries: Cell::new(0),
        }
    }
}

/// A member's join state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Joining {
    /// Has its data, or is bootstrapping the cluster.
    #[default]
    Whole,
    /// Asking its peers whether the cluster has started.
    Asks,
    /// Catching up on entries committed before it joined.
    Recovers,
}

/// Store-wide state. One per node, on core 0.
pub struct NodeState {
    pub leases: Table,
    /// Active alarms as `(member, kind)`.
    pub alarms: BTreeSet<(u64, u8)>,
    /// Revision of the last committed compaction, or -1.
    pub compacted: i64,
    /// In-flight grants. Prevents granting an id twice.
    pub granting: BTreeSet<i64>,
    /// In-flight revokes. Prevents a second revoke, which could hit a new lease with the same id.
    pub revoking: BTreeSet<i64>,
    /// Committed metas, ordered by the revision that must settle before they are applied.
    pub coming: VecDeque<PendingMeta>,
    /// Hashes of the latest compactions by revision. Not persisted, as in etcd.
    pub hashes: BTreeMap<i64, HashKv>,
    /// Users and roles.
    pub accounts: Arc<Accounts>,
    /// Number of logins so far.
    pub logins: u64,
}

impl NodeState {
    /// Creates empty state. Lease TTLs below `ttl_min_s` are raised to it.
    pub fn new(ttl_min_s: i64) -> Self {
        Self {
            leases: Table::new(ttl_min_s),
            alarms: BTreeSet::new(),
            compacted: -1,
            granting: BTreeSet::new(),
            revoking: BTreeSet::new(),
            coming: VecDeque::new(),
            hashes: BTreeMap::new(),
            accounts: Arc::default(),
            logins: 0,
        }
    }

    /// Applies a committed meta. Idempotent under replay.
    pub fn commit(&mut self, meta: Meta, now_ns: u64) {
        match meta {
            Meta::Grant { id, ttl_s } => {
                self.granting.remove(&id);
                if let Err(error) = self.leases.grant(LeaseId(id), ttl_s, now_ns) {
                    tracing::debug!(lease = id, %error, "a grant was replayed");
                }
            }
            Meta::Revoke { id } => {
                self.revoking.remove(&id);
                if let Err(error) = self.leases.revoke(LeaseId(id)) {
                    tracing::debug!(lease = id, %error, "a revoke was replayed");
                }
            }
            Meta::Compact { revision } => self.compacted = self.compacted.max(revision),
            Meta::Alarm {
                member,
                kind,
                on: true,
            } => {
                self.alarms.insert((member, kind));
            }
            Meta::Alarm {
                member,
                kind,
                on: false,
            } => {
                self.alarms.remove(&(member, kind));
            }
            // Applied by the caller, because all cores must see the result immediately.
            Meta::Auth(_) => {}
        }
    }

    /// Whether any member is out of space.
    pub fn no_space(&self) -> bool {
        self.alarms.iter().any(|(_, kind)| *kind == ALARM_NO_SPACE)
    }

    /// Whether any member's data is known to be corrupt.
    pub fn corrupt(&self) -> bool {
        self.alarms.iter().any(|(_, kind)| *kind == ALARM_CORRUPT)
    }

    /// Encodes the state for a checkpoint: compaction revision, alarms, users and roles, lease
    /// table.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.extend_from_slice(&self.compacted.to_le_bytes());
        out.extend_from_slice(&(self.alarms.len() as u64).to_le_bytes());
        for (member, kind) in &self.alarms {
            out.extend_from_slice(&member.to_le_bytes());
            out.extend_from_slice(&u64::from(*kind).to_le_bytes());
        }
        let accounts = self.accounts.encode(self.logins);
        out.extend_from_slice(&(accounts.len() as u64).to_le_bytes());
        out.extend_from_slice(&accounts);
        out.extend_from_slice(&self.leases.encode());
        out
    }

    /// Decodes the output of [`NodeState::encode`].
    ///
    /// # Errors
    /// The input is truncated or malformed.
    pub fn decode(bytes: &[u8], ttl_min_s: i64) -> Result<Self, Error> {
        let broken = |what: String| Error::Storage(format!("node state in the manifest: {what}"));
        let mut at = 0;
        let mut next = || {
            let word = bytes.get(at..at + 8).and_then(|word| word.try_into().ok());
            at += 8;
            let cut = || broken(format!("cut at byte {at}"));
            word.map(u64::from_le_bytes).ok_or_else(cut)
        };
        let compacted = next()? as i64;
        let mut alarms = BTreeSet::new();
        for _ in 0..next()? {
            let (member, kind) = (next()?, next()?);
            let kind = match u8::try_from(kind) {
                Ok(kind @ (ALARM_NO_SPACE | ALARM_CORRUPT)) => kind,
                _ => return Err(broken(format!("unknown kind {kind} of an alarm"))),
            };
            if !alarms.insert((member, kind)) {
                return Err(broken(format!("two alarms {kind} of member {member:x}")));
            }
        }
        let accounts_end = usize::try_from(next()?)
            .ok()
            .and_then(|len| at.checked_add(len));
        let saved = accounts_end.and_then(|end| bytes.get(at..end));
        let (accounts, logins) = saved
            .and_then(Accounts::decode)
            .ok_or_else(|| broken("users and roles".to_owned()))?;
        let rest = accounts_end.and_then(|end| bytes.get(end..));
        let leases = Table::decode(rest.unwrap_or_default(), ttl_min_s)?;
        Ok(Self {
            leases,
            alarms,
            compacted,
            granting: BTreeSet::new(),
            revoking: BTreeSet::new(),
            coming: VecDeque::new(),
            hashes: BTreeMap::new(),
            accounts: Arc::new(accounts),
            logins,
        })
    }
}

#[cfg(test)]
mod tests;
