//! Streams a snapshot of the running node in etcd's file format, in bounded memory.
//!
//! The file starts with its own size, so the store is scanned twice at the same revision: once for
//! the lengths, which come from the index without reading values, and once for the records. A
//! temporary file would need only one scan, but would double the disk usage and compete with WAL
//! writes.

use std::rc::Rc;

use engine::auth::Accounts;
use engine::env::turn;
use engine::error::Error;
use engine::group::types::Peer;
use engine::level::LEVEL;
use engine::node::frontend::dump::{Dump, NodeSnapshot};
use engine::node::options::About;
use ring::digest::{Context, SHA256};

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
    mut send: impl AsyncFnMut(Vec<u8>, u64) -> Result<(), F>,
) -> Result<(), F> {
    let mut dump = Dump::open(core).await?;
    let small = buckets(dump.kept(), dump.compacted(), core.about());
    let keys = count(&mut dump).await?;
    let size = |name: &[u8]| match small.iter().find(|(small, _)| *small == name) {
        Some((_, pairs)) => tree_pages(pairs),
        None => keys,
    };
    let trees = etcd::BUCKETS.map(|name| (name, size(name)));
    let mut writer = Writer::new(&trees);
    let mut out = Out {
        left: writer.file_bytes(),
        hash: Context::new(&SHA256),
    };
    dump.rewind(true).await?;
    writer.begin(etcd::KEY, etcd::REVISION_MAX);
    while let Some((head, bytes)) = dump.next().await? {
        let (key, len) = etcd::revision_key(head.revision, head.is_delete);
        writer.add(&key[..len], bytes);
        out.drain(&mut writer, BLOB_BYTES, &mut send).await?;
    }
    // The rest is in memory, so the shards can resume sweeping.
    drop(dump);
    writer.end();
    for (name, pairs) in &small {
        writer.begin(name, key_max(pairs));
        for (key, value) in pairs {
            writer.add(key, value);
            out.drain(&mut writer, BLOB_BYTES, &mut send).await?;
        }
        writer.end();
    }
    let written = writer.finish();
    written.map_err(|what| F::from(Error::Internal(what.to_owned())))?;
    out.drain(&mut writer, 0, &mut send).await?;
    send(out.hash.finish().as_ref().to_vec(), 0).await
}

struct Out {
    left: u64,
    hash: Context,
}

impl Out {
    async fn drain<F>(
        &mut self,
        writer: &mut Writer,
        least: usize,
        send: &mut impl AsyncFnMut(Vec<u8>, u64) -> Result<(), F>,
    ) -> Result<(), F> {
        while let Some(blob) = writer.take(least, BLOB_BYTES) {
            self.hash.update(&blob);
            self.left = self.left.saturating_sub(blob.len() as u64);
            send(blob, self.left).await?;
            turn::pace().await;
        }
        Ok(())
    }
}

async fn count(dump: &mut Dump) -> Result<u64, Error> {
    dump.rewind(false).await?;
    let mut size = TreeSize::new(etcd::REVISION_MAX);
    while let Some((head, _)) = dump.next().await? {
        size.add(etcd::revision_len(head.is_delete), head.len as usize);
    }
    Ok(size.pages())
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

fn buckets(kept: &NodeSnapshot, compacted: i64, about: &About) -> Vec<Small> {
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
                etcd::MEMBERS => vec![member(about.member.0, &kept.member)],
                etcd::META => meta(kept, compacted, about),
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

fn meta(kept: &NodeSnapshot, compacted: i64, about: &About) -> Vec<(Vec<u8>, Vec<u8>)> {
    let state = serde_json::json!({ "voters": [about.member.0], "auto_leave": false });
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
