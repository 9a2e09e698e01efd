//! The steps by which `stoa migrate` keeps a standby equal to its source and promotes it. Every
//! step can be repeated.

use bytes::Bytes;
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize, rancor};

use crate::keys::KeyRange;
use crate::request::origin::Warrant;
use crate::request::txn::program::{FlatOp, Planned, ShardPlan};
use crate::request::txn::range_reply::PENDING;
use crate::request::{DeleteRequest, PutRequest};

/// Ends an encoded step. It changes with the layout.
const VERSION: &[u8] = b"step 1";

/// A part of an encoded [`Step`], which may be larger than any request.
#[derive(Clone, Debug)]
pub struct Piece {
    /// The same for all pieces of a step.
    pub id: u64,
    pub offset: u64,
    pub bytes: Bytes,
    pub is_last: bool,
}

/// The state after a step, confirmed by a quorum.
#[derive(Clone, Copy, Debug)]
pub struct StandbyState {
    pub is_standby: bool,
    /// The ID of the cluster that it follows, or 0.
    pub source: u64,
    /// The session that is cutting over, or 0.
    pub cutting: u64,
    pub revision: i64,
    pub compacted: i64,
    pub auth_revision: u64,
    pub is_auth_enabled: bool,
}

#[derive(Debug, Archive, Serialize, Deserialize)]
pub struct Step {
    /// Tells one run of `stoa migrate` from another. Never 0.
    pub session: u64,
    pub action: Action,
}

#[derive(Debug, Archive, Serialize, Deserialize)]
pub enum Action {
    /// Only reports the state.
    Look,
    /// Records the ID of the source, unless there is one.
    Bind(u64),
    /// Applies those of these consecutive revisions that are new.
    Copy(Vec<CopiedRevision>),
    /// Gives each lease its TTL. One without a TTL is removed if it has no keys.
    Leases(Vec<(i64, Option<i64>)>),
    Compact(i64),
    /// Replaces the users and roles by these, from `Accounts::encode`.
    Accounts(Vec<u8>),
    /// Ignores the changes of other sessions, until the cut is cancelled or the leader changes.
    BeginCut,
    /// Ensures that no cut that has begun can promote the standby.
    CancelCut,
    /// Ends the standby if this session is cutting over and the store is at this revision.
    Promote(i64),
}

/// A revision of the source.
#[derive(Clone, Debug, Archive, Serialize, Deserialize)]
pub struct CopiedRevision {
    pub number: i64,
    /// In the order of their sub-revisions.
    pub changes: Vec<CopiedChange>,
}

/// A key after a change. A deleted one has version 0.
#[derive(Clone, Debug, Archive, Serialize, Deserialize)]
pub struct CopiedChange {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    pub create_revision: i64,
    pub version: i64,
    pub lease: i64,
}

impl Step {
    pub fn encode(&self) -> Bytes {
        let bytes = rkyv::to_bytes::<rancor::Error>(self).expect("writing to memory does not fail");
        [&bytes[..], VERSION].concat().into()
    }

    /// Returns `None` if `bytes` is malformed or of another version.
    pub(crate) fn decode(bytes: &AlignedVec) -> Option<Self> {
        rkyv::from_bytes::<Self, rancor::Error>(bytes.strip_suffix(VERSION)?).ok()
    }
}

impl CopiedChange {
    pub(crate) fn op(&self) -> FlatOp {
        let key = Bytes::copy_from_slice(&self.key);
        match self.version {
            0 => FlatOp::Delete(DeleteRequest {
                range: KeyRange::One(key),
                prev_kv: false,
                warrant: Warrant::default(),
            }),
            _ => FlatOp::Put(PutRequest {
                key,
                value: Bytes::copy_from_slice(&self.value),
                lease: self.lease,
                ..PutRequest::default()
            }),
        }
    }
}

impl CopiedRevision {
    /// Whether the plans for this revision's operations leave each key as in the source.
    pub(crate) fn matches(&self, plans: &[ShardPlan]) -> bool {
        let is_same = |planned: &&Planned| {
            let copy = &self.changes[planned.op];
            !copy.key.is_empty()
                && planned.change.put.as_ref().is_none_or(|put| {
                    let created = match put.create_revision {
                        PENDING => self.number,
                        earlier => earlier,
                    };
                    (created, put.version) == (copy.create_revision, copy.version)
                })
        };
        let same = plans
            .iter()
            .flat_map(|plan| &plan.changes)
            .filter(is_same)
            .count();
        same > 0 && same == self.changes.len()
    }
}
