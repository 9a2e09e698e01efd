//! One simulated machine: the executor, the disk, the model and the node's lives. In each life the
//! node boots, is audited and serves clients until they finish or it crashes. `run` chains the
//! lives.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;

use engine::env::MemoryDisk;
use engine::format::superblock;
use testkit::random::Random;

use crate::sim::audit;
use crate::sim::client::{self, Recorder};
use crate::sim::executor::Executor;
use crate::sim::faults::{self, Phase, SyncClass};
use crate::sim::node::{self, Shape, SimCore};
use crate::sim::stream::Stream;
use crate::sim::tasks::{JoinHandle, spawn};
use crate::sim::workload::Workload;

/// Virtual time that one stage of a life may take.
const STAGE_NS: u64 = 3_600_000_000_000;

/// Why a life ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// The armed crash was reached.
    Crashed,
    /// The process was killed, without power loss.
    Killed,
    /// A model check failed, or the node stopped with an error.
    Failed(String),
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Crashed => f.write_str("the node crashed"),
            Self::Killed => f.write_str("the node was killed"),
            Self::Failed(what) => f.write_str(what),
        }
    }
}

pub struct World {
    pub executor: Executor,
    pub disk: MemoryDisk,
    /// The model that clients report to.
    pub book: Recorder,
    phase: Rc<Phase>,
    seed: u64,
    life: u64,
    requests: u64,
    fate: RefCell<Random>,
    /// The executor's step at which the process is killed.
    kill_at: Cell<u64>,
    /// The disk operation at which the process is killed.
    kill_at_operation: Cell<u64>,
}

#[derive(Clone, Copy, Debug)]
pub struct Service {
    /// Number of clients.
    pub clients: u64,
    /// Requests per client.
    pub requests: u64,
    /// Largest length of an ordinary value, bytes.
    pub value_bytes: u64,
}

impl World {
    pub fn new(seed: u64) -> Self {
        let executor = Executor::new(seed);
        let mut disk = Stream::Disk.of(seed);
        Self {
            executor,
            disk: MemoryDisk::new(disk.bits()),
            book: Recorder::new(),
            phase: Rc::default(),
            seed,
            life: 0,
            requests: 0,
            fate: RefCell::new(Stream::Fate.of(seed)),
            kill_at: Cell::new(u64::MAX),
            kill_at_operation: Cell::new(u64::MAX),
        }
    }

    /// Disables one class of syncs from now on.
    pub fn break_sync(&self, class: SyncClass, durable_writes: bool) {
        let filter = faults::breaking(class, durable_writes, self.phase.clone());
        self.disk.ignore_sync(filter);
    }

    /// Draws from the stream of crashes and restarts.
    pub fn fate<T>(&self, draw: impl FnOnce(&mut Random) -> T) -> T {
        draw(&mut self.fate.borrow_mut())
    }

    /// Boots a node and audits it.
    pub fn boot(&mut self, shape: Shape) -> Result<Rc<Vec<SimCore>>, End> {
        let cores = self.boot_unaudited(shape)?;
        let observer = cores[cores.len() - 1].clone();
        drop(spawn(client::observe(observer, self.book.clone())));
        self.audit(&cores)?;
        Ok(cores)
    }

    /// Boots a node without an observer or an audit, for data that the model does not track.
    pub fn boot_unaudited(&mut self, shape: Shape) -> Result<Rc<Vec<SimCore>>, End> {
        self.life += 1;
        let files = self.disk.contents();
        let has_superblock = files.iter().any(|(path, _)| path == superblock::NAME);
        self.phase.begin_life(has_superblock);
        self.executor.set_life(self.life);
        let booting = spawn(node::boot(self.disk.clone(), shape));
        let booted = self.drive("booting", &[], booting)?;
        let cores =
            booted.map_err(|error| End::Failed(format!("the node did not boot: {error}")))?;
        Ok(Rc::new(cores))
    }

    /// Compares the node with the model.
    pub fn audit(&self, cores: &Rc<Vec<SimCore>>) -> Result<(), End> {
        let random = Stream::Audit(self.life).of(self.seed);
        let auditing = spawn(audit::audit(cores.clone(), self.book.clone(), random));
        self.drive("the audit", cores, auditing)?
            .map_err(End::Failed)
    }

    /// Serves clients until all have their answers.
    pub fn serve(&mut self, cores: &Rc<Vec<SimCore>>, service: Service) -> Result<(), End> {
        let leases = self.book.with(|model| model.leases());
        let mut tasks = Vec::new();
        for client in 0..service.clients {
            let random = Stream::Workload(self.life, client).of(self.seed);
            let (first, leases) = (self.requests, leases.clone());
            let work = Workload::new(random, client, first, leases, service.value_bytes);
            let at = client as usize % cores.len();
            let asking =
                client::run_client(cores.clone(), at, work, self.book.clone(), service.requests);
            tasks.push(spawn(asking));
            let random = Stream::Workload(self.life, client + 1000).of(self.seed);
            let core = cores[(at + 1) % cores.len()].clone();
            tasks.push(spawn(client::watch_some(core, random, self.book.clone())));
        }
        self.requests += service.requests;
        let all = spawn(async move {
            for task in tasks {
                // A crash drops this task along with the awaited one.
                let _ = task.await;
            }
        });
        self.drive("serving", cores, all)
    }

    /// Simulates a power loss, dropping all tasks of this life.
    pub fn crash(&self) {
        self.executor.kill(self.life);
        self.disk.crash();
    }

    /// Schedules a process kill, without power loss, after `steps` executor steps.
    pub fn kill_after(&self, steps: u64) {
        self.kill_at.set(self.executor.steps() + steps);
    }

    /// Schedules a process kill for when this disk operation is submitted.
    pub fn kill_at_operation(&self, operation: u64) {
        self.kill_at_operation.set(operation);
    }

    /// Disarms pending crashes and kills, so that they do not hit a later boot.
    pub fn spare(&self) {
        self.kill_at.set(u64::MAX);
        self.kill_at_operation.set(u64::MAX);
        self.disk.crash_at(u64::MAX);
    }

    /// Kills the process. Submitted disk operations still complete, as in a kernel.
    pub fn kill(&self) {
        self.kill_at.set(u64::MAX);
        self.kill_at_operation.set(u64::MAX);
        self.executor.kill(self.life);
        while self.disk.step() {}
    }

    fn drive<T>(&self, what: &str, cores: &[SimCore], task: JoinHandle<T>) -> Result<T, End> {
        let began = self.executor.now_ns();
        loop {
            if self.disk.is_frozen() {
                self.step_after_freeze();
                return Err(self.book.failure().map_or(End::Crashed, End::Failed));
            }
            if self.executor.steps() >= self.kill_at.get()
                || self.disk.operations() >= self.kill_at_operation.get()
            {
                return Err(self.book.failure().map_or(End::Killed, End::Failed));
            }
            if let Some(output) = task.take() {
                let failed = self.book.failure().or_else(|| stopped(cores));
                return failed.map_or(Ok(output), |error| Err(End::Failed(error)));
            }
            if let Some(failure) = self.book.failure().or_else(|| stopped(cores)) {
                return Err(End::Failed(failure));
            }
            if !self.executor.step(&|| self.disk.step()) {
                return Err(End::Failed(format!("{what}: nothing will happen any more")));
            }
            if self.executor.now_ns() - began > STAGE_NS {
                return Err(End::Failed(format!("{what}: no end in an hour")));
            }
        }
    }

    /// Runs a random number of steps after the disk freezes, so that ready responses may or may not
    /// reach clients.
    fn step_after_freeze(&self) {
        let steps = self.fate(|fate| if fate.one_in(2) { 0 } else { fate.below(300) });
        for _ in 0..steps {
            self.executor.step(&|| self.disk.step());
        }
    }
}

/// The error of a stopped core, if any.
fn stopped(cores: &[SimCore]) -> Option<String> {
    let stopped = cores.iter().find_map(|core| core.context().stopped());
    stopped.map(|error| format!("the node stopped: {error}"))
}
