//! What the member's files take on disk, and what their volumes have left. A thread measures both,
//! so that a disk that hangs stops neither a core nor a scrape.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use engine::node::options::WAL_DIR;
use engine::node::resources::space::reserve;
use futures::channel::oneshot;

use super::page::Page;
use crate::store_dir;

/// Callers that may wait for a measurement. Further ones make do with the last.
const WAITING_MAX: usize = 64;

/// No file of a part lies deeper than this below the part's directory.
const DEPTH_MAX: u8 = 2;

#[derive(Clone, Debug)]
pub struct Volume {
    pub name: &'static str,
    pub size_bytes: u64,
    pub free_bytes: u64,
}

#[derive(Clone, Debug, Default)]
pub struct DiskUse {
    /// Allocated bytes by kind of file.
    pub parts: Vec<(&'static str, u64)>,
    pub volumes: Vec<Volume>,
}

#[derive(Debug, Default)]
pub struct DiskMeter {
    requests: OnceLock<flume::Sender<oneshot::Sender<()>>>,
    last: Arc<Mutex<DiskUse>>,
}

impl DiskMeter {
    /// Starts the thread. Without it there are no figures.
    pub fn start(&self, data_dir: PathBuf, wal_dir: Option<PathBuf>) {
        let (requests, asked) = flume::bounded(WAITING_MAX);
        let last = self.last.clone();
        let started = runtime::background::start(move || {
            for first in &asked {
                let _waiting = (first, asked.drain());
                let found = measure(&data_dir, wal_dir.as_deref());
                *last.lock().unwrap_or_else(PoisonError::into_inner) = found;
            }
        });
        match started {
            Ok(()) => drop(self.requests.set(requests)),
            Err(error) => tracing::warn!(%error, "cannot start the thread that measures disk use"),
        }
    }

    /// Waits for a new measurement.
    pub async fn refresh(&self) {
        if let Some(requests) = self.requests.get() {
            let (request, dropped) = oneshot::channel();
            drop(requests.try_send(request));
            let _ = dropped.await;
        }
    }

    pub fn last(&self) -> DiskUse {
        self.last
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub(super) fn render(&self, page: &mut Page) {
        let DiskUse { parts, volumes } = self.last();
        let name = "stoa_disk_used_bytes";
        let help = "Bytes that the member's files take on disk, by part: pages (values), \
                    checkpoint, wal (the preallocated write-ahead log), reserve (space held back \
                    for a full disk) and imported (etcd's files, kept after an import).";
        page.head(name, help, "gauge");
        for (part, bytes) in parts {
            page.sample(name, &[("part", part)], bytes);
        }
        let name = "stoa_volume_size_bytes";
        let help = "Size in bytes of the file system under a dir: data, or wal with --wal-dir. \
                    Blocks reserved for root are left out.";
        page.head(name, help, "gauge");
        for volume in &volumes {
            page.sample(name, &[("dir", volume.name)], volume.size_bytes);
        }
        let name = "stoa_volume_free_bytes";
        let help = "Free bytes on the file system under a dir: data, or wal with --wal-dir. Blocks \
                    reserved for root are left out.";
        page.head(name, help, "gauge");
        for volume in &volumes {
            page.sample(name, &[("dir", volume.name)], volume.free_bytes);
        }
    }
}

fn measure(data_dir: &Path, wal_dir: Option<&Path>) -> DiskUse {
    let store = store_dir::of(data_dir);
    let parts = [
        ("pages", store.join("pages")),
        ("checkpoint", store.join("checkpoint")),
        ("wal", wal_dir.unwrap_or(&store).join(WAL_DIR)),
        ("reserve", store.join(reserve::NAME)),
        ("imported", data_dir.join("member.etcd")),
    ];
    let volumes = [
        volume("data", &store),
        wal_dir.and_then(|dir| volume("wal", dir)),
    ];
    DiskUse {
        parts: parts
            .map(|(part, path)| (part, allocated(&path, DEPTH_MAX)))
            .into(),
        volumes: volumes.into_iter().flatten().collect(),
    }
}

/// Files come and go meanwhile, so one that cannot be read counts as 0.
fn allocated(path: &Path, depth: u8) -> u64 {
    match path.metadata() {
        Ok(about) if about.is_dir() && depth > 0 => {
            let entries = path.read_dir().into_iter().flatten().flatten();
            entries.map(|it| allocated(&it.path(), depth - 1)).sum()
        }
        Ok(about) => about.blocks() * 512,
        Err(_) => 0,
    }
}

/// `None` if the file system reports no size.
fn volume(name: &'static str, dir: &Path) -> Option<Volume> {
    let stat = rustix::fs::statvfs(dir).ok().filter(|it| it.f_blocks > 0)?;
    // As in df's percentage, blocks that are reserved for root are neither used nor free.
    let blocks = stat.f_blocks.saturating_sub(stat.f_bfree) + stat.f_bavail;
    Some(Volume {
        name,
        size_bytes: blocks.saturating_mul(stat.f_frsize),
        free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
    })
}
