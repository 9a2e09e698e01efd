//! Saves a snapshot from the data directory of a stopped member, without changing it.
//!
//! Only a node knows which of its log's entries took effect, so one runs here, without peers or
//! clients, as under `--force-new-cluster`. Its directory is a temporary one of symbolic links to
//! the member's files, and a file is copied before it is written.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;
use std::{fs, io};

use engine::env::task::{sleep, spawn};
use engine::env::{Clock, Disk, NoPeers};
use engine::error::Error;
use engine::format::identity::Identity;
use engine::format::superblock;
use engine::group::Timing;
use engine::group::types::Peer;
use engine::node::cores::shared::Shared;
use engine::node::options::{Limits, WAL_DIR};
use engine::node::resources::space::reserve;
use engine::node::startup::prepare::prepare;
use engine::node::startup::{self, BootError, CoreEnv, NodeOptions};
use futures::future::{Either, select};
use runtime::clock::ThreadEntropy;
use runtime::disk::{DirectDisk, used_bytes};
use runtime::mailbox::Mailboxes;
use server::config::version;
use server::fatal::boot::boot_exit;
use server::fatal::{Exit, lock};
use server::node::memory;
use server::sizing::memory::FileLimit;
use server::snapshot::export;
use server::store_dir::State;
use server::store_dir::relocate::PARTS;
use server::{Core, store_dir};

use super::output::Output;
use crate::remote;

/// The save fails once the log has not advanced for so many seconds, for lack of memory.
const EXHAUSTED_S_MAX: u32 = 30;

/// Saves the member's data as `path` and returns the file's size.
pub fn save(dir: &Path, wal: Option<&Path>, path: &Path) -> Result<u64, Exit> {
    check_has_store(dir)?;
    let _lock = lock::share(dir)?;
    let output = Output::beside(path, dir, wal)?;
    let scratch = &output.scratch;
    let failed = |error| Exit::of_io(&path.display().to_string(), &error);
    link_store(dir, wal, scratch.path())
        .map_err(|error| Exit::of_io(&dir.display().to_string(), &error))?;
    if !scratch.path().join(WAL_DIR).exists() {
        let what = "holds no write-ahead log; give the member's --wal-dir, or use `stoa salvage`";
        return Err(Exit::BadConfig(format!(
            "{} {what}",
            wal.unwrap_or(dir).display()
        )));
    }
    // The node copies files and replays its log into pages, before it knows the snapshot's size.
    let store_bytes = used_bytes(&store_dir::of(dir)) + wal.map_or(0, used_bytes);
    FileLimit::at(scratch.path())
        .check(store_bytes)
        .map_err(failed)?;
    remote::block_on(async {
        let disk = DirectDisk::open(scratch.path()).await.map_err(failed)?;
        let core = start(disk.with_copy_on_write().shared(), wal).await;
        let core = core.map_err(|error| boot_exit(&error))?;
        let written = write(&core, &output).await;
        core.stop().await;
        written.map_err(|failure| match failure {
            Failure::Engine(error) => Exit::of_engine(dir, error),
            Failure::Output(error) => failed(error),
            Failure::Joining | Failure::NoMemory => {
                Exit::BadConfig(format!("{}: {failure}", dir.display()))
            }
        })
    })?;
    output.keep()
}

fn check_has_store(dir: &Path) -> Result<(), Exit> {
    let what = match State::of(dir, None) {
        Ok(State::Store | State::Both | State::Imported) => return Ok(()),
        Ok(State::Etcd) => {
            "holds etcd's data; start etcd or Stoa on it and save from there".to_owned()
        }
        Ok(State::Damaged) => "has lost its superblock; see `stoa salvage --help`".to_owned(),
        Ok(_) => "is not the data directory of a member".to_owned(),
        Err(error) => format!("cannot be read: {error}"),
    };
    Err(Exit::BadConfig(format!("{} {what}", dir.display())))
}

fn link_store(dir: &Path, wal: Option<&Path>, scratch: &Path) -> io::Result<()> {
    let store = store_dir::of(dir);
    // The superblock is the last part to move from the top level.
    let is_moved = store.join(superblock::NAME).try_exists()?;
    for part in PARTS.into_iter().filter(|part| *part != reserve::NAME) {
        let from = match wal {
            Some(wal) if part == WAL_DIR => wal.join(part),
            _ if is_moved || store.join(part).exists() => store.join(part),
            _ => dir.join(part),
        };
        if from.try_exists()? {
            link_tree(&from.canonicalize()?, &scratch.join(part))?;
        }
    }
    Ok(())
}

fn link_tree(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return symlink(from, to);
    }
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        link_tree(&from.join(&name), &to.join(&name))?;
    }
    Ok(())
}

/// No lease expires by this clock, however long the start takes.
struct StoppedClock;

impl Clock for StoppedClock {
    fn now_ns(&self) -> u64 {
        0
    }
}

async fn start(disk: Disk, wal: Option<&Path>) -> Result<Rc<Core>, BootError> {
    let options = options(wal);
    let image = startup::read_node(&disk, &options).await?;
    let (outbox, mut inbox) = Mailboxes::new(1).remove(0).open();
    let outside = CoreEnv {
        disk,
        shared: Shared::new(1, 0, memory::ledger(1, Some(0))),
        mail: Rc::new(outbox),
        peers: Rc::new(NoPeers),
        clock: Rc::new(StoppedClock),
        entropy: Rc::new(ThreadEntropy),
    };
    let core: Rc<Core> = prepare(image.split(&options).remove(0), outside, &options).await?;
    core.run();
    let receiver = core.clone();
    spawn(async move {
        let mut messages = Vec::new();
        loop {
            inbox.receive(&mut messages).await;
            messages.drain(..).for_each(|it| receiver.receive(it));
        }
    });
    Ok(core)
}

fn options(wal: Option<&Path>) -> NodeOptions {
    NodeOptions {
        identity: Identity::new(0, 0),
        wal_dir: wal.map(store_dir::wal_name),
        peer: Peer {
            name: "default".to_owned(),
            level: version::RELEASE.level,
            ..Peer::default()
        },
        others: BTreeMap::new(),
        learners: BTreeSet::new(),
        joins_existing: false,
        is_reduced: true,
        reduced_term: 0,
        shards: None,
        new_shards: 1,
        cores: 1,
        lanes: 1,
        created_by: version::OWN.to_owned(),
        limits: Limits {
            checkpoint_bytes: u64::MAX,
            reserve_bytes: 0,
            reserve_checkpoint_bytes: 0,
            ..Limits::default()
        },
        timing: Timing {
            heartbeat_ms: 100,
            election_ms: 1000,
        },
        ttl_min_s: 1,
        lane: engine::wal::LaneOptions {
            segment_bytes: engine::limits::WAL_SEGMENT_BYTES_MIN,
            spare_segments: 1,
            ..Default::default()
        },
        watch: Default::default(),
        // A snapshot reads each value once.
        page_cache_bytes: 0,
        batch_delay: Duration::ZERO,
    }
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Engine(#[from] Error),
    #[error(transparent)]
    Output(#[from] io::Error),
    #[error("this member has not caught up since it joined its cluster; use another one")]
    Joining,
    #[error("its keys do not fit this memory; give the command more, or use another member")]
    NoMemory,
}

/// Returns if the log cannot be applied, where a running member would wait for more memory.
async fn exhausted(core: &Core) {
    let (context, mut seconds) = (core.context(), 0);
    while seconds < EXHAUSTED_S_MAX {
        let before = context.order.settled();
        sleep(Duration::from_secs(1)).await;
        let is_stuck = context.index_memory.is_full() && context.order.settled() == before;
        seconds = if is_stuck { seconds + 1 } else { 0 };
    }
}

async fn write(core: &Rc<Core>, output: &Output) -> Result<(), Failure> {
    if !core.context().status.is_recovered() {
        return Err(Failure::Joining);
    }
    match select(pin!(core.cluster.catch_up()), pin!(exhausted(core))).await {
        Either::Left((caught_up, _)) => caught_up?,
        Either::Right(((), _)) => return Err(Failure::NoMemory),
    }
    let mut append = output.appender();
    export::run(core, async |blob, left| Ok(append(&blob, left)?)).await
}
