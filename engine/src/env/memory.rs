//! An in-memory disk for the simulator and the storage tests. It gives exactly the guarantees of
//! [`super::disk`] and is deterministic: the same seed gives the same crash.
//!
//! Operations complete in a seeded random order as the owner calls [`MemoryDisk::step`].
//! [`MemoryDisk::crash`] keeps all durable data and a random subset of the rest.

mod content;
mod handle;
mod tree;

use std::cell::RefCell;
use std::io::{self, ErrorKind};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use bytes::Bytes;
use futures::future::LocalBoxFuture;

use self::content::{Random, mix};
use self::handle::{Backend, Slot};
use self::tree::{FileRef, Tree};
use super::{Disk, OpenMode};
use crate::limits::BLOCK_BYTES;

/// The kinds of operation that make data durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncKind {
    File,
    Dir,
    /// A write on a file opened with `durable_writes`.
    Write,
}

/// The kind of an operation, for fault injection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpKind {
    Open,
    List,
    Remove,
    /// Faults match the source path.
    Rename,
    MakeDir,
    SyncDir,
    Write,
    Read,
    Sync,
    /// A query for a file's length or for free space.
    Stat,
}

/// Selects, by path and kind, the syncs that silently do nothing.
pub type SyncFilter = Rc<dyn Fn(&str, SyncKind) -> bool>;

/// Makes a future that ends when a sync may go ahead.
pub type SyncDelay = Rc<dyn Fn() -> LocalBoxFuture<'static, ()>>;

/// Makes a future that ends when a read or a write of so many bytes at a path may go ahead.
pub type Throttle = Rc<dyn Fn(OpKind, &str, usize) -> LocalBoxFuture<'static, ()>>;

/// An in-memory disk with fault injection. Clones share its state.
#[derive(Clone)]
pub struct MemoryDisk {
    world: Rc<RefCell<World>>,
    handle: Disk,
}

impl std::ops::Deref for MemoryDisk {
    type Target = Disk;

    fn deref(&self) -> &Disk {
        &self.handle
    }
}

/// Wake flag for the future that [`MemoryDisk::run`] polls.
#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

enum Op {
    Open(OpenMode),
    List,
    Remove,
    Rename(String),
    MakeDir,
    SyncDir,
    Free,
    Write {
        file: FileRef,
        offset: u64,
        data: Rc<Vec<u8>>,
        durable: bool,
    },
    Read {
        file: FileRef,
        offset: u64,
        len: usize,
    },
    Sync(FileRef),
    Len(FileRef),
}

/// The result of an operation. Each operation sets at most one field.
#[derive(Default)]
struct Reply {
    file: Option<FileRef>,
    names: Vec<String>,
    size: u64,
    data: Bytes,
}

struct Pending {
    op: Op,
    path: String,
    slot: Rc<Slot>,
    /// Sequence number of the last completion before submission. A sync covers operations up to it.
    seen: u64,
}

#[derive(Default)]
struct World {
    tree: Tree,
    random: Random,
    immediate: bool,
    /// Number of crashes so far. File handles from an earlier generation are invalid.
    generation: u64,
    operations: u64,
    crash_at: Option<u64>,
    frozen: bool,
    completed: u64,
    pending: Vec<Pending>,
    /// Operations submitted after the crash point. They are never executed.
    lost: Vec<Rc<Slot>>,
    trace: u64,
    capacity: Option<u64>,
    transfers: Option<Vec<Transfer>>,
    ignored: Option<SyncFilter>,
    delay: Option<SyncDelay>,
    slow_path: Option<(String, SyncDelay)>,
    throttle: Option<Throttle>,
    faults: Vec<(String, OpKind, ErrorKind)>,
}

/// A read or write of a file.
pub struct Transfer {
    pub kind: OpKind,
    pub path: String,
    pub bytes: std::ops::Range<u64>,
}

impl MemoryDisk {
    pub fn new(seed: u64) -> Self {
        let world = World {
            random: Random(seed),
            ..World::default()
        };
        let world = Rc::new(RefCell::new(world));
        let handle = Rc::new(Backend {
            world: world.clone(),
        });
        Self { world, handle }
    }

    /// A disk with these paths and contents, which must be whole blocks.
    pub fn with_files(files: &[(String, Vec<u8>)]) -> Self {
        let disk = Self::new(0);
        let written = disk.run(async {
            for (path, bytes) in files {
                if let Some((dir, _)) = path.rsplit_once('/') {
                    disk.make_dir(dir).await?;
                }
                let file = disk.open(path, OpenMode::CREATE).await?;
                if !bytes.is_empty() {
                    file.write_pieces(0, vec![Bytes::copy_from_slice(bytes)])
                        .await?;
                }
            }
            io::Result::Ok(())
        });
        assert!(matches!(written, Some(Ok(()))), "{written:?}");
        disk
    }

    /// The handle that the engine takes.
    pub fn shared(&self) -> Disk {
        self.handle.clone()
    }

    /// Sets whether operations complete as soon as they are submitted.
    pub fn set_immediate(&self, immediate: bool) {
        self.world.borrow_mut().immediate = immediate;
    }

    /// Completes one randomly chosen pending operation. Returns `false` if there is none or an
    /// armed crash point has been reached.
    pub fn step(&self) -> bool {
        let woken = self.world.borrow_mut().step();
        woken.is_some_and(|slot| {
            slot.wake();
            true
        })
    }

    /// Runs a future to completion, completing disk operations whenever it is pending. Returns
    /// `None` if it blocks on something other than the disk or an armed crash point is reached.
    pub fn run<F: Future>(&self, future: F) -> Option<F::Output> {
        let mut future = pin!(future);
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(woken.clone());
        let mut context = Context::from_waker(&waker);
        loop {
            if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
                return Some(output);
            }
            if !woken.0.swap(false, Ordering::Relaxed) && !self.step() {
                return None;
            }
        }
    }

    /// Simulates a power failure. Part of the volatile data survives, pending operations fail and
    /// open file handles become invalid. Disarms [`MemoryDisk::crash_at`].
    pub fn crash(&self) {
        let dropped = self.world.borrow_mut().crash();
        for slot in dropped {
            slot.finish(Err(io::Error::other("the disk lost its power")));
            slot.wake();
        }
    }

    /// Number of writes, syncs and directory changes submitted so far.
    pub fn operations(&self) -> u64 {
        self.world.borrow().operations
    }

    /// Arms a crash point: the disk freezes when [`MemoryDisk::operations`] reaches `operation`.
    /// That operation, and all that are pending or submitted later, hang until
    /// [`MemoryDisk::crash`] is called.
    pub fn crash_at(&self, operation: u64) {
        self.world.borrow_mut().crash_at = Some(operation);
    }

    /// Whether an armed crash point has been reached.
    pub fn is_frozen(&self) -> bool {
        self.world.borrow().frozen
    }

    /// Lets files grow by `bytes` more in total before writes fail with `StorageFull`.
    pub fn set_free_bytes(&self, bytes: u64) {
        let mut world = self.world.borrow_mut();
        world.capacity = Some(world.used().saturating_add(bytes));
    }

    /// Lets files take `bytes` in all.
    pub fn set_capacity(&self, bytes: u64) {
        self.world.borrow_mut().capacity = Some(bytes);
    }

    /// The path of every file, and what it takes in whole blocks.
    pub fn sizes(&self) -> Vec<(String, u64)> {
        let mut files = Vec::new();
        self.world.borrow().tree.each(&mut |path, content| {
            files.push((path.to_owned(), in_blocks(content.live())));
        });
        files
    }

    /// Fails the next `kind` operation on a path with the prefix `path`. A failed write may be
    /// partly applied. After a failed sync, the file's volatile data can never be made durable.
    pub fn fail_next(&self, path: &str, kind: OpKind) {
        self.fail_next_as(path, kind, ErrorKind::Other);
    }

    /// Like [`MemoryDisk::fail_next`], but with the given error kind.
    pub fn fail_next_as(&self, path: &str, kind: OpKind, error: ErrorKind) {
        let fault = (path.to_owned(), kind, error);
        self.world.borrow_mut().faults.push(fault);
    }

    /// Cancels all injected faults that have not fired yet.
    pub fn repair(&self) {
        self.world.borrow_mut().faults.clear();
    }

    /// Durably flips one bit of a file. Returns `false` if the file or offset does not exist.
    pub fn flip_bit(&self, path: &str, offset: u64, bit: u8) -> bool {
        let file = self.world.borrow().tree.file(path);
        file.is_ok_and(|file| file.borrow_mut().flip(offset, bit))
    }

    /// Makes all reads that cover `offset` fail, as at a bad sector. Returns `false` if the file
    /// does not exist.
    pub fn make_unreadable(&self, path: &str, offset: usize) -> bool {
        let file = self.world.borrow().tree.file(path);
        file.map(|file| file.borrow_mut().unreadable.push(offset))
            .is_ok()
    }

    /// The reads and writes since the last call. The first call begins to record them.
    pub fn take_transfers(&self) -> Vec<Transfer> {
        self.world
            .borrow_mut()
            .transfers
            .replace(Vec::new())
            .unwrap_or_default()
    }

    /// Lets matching syncs succeed without making anything durable.
    pub fn ignore_sync(&self, filter: SyncFilter) {
        self.world.borrow_mut().ignored = Some(filter);
    }

    /// Makes each later sync and durable write wait for `delay` first.
    pub fn delay_syncs(&self, delay: Option<SyncDelay>) {
        self.world.borrow_mut().delay = delay;
    }

    /// Makes each later operation on a path that begins with `prefix` wait for `delay` first.
    pub fn delay_path(&self, prefix: &str, delay: SyncDelay) {
        self.world.borrow_mut().slow_path = Some((prefix.to_owned(), delay));
    }

    /// Makes each later read, and each write that is not all zeros, wait for `throttle` first.
    pub fn throttle(&self, throttle: Throttle) {
        self.world.borrow_mut().throttle = Some(throttle);
    }

    /// A hash of all operations and their results so far, for checking determinism.
    pub fn trace(&self) -> u64 {
        self.world.borrow().trace
    }

    /// The path and current contents of every file, sorted by path.
    pub fn contents(&self) -> Vec<(String, Vec<u8>)> {
        let mut files = Vec::new();
        self.world.borrow().tree.each(&mut |path, content| {
            files.push((path.to_owned(), content.live().to_vec()));
        });
        files
    }
}

fn in_blocks(content: &[u8]) -> u64 {
    content.len().next_multiple_of(super::ALIGN_BYTES) as u64
}

impl Op {
    fn kind(&self) -> OpKind {
        match self {
            Self::Open(_) => OpKind::Open,
            Self::List => OpKind::List,
            Self::Remove => OpKind::Remove,
            Self::Rename(_) => OpKind::Rename,
            Self::MakeDir => OpKind::MakeDir,
            Self::SyncDir => OpKind::SyncDir,
            Self::Free | Self::Len(_) => OpKind::Stat,
            Self::Write { .. } => OpKind::Write,
            Self::Read { .. } => OpKind::Read,
            Self::Sync(_) => OpKind::Sync,
        }
    }

    fn is_numbered(&self) -> bool {
        match self {
            Self::Open(mode) => mode.create_new,
            Self::List | Self::Free | Self::Read { .. } | Self::Len(_) => false,
            _ => true,
        }
    }
}

impl World {
    fn submit(&mut self, generation: u64, path: &str, op: Op, slot: &Rc<Slot>) {
        if generation != self.generation {
            slot.finish(Err(io::Error::other(format!(
                "{path}: opened before the power went"
            ))));
            return;
        }
        if self.frozen {
            self.lost.push(slot.clone());
            return;
        }
        if op.is_numbered() {
            self.operations += 1;
            self.frozen = self.crash_at == Some(self.operations);
        }
        let pending = Pending {
            op,
            path: path.to_owned(),
            slot: slot.clone(),
            seen: self.completed,
        };
        if self.immediate && !self.frozen {
            self.complete(pending);
        } else {
            self.pending.push(pending);
        }
    }

    fn step(&mut self) -> Option<Rc<Slot>> {
        if self.frozen || self.pending.is_empty() {
            return None;
        }
        let chosen = self.random.below(self.pending.len() as u64) as usize;
        let pending = self.pending.swap_remove(chosen);
        let slot = pending.slot.clone();
        self.complete(pending);
        Some(slot)
    }

    fn complete(&mut self, pending: Pending) {
        self.completed += 1;
        let Pending {
            op,
            path,
            slot,
            seen,
        } = pending;
        let kind = op.kind();
        let fault = self
            .faults
            .iter()
            .position(|(at, of, _)| *of == kind && path.starts_with(at));
        let result = match fault {
            Some(fault) => {
                let (.., error) = self.faults.swap_remove(fault);
                self.fail(&op, error);
                Err(io::Error::new(error, format!("{path}: the disk failed")))
            }
            None => self.perform(op, &path, seen),
        };
        self.note(kind, &path, &result);
        slot.finish(result);
    }

    /// Applies the side effects of a failing operation.
    fn fail(&mut self, op: &Op, error: ErrorKind) {
        match op {
            Op::Write {
                file, offset, data, ..
            } => {
                let random = &mut self.random;
                file.borrow_mut()
                    .write(self.completed, *offset, data, || random.coin());
            }
            Op::Sync(file) if error == ErrorKind::StorageFull => file.borrow_mut().drop_volatile(),
            Op::Sync(file) => file.borrow_mut().fail(),
            _ => {}
        }
    }

    fn perform(&mut self, op: Op, path: &str, seen: u64) -> io::Result<Reply> {
        let seq = self.completed;
        let mut reply = Reply::default();
        match op {
            Op::Open(mode) if mode.create_new => reply.file = Some(self.tree.create(seq, path)?),
            Op::Open(_) => reply.file = Some(self.tree.file(path)?),
            Op::List => reply.names = self.tree.list(path)?,
            Op::Remove => self.tree.remove(seq, path)?,
            Op::Rename(to) => self.tree.rename(seq, path, &to)?,
            Op::MakeDir => self.tree.make_dir(seq, path)?,
            Op::SyncDir if self.ignores(path, SyncKind::Dir) => {}
            Op::SyncDir => self.tree.sync_dir(seen, path)?,
            Op::Free => reply.size = self.free(),
            Op::Len(file) => reply.size = file.borrow().live().len() as u64,
            Op::Read { file, offset, len } => {
                let file = file.borrow();
                let start = file.live().len().min(offset as usize);
                let end = file.live().len().min(start + len);
                if file.unreadable.iter().any(|at| (start..end).contains(at)) {
                    return Err(io::Error::other("bad sector"));
                }
                reply.data = Bytes::copy_from_slice(&file.live()[start..end]);
            }
            Op::Sync(_) if self.ignores(path, SyncKind::File) => {}
            Op::Sync(file) => file.borrow_mut().sync(seen),
            Op::Write {
                file,
                offset,
                data,
                durable,
            } => {
                if file.borrow().growth(offset, data.len()) > self.free() {
                    let text = format!("{path}: no space is left");
                    return Err(io::Error::new(ErrorKind::StorageFull, text));
                }
                file.borrow_mut().write(seq, offset, &data, || true);
                if durable && !self.ignores(path, SyncKind::Write) {
                    file.borrow_mut().settle(offset, data.len());
                }
            }
        }
        Ok(reply)
    }

    fn ignores(&self, path: &str, kind: SyncKind) -> bool {
        self.ignored
            .as_ref()
            .is_some_and(|ignored| ignored(path, kind))
    }

    fn used(&self) -> u64 {
        let mut used = 0;
        self.tree
            .each(&mut |_, content| used += in_blocks(content.live()));
        used
    }

    fn free(&self) -> u64 {
        self.capacity
            .map_or(u64::MAX, |capacity| capacity.saturating_sub(self.used()))
    }

    fn note(&mut self, kind: OpKind, path: &str, result: &io::Result<Reply>) {
        let mut sum = crc32c::crc32c(path.as_bytes()) as u64 ^ (kind as u64) << 56;
        sum ^= match (result, kind) {
            (Err(error), _) => 1 << 48 | crc32c::crc32c(error.to_string().as_bytes()) as u64,
            (Ok(reply), OpKind::Read) => 2 << 48 | crc32c::crc32c(&reply.data) as u64,
            (Ok(reply), OpKind::Stat) => 3 << 48 ^ reply.size,
            (Ok(reply), OpKind::List) => 4 << 48 | reply.names.len() as u64,
            (Ok(_), _) => 0,
        };
        self.trace = mix(self.trace ^ mix(sum ^ self.operations << 32));
    }

    fn crash(&mut self) -> Vec<Rc<Slot>> {
        let mut dropped = std::mem::take(&mut self.lost);
        let mut pending = std::mem::take(&mut self.pending);
        while !pending.is_empty() {
            let chosen = self.random.below(pending.len() as u64) as usize;
            let Pending { op, path, slot, .. } = pending.swap_remove(chosen);
            dropped.push(slot);
            self.completed += 1;
            let seq = self.completed;
            // Treat an in-flight operation as completed but volatile, so it may partly survive.
            // Ignore directory changes that are no longer possible.
            let _ = match op {
                Op::Write {
                    file, offset, data, ..
                } => {
                    file.borrow_mut().write(seq, offset, &data, || true);
                    Ok(())
                }
                Op::Open(mode) if mode.create_new => self.tree.create(seq, &path).map(|_| ()),
                Op::Remove => self.tree.remove(seq, &path),
                Op::Rename(to) => self.tree.rename(seq, &path, &to),
                Op::MakeDir => self.tree.make_dir(seq, &path),
                _ => Ok(()),
            };
        }
        self.tree.crash(&mut self.random);
        self.generation += 1;
        self.frozen = false;
        self.crash_at = None;
        self.faults.clear();
        self.trace = mix(self.trace ^ self.generation);
        dropped
    }
}

#[cfg(test)]
mod tests;
