//! The buckets and encodings of etcd's database. Used by `export`, `restore` and `import`.
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `key` | revision: main, `_`, sub, then `t` for a tombstone | `mvccpb.KeyValue` |
//! | `lease` | id, 8 bytes big-endian | `leasepb.Lease`: id, TTL, remaining TTL |
//! | `alarm` | `AlarmMember` | empty |
//! | `members` | id, 16 hexadecimal digits | JSON |
//! | `meta` | `consistent_index`, `term` | 8 bytes big-endian |
//! | `meta` | `confState` | `raftpb.ConfState` as JSON |
//! | `meta` | `scheduledCompactRev`, `finishedCompactRev` | revision |
//! | `meta` | `storageVersion` | text, since 3.6 |
//! | `auth` | `authEnabled` | 1 if enabled |
//! | `auth` | `authRevision` | 8 bytes big-endian |
//! | `authUsers` | name | `authpb.User` |
//! | `authRoles` | name | `authpb.Role` |
//!
//! Main and sub revision are 8 bytes each, big-endian.
//!
//! Exported files contain nothing else. They use the 3.7 format but omit `clusterVersion` from the
//! `cluster` bucket: etcd sets its own after a restore, and older versions that could otherwise
//! read the file would reject it for that key alone.

use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use engine::ids::Revision;
use prost::Message;
use proto::etcdserverpb::AlarmMember;

/// A guard file that etcd takes for one of its WAL files but cannot read. Without it, etcd would
/// silently start an empty store in a Stoa data directory.
pub const WAL_GUARD: &str = "0000000000000000-0000000000000000.wal";

/// The guard file's contents: one record with a message for the operator.
pub fn wal_guard() -> Vec<u8> {
    let text = "The data in this directory is that of Stoa, not of etcd. To go back to etcd, save \
                a snapshot and restore it with etcdutl.\n";
    let mut record = (text.len() as u64).to_le_bytes().to_vec();
    record.extend(text.as_bytes());
    record
}

/// Scripts written for etcd check these directories to decide whether a member has run before.
/// Tools that open etcd's files inside them still do not work.
const ETCD_DIRS: [&str; 2] = ["member/snap", "member/wal"];

/// Creates etcd's directory layout and the WAL guard file.
pub fn create_layout(dir: &Path, wal: Option<&Path>) {
    let own_log = dir.join(ETCD_DIRS[1]);
    for part in ETCD_DIRS {
        let mut made = std::fs::DirBuilder::new();
        // Best effort: the server does not need these, and a full disk is reported elsewhere.
        let _ = made.recursive(true).mode(0o700).create(dir.join(part));
    }
    for log in [&*own_log].into_iter().chain(wal) {
        let mut made = std::fs::File::options();
        let made = made.write(true).create_new(true).mode(0o600);
        let written = made.open(log.join(WAL_GUARD));
        let _ = written.and_then(|mut file| file.write_all(&wal_guard()));
    }
}

/// Whether the data directory `dir` has the guard file.
pub fn has_guard(dir: &Path) -> bool {
    is_wal_guard(&dir.join(ETCD_DIRS[1]).join(WAL_GUARD)).unwrap_or(false)
}

/// Whether `path` is the guard file.
pub fn is_wal_guard(path: &Path) -> io::Result<bool> {
    match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        read => Ok(read? == wal_guard()),
    }
}

/// Whether `dir` contains a real etcd WAL.
pub fn has_log(dir: &Path) -> bool {
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut logs = files.map(|file| file.path());
    logs.any(|path| {
        let is_log = path.extension().is_some_and(|end| end == "wal");
        is_log && !is_wal_guard(&path).unwrap_or(false)
    })
}

pub const BUCKETS: [&[u8]; 10] = [
    ALARM,
    AUTH,
    AUTH_ROLES,
    AUTH_USERS,
    CLUSTER,
    KEY,
    LEASE,
    MEMBERS,
    MEMBERS_REMOVED,
    META,
];
pub const ALARM: &[u8] = b"alarm";
pub const AUTH: &[u8] = b"auth";
pub const AUTH_USERS: &[u8] = b"authUsers";
pub const AUTH_ROLES: &[u8] = b"authRoles";
pub const CLUSTER: &[u8] = b"cluster";
pub const KEY: &[u8] = b"key";
pub const LEASE: &[u8] = b"lease";
pub const MEMBERS: &[u8] = b"members";
pub const MEMBERS_REMOVED: &[u8] = b"members_removed";
pub const META: &[u8] = b"meta";

pub const AUTH_ENABLED: &[u8] = b"authEnabled";
pub const AUTH_REVISION: &[u8] = b"authRevision";
pub const CLUSTER_VERSION: &[u8] = b"clusterVersion";
pub const CONSISTENT_INDEX: &[u8] = b"consistent_index";
pub const TERM: &[u8] = b"term";
pub const CONF_STATE: &[u8] = b"confState";
pub const SCHEDULED: &[u8] = b"scheduledCompactRev";
pub const FINISHED: &[u8] = b"finishedCompactRev";

/// Key in [`META`]: the etcd version of the file format. `SnapshotResponse.version` has the same
/// value.
pub const STORAGE_VERSION: &[u8] = b"storageVersion";

pub const REVISION_MAX: usize = 18;

pub fn revision_len(is_delete: bool) -> usize {
    17 + usize::from(is_delete)
}

pub fn revision_key(revision: Revision, is_delete: bool) -> ([u8; REVISION_MAX], usize) {
    let mut key = [b't'; REVISION_MAX];
    key[..8].copy_from_slice(&revision.main.to_be_bytes());
    key[8] = b'_';
    key[9..17].copy_from_slice(&revision.sub.to_be_bytes());
    (key, revision_len(is_delete))
}

/// Decodes a key into its revision and whether it is a tombstone.
pub fn read_revision(key: &[u8]) -> Option<(Revision, bool)> {
    let is_delete = match key.get(17..)? {
        [] => false,
        [b't'] => true,
        _ => return None,
    };
    let number = |at: usize| Some(i64::from_be_bytes(key.get(at..at + 8)?.try_into().ok()?));
    let is_revision = key.get(8) == Some(&b'_');
    is_revision.then_some((Revision::new(number(0)?, number(9)?), is_delete))
}

/// `leasepb.Lease`.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Lease {
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// Seconds granted.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
    /// Seconds left at the last lease checkpoint; 0 means the full TTL.
    #[prost(int64, tag = "3")]
    pub remaining_ttl: i64,
}

pub fn lease(id: i64, ttl: i64) -> (Vec<u8>, Vec<u8>) {
    let value = Lease {
        id,
        ttl,
        remaining_ttl: 0,
    };
    (id.to_be_bytes().to_vec(), value.encode_to_vec())
}

pub fn alarm(member: u64, kind: u8) -> Vec<u8> {
    let alarm = AlarmMember {
        member_id: member,
        alarm: i32::from(kind),
    };
    alarm.encode_to_vec()
}
