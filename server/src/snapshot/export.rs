//! Streams a snapshot of the running node in etcd's file format, in bounded memory.
//!
//! The file starts with its own size, so the store is scanned twice at the same revision: once for
//! the lengths, which come from the index without reading values, and once for the records. A
//! temporary file would need only one scan, but would double the disk usage and compete with WAL
//! writes.

use std::rc::Rc;

use aws_lc_rs::digest::{Context, SHA256};
use engine::auth::Accounts;
use engine::env::turn;
use engine::error::Error;
use engine::group::types::Peer;
use engine::ids::MemberId;
use engine::level::LEVEL;
use engine::mvcc::dump::DumpHead;
use engine::node::frontend::dump::{Dump, NodeSnapshot};

use super::bbolt::{TreeSize, Writer};
use super::{accounts, etcd};
use crate::Core;
use crate::config::version;

/// File bytes per message, as in etcd.
const BLOB_BYTES: usize = 32 << 10;

/// A bucket small enough to build in memory.
type Small = (&'static [u8], Vec<(Vec<u8>, Vec<u8>)>);

/// Calls `send` with each blob of the file and the number of bytes remaining, and finally with the
/// file's SHA-256.
pub async fn run<F: From<Error>>(
    core: &Rc<Core>,
    send: impl AsyncFnMut(Vec<u8>, u64) -> Result<(), F>,
) -> Result<(), F> {
    let mut dump = Dump::open(core).await?;
    let mut size = KeysSize::default();
    dump.rewind(false).await?;
    while let Some((head, _)) = dump.next().await? {
        size.add(head);
    }
    let member = core.about().member;
    let mut export = Export::begin(dump.kept(), dump.compacted(), member, size, send);
    dump.rewind(true).await?;
    while let Some((head, bytes)) = dump.next().await? {
        export.add(head, bytes).await?;
    }
    // The rest is in memory, so the shards can resume sweeping.
    drop(dump);
    export.finish().await
}

/// The size of the bucket `key`, from the heads of its records.
pub struct KeysSize(TreeSize);

impl Default for KeysSize {
    fn default() -> Self {
        Self(TreeSize::new(etcd::REVISION_MAX))
    }
}

impl KeysSize {
    pub fn add(&mut self, head: DumpHead) {
        self.0
            .add(etcd::revision_len(head.is_delete), head.len as usize);
    }
}

/// A snapshot file that is being written. `send` is as for [`run`].
pub struct Export<S> {
    writer: Writer,
    small: Vec<Small>,
    left: u64,
    hash: Context,
    send: S,
}

impl<F: From<Error>, S: AsyncFnMut(Vec<u8>, u64) -> Result<(), F>> Export<S> {
    pub fn begin(
        kept: &NodeSnapshot,
        compacted: i64,
        member: MemberId,
        keys: KeysSize,
        send: S,
    ) -> Self {
        let (small, keys) = (buckets(kept, compacted, member), keys.0.pages());
        let size = |name: &[u8]| match small.iter().find(|(small, _)| *small == name) {
            Some((_, pairs)) => tree_pages(pairs),
            None => keys,
        };
        let mut writer = Writer::new(&etcd::BUCKETS.map(|name| (name, size(name))));
        writer.begin(etcd::KEY, etcd::REVISION_MAX);
        Self {
            left: writer.file_bytes(),
            hash: Context::new(&SHA256),
            writer,
            small,
            send,
        }
    }

    /// Adds the next record, an encoded `mvccpb.KeyValue`.
    pub async fn add(&mut self, head: DumpHead, bytes: &[u8]) -> Result<(), F> {
        let (key, len) = etcd::revision_key(head.revision, head.is_delete);
        self.writer.add(&key[..len], bytes);
        self.drain(BLOB_BYTES).await
    }

    pub async fn finish(mut self) -> Result<(), F> {
        self.writer.end();
        for (name, pairs) in &std::mem::take(&mut self.small) {
            self.writer.begin(name, key_max(pairs));
            for (key, value) in pairs {
                self.writer.add(key, value);
                self.drain(BLOB_BYTES).await?;
            }
            self.writer.end();
        }
        let written = self.writer.finish();
        written.map_err(|what| F::from(Error::Internal(what.to_owned())))?;
        self.drain(0).await?;
        (self.send)(self.hash.finish().as_ref().to_vec(), 0).await
    }

    async fn drain(&mut self, least: usize) -> Result<(), F> {
        while let Some(blob) = self.writer.take(least, BLOB_BYTES) {
            self.hash.update(&blob);
            self.left = self.left.saturating_sub(blob.len() as u64);
            (self.send)(blob, self.left).await?;
            turn::pace().await;
        }
        Ok(())
    }
}

/// Length of the longest key.
fn key_max(pairs: &[(Vec<u8>, Vec<u8>)]) -> usize {
    pairs.iter().map(|(key, _)| key.len()).max().unwrap_or(0)
}

fn tree_pages(pairs: &[(Vec<u8>, Vec<u8>)]) -> u64 {
    let mut size = TreeSize::new(key_max(pairs));
    pairs
        .iter()
        .for_each(|(key, value)| size.add(key.len(), value.len()));
    size.pages()
}

fn buckets(kept: &NodeSnapshot, compacted: i64, own: MemberId) -> Vec<Small> {
    let others = etcd::BUCKETS.into_iter().filter(|name| *name != etcd::KEY);
    others
        .map(|name| {
            let mut pairs: Vec<(Vec<u8>, Vec<u8>)> = match name {
                etcd::ALARM => {
                    let key = |(member, kind): &(u64, u8)| etcd::alarm(*member, *kind);
                    kept.alarms.iter().map(|a| (key(a), Vec::new())).collect()
                }
                etcd::LEASE => kept
                    .leases
                    .iter()
                    .map(|(id, ttl)| etcd::lease(*id, *ttl))
                    .collect(),
                etcd::MEMBERS => vec![member(own.0, &kept.member)],
                etcd::META => meta(kept, compacted, own),
                etcd::AUTH => auth(&kept.accounts),
                etcd::AUTH_USERS => accounts::users(&kept.accounts),
                etcd::AUTH_ROLES => accounts::roles(&kept.accounts),
                _ => Vec::new(),
            };
            pairs.sort_unstable();
            (name, pairs)
        })
        .collect()
}

fn auth(accounts: &Accounts) -> Vec<(Vec<u8>, Vec<u8>)> {
    let enabled = vec![u8::from(accounts.is_enabled)];
    let revision = accounts.revision.to_be_bytes().to_vec();
    vec![
        (etcd::AUTH_ENABLED.to_vec(), enabled),
        (etcd::AUTH_REVISION.to_vec(), revision),
    ]
}

fn meta(kept: &NodeSnapshot, compacted: i64, own: MemberId) -> Vec<(Vec<u8>, Vec<u8>)> {
    let state = serde_json::json!({ "voters": [own.0], "auto_leave": false });
    let mut pairs = vec![
        (etcd::CONF_STATE, state.to_string().into_bytes()),
        (
            etcd::CONSISTENT_INDEX,
            kept.group.applied.to_be_bytes().to_vec(),
        ),
        (etcd::STORAGE_VERSION, version::of_level(LEVEL).into_bytes()),
        (etcd::TERM, kept.group.term.to_be_bytes().to_vec()),
    ];
    if compacted > 0 {
        let (key, len) = etcd::revision_key(engine::ids::Revision::new(compacted, 0), false);
        pairs.push((etcd::FINISHED, key[..len].to_vec()));
        pairs.push((etcd::SCHEDULED, key[..len].to_vec()));
    }
    pairs
        .into_iter()
        .map(|(key, value)| (key.to_vec(), value))
        .collect()
}

fn member(id: u64, member: &Peer) -> (Vec<u8>, Vec<u8>) {
    let json = serde_json::json!({
        "id": id,
        "peerURLs": member.peer_urls,
        "name": member.name,
        "clientURLs": member.client_urls,
    });
    let key = format!("{id:016x}");
    (key.into_bytes(), json.to_string().into_bytes())
}
