//! Measures what a workload costs a member: store growth, memory, and the speed of a copy.

use std::time::{Duration, Instant};

use bytes::BytesMut;
use futures::future::join_all;
use proto::etcdserverpb as pb;

use crate::client::{Channel, Options, Status, frame, metrics, within};
use crate::shape;

/// Below this, whole pages would decide the store's growth.
pub const WRITTEN_BYTES_MIN: u64 = 64 << 10;
/// A snapshot is abandoned after this time, so that a large store is not read whole.
const COPY_TIME: Duration = Duration::from_secs(3);
/// A smaller snapshot shows the latency of the call, not a speed.
const COPY_BYTES_MIN: usize = 1 << 20;
/// etcd's size follows its writes by up to 100 ms.
pub const SIZE_LAG: Duration = Duration::from_millis(150);

/// The store, and what the run had written to it, at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    pub written_bytes: u64,
    pub revision: i64,
    pub store_bytes: i64,
}

impl Sample {
    pub async fn take(options: &Options, written_bytes: u64) -> Option<Sample> {
        let status = shape::status(options, 0).await.ok()?;
        Some(Sample {
            written_bytes,
            revision: status.header?.revision,
            store_bytes: status.db_size_in_use,
        })
    }
}

/// The growth of the store over the stretches in which only the run changed it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Growth {
    written_bytes: u64,
    stored_bytes: u64,
}

impl Growth {
    /// Adds a stretch with `own` puts, unless the store shrank or others wrote much.
    pub fn add(&mut self, before: Sample, after: Sample, own: u64) {
        let all = after.revision.abs_diff(before.revision);
        if own > 0 && all <= own + own / 10 && after.store_bytes > before.store_bytes {
            self.written_bytes += after.written_bytes - before.written_bytes;
            self.stored_bytes += after.store_bytes.abs_diff(before.store_bytes);
        }
    }

    /// Bytes stored for each byte of keys and values.
    pub fn factor(self) -> Option<f64> {
        let is_enough = self.written_bytes >= WRITTEN_BYTES_MIN;
        is_enough.then(|| self.stored_bytes as f64 / self.written_bytes as f64)
    }
}

/// A member's resident memory, and the size of the store at that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Memory {
    /// Without Stoa's page cache, which fills with history that no plan needs room for.
    pub resident_bytes: u64,
    pub store_bytes: u64,
}

impl Memory {
    /// That of the largest member among the endpoints.
    pub async fn read(options: &Options, sample: Sample) -> Option<Memory> {
        let read = |n| async move {
            let page = metrics::page(options, n).await?;
            let resident = metrics::value(&page, "process_resident_memory_bytes")?;
            Some(resident - metrics::cache_bytes(&page).unwrap_or(0.0))
        };
        let all = join_all((0..options.endpoints.len()).map(read)).await;
        Some(Memory {
            resident_bytes: all.into_iter().flatten().reduce(f64::max)? as u64,
            store_bytes: sample.store_bytes.unsigned_abs(),
        })
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Footprint {
    pub growth: Growth,
    pub keys: u64,
    /// When it was filled.
    pub store_bytes: Option<u64>,
    /// The highest after any trial.
    pub memory: Option<Memory>,
}

/// The bytes a second at which the first endpoint sends a snapshot, which is discarded.
pub async fn copy_speed(options: &Options) -> Result<f64, String> {
    let copy = async {
        let channel = Channel::connect(options, 0).await?;
        let request = frame(&mut BytesMut::new(), &pb::SnapshotRequest {});
        let (began, mut bytes) = (Instant::now(), 0);
        let path = "/etcdserverpb.Maintenance/Snapshot";
        let mut stream = channel.stream::<pb::SnapshotResponse>(path, request, true)?;
        while (began.elapsed() < COPY_TIME || bytes < COPY_BYTES_MIN)
            && let Some(part) = stream.next().await?
        {
            bytes += part.blob.len();
        }
        Ok::<_, Status>((bytes, began.elapsed()))
    };
    match within(COPY_TIME * 10, copy).await {
        Ok((bytes, took)) if bytes >= COPY_BYTES_MIN => Ok(bytes as f64 / took.as_secs_f64()),
        Ok(_) => Err("the store was too small to time a snapshot; give more --keys".to_owned()),
        Err(status) => Err(format!("the server gave no snapshot to time ({status})")),
    }
}
