//! Paced scans of a whole shard: the scrubber's pass over its pages, and the digest that members
//! compare. Neither changes the page cache or holds up a compaction.

use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;

use crate::env::task::sleep;
use crate::env::turn::pace;
use crate::error::Error;
use crate::limits::{BLOCK_BYTES, PAGE_BYTES, PAGE_RUN_BYTES, STEP_KEYS};
use crate::mvcc::by_page::ByPage;
use crate::mvcc::pages::{PageError, Scan};
use crate::mvcc::version::first_slots;
use crate::mvcc::{PageId, Value, Version, hash};
use crate::node::cores::context::counts;
use crate::node::cores::message::{Digest, DigestShard};
use crate::node::shard::data::ShardData;

/// Bytes per second of a paced digest.
pub(crate) const DIGEST_RATE: NonZeroU64 = NonZeroU64::new(32 << 20).unwrap();

/// Looking at a version takes about as long as hashing this many bytes.
const VERSION_COST_BYTES: usize = 256;

/// Reads the pages that exist now from disk, at up to `rate` bytes a second. `only` names one page
/// file instead of all.
///
/// # Errors
/// The node stopped.
pub(crate) async fn scrub(
    shard: &ShardData,
    rate: NonZeroU64,
    only: Option<u32>,
) -> Result<(), Error> {
    let pages = shard.pages();

    let files = pages.files().into_iter();
    for image in files.filter(|it| only.is_none_or(|only| only == it.number)) {
        let (file, mut block) = (image.number, 0);
        while block < image.blocks {
            let Some(next) = pages.verify(PageId { file, block }).await else {
                break;
            };
            let bytes = (next - block) as usize * BLOCK_BYTES;
            counts::add(&shard.context.counts.checks.scrubbed_bytes, bytes as u64);
            // The first read has the usual size. A larger page is then read again.
            let again = if bytes > PAGE_RUN_BYTES { bytes } else { 0 };
            rest(shard, PAGE_RUN_BYTES + again, Some(rate)).await?;
            block = next;
        }
    }
    Ok(())
}

/// Sums the checksums of the versions that `ask` covers and no compaction has dropped.
///
/// # Errors
/// A page is damaged, the revision is compacted, or the node stopped.
pub(crate) async fn digest(shard: &ShardData, ask: DigestShard) -> Result<Digest, Error> {
    let (since, at) = (ask.since, ask.revision);
    let rate = ask.is_paced.then_some(DIGEST_RATE);
    let wants = |it: &Version, next: Option<i64>| match it.revision.main <= since {
        true => !it.is_delete() && next.is_none_or(|next| next > since),
        false => it.revision.main <= at,
    };
    let mut versions = ByPage::default();
    while versions.gather(&shard.store.borrow().index, STEP_KEYS, wants) {
        rest(shard, PAGE_BYTES, rate).await?;
        let refusal = Error::NoMemoryFor("a hash");
        shard
            .context
            .relief
            .wait_for_room(PAGE_RUN_BYTES as u64, refusal)
            .await?;
    }
    let (pages, mut scan) = (shard.pages(), Scan::default());
    let (mut keys, mut history, mut bytes, mut scratch) = (0_u64, 0_u64, 0, Vec::new());
    while let Some(taken) = { versions.take(&shard.store.borrow().index, STEP_KEYS / 2) } {
        if shard.context.order.oldest_readable() > at {
            return Err(Error::Compacted);
        }
        for (place, (key, version)) in taken.iter().enumerate() {
            if version
                .slot()
                .is_some_and(|slot| scan.peek(&slot).is_none())
            {
                let ahead = first_slots(
                    taken[place..].iter().filter_map(|it| it.1.slot()),
                    PAGE_RUN_BYTES,
                );
                // A damaged page counts only if the index still names it.
                let _ = scan.load(&pages, &Vec::from_iter(ahead)).await;
            }
            let Some(value) = scan_value(shard, &mut scan, key, version).await? else {
                continue;
            };
            let term = hash::summand(&mut scratch, key, version, &value);
            history = history.wrapping_add(term);
            let live = (shard.store.borrow().index.at(key, at)).map(|it| it.revision);
            if live == Some(version.revision) {
                keys = keys.wrapping_add(term);
            }
            bytes += VERSION_COST_BYTES + scratch.len();
            if bytes >= PAGE_RUN_BYTES || scan.read_bytes > PAGE_RUN_BYTES {
                rest(shard, bytes.max(scan.read_bytes), rate).await?;
                (bytes, scan.read_bytes) = (0, 0);
            }
        }
        pace().await;
    }
    // No sweep begins before this is raised.
    match shard.context.order.oldest_readable() {
        oldest if oldest > at => Err(Error::Compacted),
        oldest => Ok(Digest {
            keys,
            history: (oldest <= since).then_some(history),
        }),
    }
}

/// The value of a version, wherever it has moved. `None` if the version is gone.
pub(super) async fn scan_value(
    shard: &ShardData,
    scan: &mut Scan,
    key: &[u8],
    version: &Version,
) -> Result<Option<Bytes>, PageError> {
    let (pages, mut place) = (shard.pages(), version.value.clone());
    loop {
        let error = match &place {
            Value::Deleted => return Ok(Some(Bytes::new())),
            Value::Staged(value) => return Ok(Some(value.clone())),
            Value::Sealed(slot) => match scan.value(&pages, slot).await {
                Ok(value) => return Ok(Some(value)),
                Err(error) => error,
            },
        };
        match shard.store.borrow().index.version_of(key, version.revision) {
            Some(now) if now.value == place => return Err(error),
            Some(now) => place = now.value.clone(),
            None => return Ok(None),
        }
    }
}

/// Waits for as long as `bytes` take at `rate`. Without a rate, somebody waits for the scan.
async fn rest(shard: &ShardData, bytes: usize, rate: Option<NonZeroU64>) -> Result<(), Error> {
    shard.context.pace(rate.is_none()).await;
    if let Some(rate) = rate {
        sleep(Duration::from_nanos(bytes as u64 * 1_000_000_000 / rate)).await;
    }
    shard.context.check_running()
}
