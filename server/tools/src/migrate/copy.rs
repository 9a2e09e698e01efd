//! Copies etcd's revisions to the standby. They pass through a backlog, so that the watch never
//! waits for Stoa.

use std::convert::Infallible;
use std::path::Path;
use std::pin::pin;

use futures::future::{Either, select};

use super::backlog::Backlog;
use super::error::{Error, Result};
use super::pair::Pair;
use crate::remote::{Changes, is_transient};

/// The standby's space is checked each time that so much is copied.
const CHECK_EVERY_BYTES: u64 = 256 << 10;

/// The standby counts as full with less than this left of its quota.
const HEADROOM_BYTES: u64 = 8 << 20;

/// Runs `work` while every revision after the standby's is copied.
pub async fn copying<T>(pair: &Pair, work: impl Future<Output = Result<T>>) -> Result<T> {
    let dir = std::env::temp_dir();
    let copy = copy_after(pair, pair.stoa.revision(), &dir, async { Ok(()) });
    during(copy, work).await
}

/// Runs `work` while `beside` runs, and fails if either does.
pub async fn during<T>(
    beside: impl Future<Output = Result<Infallible>>,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    match select(pin!(work), pin!(beside)).await {
        Either::Left((done, _)) => done,
        Either::Right((Err(error), _)) => Err(error),
    }
}

/// Keeps the revisions after `last` in `dir`, and copies them once `standby_runs` has finished.
pub async fn copy_after(
    pair: &Pair,
    mut last: i64,
    dir: &Path,
    standby_runs: impl Future<Output = Result<()>>,
) -> Result<Infallible> {
    let failed = |error| Error::TemporaryFile {
        dir: dir.into(),
        error,
    };
    let backlog = &Backlog::new(dir).map_err(failed)?;
    let mut standby_runs = Some(standby_runs);
    loop {
        let (wake, woken) = flume::bounded(1);
        let mut keep = pin!(async move {
            let changes = Changes::after(pair.etcd.remote.clone(), last);
            loop {
                match changes.next().await {
                    Ok(revisions) => {
                        let newest = revisions.last().map(|it| it.number);
                        backlog.push(revisions).map_err(failed)?;
                        pair.kept.set(newest);
                        let _ = wake.try_send(());
                    }
                    Err(status) if is_transient(&status) => {}
                    Err(status) => return Err::<Infallible, _>(pair.etcd.error(status)),
                }
            }
        });
        if let Some(standby_runs) = standby_runs.take() {
            during(keep.as_mut(), standby_runs).await?;
        }
        // This ends once `keep` has, and all that it kept is copied.
        let replay = async {
            let mut room = Room::default();
            while woken.recv_async().await.is_ok() {
                while let (revisions, bytes @ 1..) = backlog.pop().map_err(failed)? {
                    room.make(pair, bytes).await?;
                    pair.retry(async || pair.stoa.copy(&revisions).await)
                        .await?;
                }
            }
            Ok::<_, Error>(())
        };
        let (Err(error), ()) = futures::future::try_join(async { Ok(keep.await) }, replay).await?;
        // The disk may have room again, or another command has copied what was compacted.
        pair.look().await?;
        if pair.stoa.revision() <= last {
            return Err(error);
        }
        last = pair.stoa.revision();
    }
}

/// Compacts the standby while it catches up, since the backlog may be larger than its quota and its
/// memory. A compaction hashes all data, so it waits until that has doubled or space is short.
#[derive(Default)]
struct Room {
    unchecked_bytes: u64,
    uncompacted_bytes: u64,
}

impl Room {
    async fn make(&mut self, pair: &Pair, bytes: u64) -> Result<()> {
        self.unchecked_bytes += bytes;
        if self.unchecked_bytes < CHECK_EVERY_BYTES {
            return Ok(());
        }
        self.uncompacted_bytes += std::mem::take(&mut self.unchecked_bytes);
        let status = pair.retry(async || pair.stoa.status().await).await?;
        // No quota is reported as -1.
        let (used, quota) = (status.db_size_in_use as u64, status.db_size_quota as u64);
        let has_doubled = self.uncompacted_bytes > HEADROOM_BYTES.max(used / 2);
        if !has_doubled && used + 2 * bytes + HEADROOM_BYTES < quota {
            return Ok(());
        }
        self.uncompacted_bytes = 0;
        let own = pair.stoa.revision();
        if pair.etcd.known_compacted() < own {
            // The backlog is copied even if etcd is gone.
            let _ = pair.etcd.compacted().await;
        }
        let revision = own.min(pair.etcd.known_compacted());
        pair.retry(async || pair.stoa.compact(revision).await).await
    }
}
