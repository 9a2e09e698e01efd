//! Derives the ID of a restored or imported cluster from its contents, so that members with
//! different data cannot form a cluster. Used by `restore` and `import`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Buf;
use engine::auth::Accounts;
use engine::format::kv_wire::KvFields;
use engine::group::types::Members;
use engine::node::startup::restore::RestoreEnd;
use ring::digest::{Context, SHA256};

use super::file::{Progress, SnapshotFile};
use super::{accounts, etcd};
use crate::fatal::Exit;

/// A named hash of each part of a store. Comparing two shows what differs.
pub struct Fingerprint([(&'static str, u64); 6]);

impl Fingerprint {
    /// Hashes everything that is taken from `file`, apart from the passwords of users for whom
    /// `is_hashed_locally` holds.
    pub fn of(
        file: &SnapshotFile,
        members: &Members,
        end: &RestoreEnd,
        is_hashed_locally: impl Fn(&str) -> bool,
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
            ("keys", hash_keys(file, end.compacted)?),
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
fn hash_keys(file: &SnapshotFile, compacted: i64) -> Result<u64, Exit> {
    let mut hash = Hasher::default();
    hash.add(compacted.max(0).to_le_bytes());
    let mut live = BTreeMap::new();
    let progress = Progress::new("hashing", file.bytes());
    file.records(&mut |key, value| {
        progress.add(key.len() + value.len());
        match (etcd::read_revision(key), KvFields::read(value)) {
            (Some((revision, is_delete)), Some(fields)) if revision.main <= compacted => {
                // etcdutl bumps the revision with a record that has no key.
                match is_delete || fields.key.is_empty() {
                    true => live.remove(fields.key),
                    false => {
                        let record = Hasher::default().add(key).add(value).finish();
                        live.insert(fields.key.to_vec(), record)
                    }
                };
            }
            _ => drop(hash.add(key).add(value)),
        }
        Ok(())
    })?;
    for record in live.into_values() {
        hash.add(record.to_le_bytes());
    }
    Ok(hash.finish())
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
struct Hasher(Context);

impl Default for Hasher {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl Hasher {
    fn add(&mut self, field: impl AsRef<[u8]>) -> &mut Self {
        self.0.update(&(field.as_ref().len() as u64).to_le_bytes());
        self.0.update(field.as_ref());
        self
    }

    fn finish(&mut self) -> u64 {
        std::mem::take(self).0.finish().as_ref().get_u64_le()
    }
}
