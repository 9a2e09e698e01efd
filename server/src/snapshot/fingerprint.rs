//! Derives the ID of a restored or imported cluster from its contents, so that members with
//! different data cannot form a cluster. Used by `restore` and `import`.

use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use bytes::Buf;
use engine::auth::Accounts;
use engine::format::kv_wire::KvFields;
use engine::group::types::Members;
use engine::mvcc::index::KeyMap;
use engine::node::startup::restore::RestoreEnd;
use sha2::digest::common::hazmat::SerializableState;
use sha2::{Digest, Sha256};

use super::file::SnapshotFile;
use super::scan::{self, Fold, SavePair};
use super::{accounts, etcd};
use crate::fatal::Exit;

/// A named hash of each part of a store. Comparing two shows what differs.
pub struct Fingerprint([(&'static str, u64); 6]);

impl Fingerprint {
    /// Hashes everything that is taken from `file`, apart from the passwords of users for whom
    /// `is_hashed_locally` holds. Keeps the progress in the file `saved`.
    pub fn of(
        file: &SnapshotFile,
        members: &Members,
        end: &RestoreEnd,
        is_hashed_locally: impl Fn(&str) -> bool,
        saved: Option<&Path>,
    ) -> Result<Self, Exit> {
        let (mut leases, mut alarms, mut passwords) = <(Hasher, Hasher, Hasher)>::default();
        for (id, ttl) in &end.leases {
            leases.add(id.to_le_bytes()).add(ttl.to_le_bytes());
        }
        for (member, kind) in &end.alarms {
            alarms.add(member.to_le_bytes()).add([*kind]);
        }
        for (name, user) in &end.accounts.users {
            if !user.password.is_empty() && !is_hashed_locally(name) {
                passwords.add(name).add(&user.password);
            }
        }
        Ok(Self([
            ("members", hash_members(members)),
            ("keys", hash_keys(file, end.compacted, saved)?),
            ("leases", leases.finish()),
            ("alarms", alarms.finish()),
            ("accounts", hash_accounts(end.accounts.clone())),
            ("passwords", passwords.finish()),
        ]))
    }

    /// The ID for a cluster with this data that would otherwise have the ID `base`.
    pub fn cluster_id(&self, base: u64, bump_revision: i64) -> u64 {
        let mut hash = Hasher::default();
        hash.add(base.to_le_bytes())
            .add(bump_revision.to_le_bytes());
        for (_, part) in self.0 {
            hash.add(part.to_le_bytes());
        }
        hash.finish()
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.0.map(|(name, hash)| format!("{name}={hash:016x}"));
        f.write_str(&parts.join(" "))
    }
}

/// Leaves out the names, which each member publishes again when it starts.
fn hash_members(members: &Members) -> u64 {
    let mut hash = Hasher::default();
    for (id, peer) in &members.peers {
        hash.add(id.0.to_le_bytes())
            .add([u8::from(members.is_learner(*id))])
            .add(peer.peer_urls.join(","));
    }
    hash.finish()
}

/// Hashes the keys that were live at the compaction revision, and all later records. Members differ
/// in how many of the other records they have deleted so far.
fn hash_keys(file: &SnapshotFile, compacted: i64, saved: Option<&Path>) -> Result<u64, Exit> {
    let mut keys = Keys {
        compacted,
        ..Keys::default()
    };
    keys.hash.add(compacted.max(0).to_le_bytes());
    scan::run(file, &mut keys, saved)?;
    keys.live.for_each(|_, record| {
        keys.hash.add(record.to_le_bytes());
    });
    Ok(keys.hash.finish())
}

#[derive(Default)]
struct Keys {
    compacted: i64,
    /// The hash of each key's record at the compaction revision.
    live: KeyMap<u64>,
    /// Takes the later records. It is saved under the empty key.
    hash: Hasher,
}

impl Fold for Keys {
    fn visit(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        let ((revision, is_delete), fields) =
            etcd::read_revision(key).zip(KvFields::read(value))?;
        if revision.main > self.compacted {
            self.hash.add(key).add(value);
        } else if is_delete || fields.key.is_empty() {
            // etcdutl bumps the revision with a record that has no key.
            self.live.remove(fields.key);
        } else {
            let record = Hasher::default().add(key).add(value).finish();
            self.live.insert(fields.key, record);
        }
        Some(())
    }

    fn save(&self, pair: SavePair<'_>) -> io::Result<()> {
        pair(&[], &self.hash.0.serialize())?;
        let mut saved = Ok(());
        self.live.for_each(|key, record| {
            if saved.is_ok() {
                saved = pair(key, &record.to_le_bytes());
            }
        });
        saved
    }

    fn load(&mut self, key: Vec<u8>, value: Vec<u8>) -> Option<()> {
        if key.is_empty() {
            self.hash.0 = Sha256::deserialize(value[..].try_into().ok()?).ok()?;
        } else {
            self.live
                .insert(&key, u64::from_le_bytes(value.try_into().ok()?));
        }
        Some(())
    }
}

/// Hashes users and roles without the passwords.
fn hash_accounts(mut all: Accounts) -> u64 {
    for user in all.users.values_mut() {
        Arc::make_mut(user).password.clear();
    }
    let mut hash = Hasher::default();
    hash.add([u8::from(all.is_enabled)])
        .add(all.revision.to_le_bytes());
    for bucket in [accounts::users(&all), accounts::roles(&all)] {
        hash.add((bucket.len() as u64).to_le_bytes());
        for (name, value) in bucket {
            hash.add(name).add(value);
        }
    }
    hash.finish()
}

/// SHA-256 over length-prefixed fields.
#[derive(Default)]
struct Hasher(Sha256);

impl Hasher {
    fn add(&mut self, field: impl AsRef<[u8]>) -> &mut Self {
        self.0.update((field.as_ref().len() as u64).to_le_bytes());
        self.0.update(field.as_ref());
        self
    }

    fn finish(&mut self) -> u64 {
        std::mem::take(self).0.finalize().as_slice().get_u64_le()
    }
}
