//! Compares the hashes of all keys and their history. etcd's comes from a snapshot, because its
//! members apply no writes while they answer HashKV. The revisions must be copied meanwhile.

use std::time::Duration;

use futures::future::try_join_all;
use proto::etcdserverpb::HashKvResponse;
use runtime::timer::Sleep;

use super::error::{Error, Result, Transient};
use super::pair::Pair;
use crate::remote::Remote;

/// A member finishes a compaction after the leader. So often it is asked again.
const ASKS_MAX: usize = 10;
const ASK_AFTER: Duration = Duration::from_millis(200);

#[derive(Clone, Copy)]
pub enum Members {
    Any,
    All,
}

pub async fn verify(pair: &Pair, members: Members) -> Result<()> {
    pair.retry(async || compare(pair, members).await).await
}

async fn compare(pair: &Pair, members: Members) -> Result<()> {
    pair.catch_up().await?;
    let members = match members {
        Members::Any => [pair.stoa.current_member().await?].into(),
        Members::All => pair.stoa.voters().await?,
    };
    let snapshot = pair.etcd.snapshot(&pair.progress).await?;
    pair.progress.state("comparing hashes");
    let mut compacted = snapshot.read_end()?.compacted.max(0);
    let hashed = snapshot.hash(compacted).await?;
    let (revision, mut etcd) = (hashed.revision, hashed.hash);
    pair.catch_up().await?;
    pair.retry(async || pair.stoa.compact(compacted).await)
        .await?;
    let hashes = members
        .values()
        .map(|it| hash(pair, it, revision, compacted));
    let hashes = try_join_all(hashes).await?;
    for (member, found) in members.into_keys().zip(hashes) {
        if found.header.unwrap_or_default().member_id != member {
            return Err(Transient::Overtaken.into());
        }
        if found.compact_revision.max(0) != compacted {
            compacted = found.compact_revision.max(0);
            etcd = snapshot.hash(compacted).await?.hash;
        }
        let stoa = found.hash;
        if stoa != etcd {
            return Err(Error::HashDiffers {
                revision,
                etcd,
                member,
                stoa,
            });
        }
    }
    let text = format!("verified: both have the hash {etcd} at revision {revision}");
    pair.progress.step(&text);
    Ok(())
}

/// A member's hash at `revision`, after a compaction at `compacted` or later.
async fn hash(
    pair: &Pair,
    member: &Remote,
    revision: i64,
    compacted: i64,
) -> Result<HashKvResponse> {
    // Asked for by number, the revision of a compaction has the hash from before that.
    let asked = if revision == compacted { 0 } else { revision };
    for _ in 0..ASKS_MAX {
        // This brings the member up to date.
        pair.stoa.check(member.header().await)?;
        match pair.stoa.check(member.hash(asked).await)? {
            found if found.hash_revision != revision => break,
            found if found.compact_revision.max(0) >= compacted => return Ok(found),
            _ => Sleep::new(ASK_AFTER).await,
        }
    }
    Err(Transient::Compacted.into())
}
