//! The entries of etcd's Raft log, and the requests in them.

use bytes::Bytes;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};
use proto::etcdserverpb as pb;

use crate::peer::offer::Position;

/// Tags of request fields that do not change the store: IDs and headers, v2 store requests, reads,
/// lease checkpoints, logins, user and role queries, versions, and member attributes.
const WITHOUT_EFFECT: [u32; 14] = [
    1, 2, 3, 11, 100, 1012, 1013, 1102, 1106, 1107, 1202, 1300, 1301, 1302,
];

/// The fields of `etcdserverpb.InternalRaftRequest` that need decoding.
#[derive(Clone, PartialEq, Message)]
pub struct Request {
    #[prost(message, optional, tag = "100")]
    pub header: Option<Header>,
    #[prost(message, optional, tag = "4")]
    pub put: Option<pb::PutRequest>,
    #[prost(message, optional, tag = "5")]
    pub delete: Option<pb::DeleteRangeRequest>,
    #[prost(message, optional, tag = "6")]
    pub txn: Option<pb::TxnRequest>,
    #[prost(message, optional, tag = "7")]
    pub compaction: Option<pb::CompactionRequest>,
    #[prost(message, optional, tag = "8")]
    pub grant: Option<pb::LeaseGrantRequest>,
    #[prost(message, optional, tag = "9")]
    pub revoke: Option<pb::LeaseRevokeRequest>,
    /// Activates, deactivates or lists alarms.
    #[prost(message, optional, tag = "10")]
    pub alarm: Option<pb::AlarmRequest>,
    #[prost(message, optional, tag = "1100")]
    pub user_add: Option<pb::AuthUserAddRequest>,
    #[prost(message, optional, tag = "1103")]
    pub password_change: Option<pb::AuthUserChangePasswordRequest>,
}

/// `etcdserverpb.RequestHeader`.
#[derive(Clone, PartialEq, Message)]
pub struct Header {
    #[prost(string, tag = "2")]
    pub user: String,
    #[prost(uint64, tag = "3")]
    pub auth_revision: u64,
}

/// `raftpb.Entry`. Also decodes `raftpb.HardState`, which has only the first three fields.
#[derive(Clone, PartialEq, Message)]
pub struct Entry {
    /// 0 for a request, 1 for a membership change. In a `HardState`, the term.
    #[prost(uint64, tag = "1")]
    pub kind: u64,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// In a `HardState`, the commit index.
    #[prost(uint64, tag = "3")]
    pub index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub data: Bytes,
}

impl Entry {
    pub fn position(&self) -> Position {
        let (term, index) = (self.term, self.index);
        Position { term, index }
    }

    pub fn has_effect(&self) -> bool {
        let mut left = &self.data[..];
        let alarm = Request::decode(left).ok().and_then(|request| request.alarm);
        if alarm.is_some_and(|alarm| alarm.action() == pb::alarm_request::AlarmAction::Get) {
            return false;
        }
        let mut has_effect = self.kind != 0;
        while !left.is_empty() {
            let Ok((tag, wire)) = decode_key(&mut left) else {
                return true;
            };
            // Up to 3.4, v2 store requests are logged unwrapped and have a boolean in this field.
            if (tag, wire) == (5, WireType::Varint) {
                return false;
            }
            let skipped = skip_field(wire, tag, &mut left, DecodeContext::default());
            has_effect |= !WITHOUT_EFFECT.contains(&tag) || skipped.is_err();
        }
        has_effect
    }
}

/// Consecutive entries.
#[derive(Clone, PartialEq, Message)]
pub struct Entries {
    #[prost(message, repeated, tag = "1")]
    pub all: Vec<Entry>,
}

impl Entries {
    /// Those after the index `applied`, up to `last`. `None` unless all of them are here.
    pub fn between(&self, applied: u64, last: Position) -> Option<Self> {
        let is_wanted = |it: &&Entry| applied < it.index && it.index <= last.index;
        let all: Vec<Entry> = self.all.iter().filter(is_wanted).cloned().collect();
        let is_whole = all.len() as u64 == last.index.checked_sub(applied)?;
        (is_whole && all.last().is_none_or(|it| it.position() == last)).then_some(Self { all })
    }
}
