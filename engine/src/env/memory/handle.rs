//! Implements the disk's traits for the memory disk, on top of its queue of operations.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::rc::Rc;
use std::task::{Poll, Waker};

use bytes::Bytes;

use super::super::{
    DirectBuf, Disk, DiskBackend, DiskFile, FileBackend, IoFuture, OpenMode, write_zeros,
};
use super::{BLOCK_BYTES, FileRef, Op, OpKind, Reply, Transfer, World};

/// A one-shot channel for an operation's result.
#[derive(Default)]
pub(super) struct Slot {
    reply: RefCell<Option<io::Result<Reply>>>,
    waker: RefCell<Option<Waker>>,
}

impl Slot {
    pub(super) fn finish(&self, reply: io::Result<Reply>) {
        *self.reply.borrow_mut() = Some(reply);
    }

    pub(super) fn wake(&self) {
        let waker = self.waker.borrow_mut().take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

async fn outcome(slot: Rc<Slot>) -> io::Result<Reply> {
    poll_fn(|context| match slot.reply.borrow_mut().take() {
        Some(reply) => Poll::Ready(reply),
        None => {
            *slot.waker.borrow_mut() = Some(context.waker().clone());
            Poll::Pending
        }
    })
    .await
}

#[derive(Clone)]
pub(super) struct Backend {
    pub world: Rc<RefCell<World>>,
}

impl Backend {
    fn generation(&self) -> u64 {
        self.world.borrow().generation
    }

    async fn submit(&self, generation: u64, path: &str, op: Op) -> Rc<Slot> {
        let is_sync = matches!(
            op,
            Op::Sync(_) | Op::SyncDir | Op::Write { durable: true, .. }
        );
        let delay = self.world.borrow().delay.clone();
        if let Some(delay) = delay.filter(|_| is_sync) {
            delay().await;
        }
        let slow = self.world.borrow().slow_path.clone();
        if let Some((_, delay)) = slow.filter(|(prefix, _)| path.starts_with(prefix)) {
            delay().await;
        }
        let throttle = self.world.borrow().throttle.clone();
        let turn = throttle.and_then(|throttle| match &op {
            Op::Read { len, .. } => Some(throttle(OpKind::Read, path, *len)),
            Op::Write { data, .. } if data.iter().any(|byte| *byte != 0) => {
                Some(throttle(OpKind::Write, path, data.len()))
            }
            _ => None,
        });
        if let Some(turn) = turn {
            turn.await;
        }
        let slot = Rc::new(Slot::default());
        self.world.borrow_mut().submit(generation, path, op, &slot);
        slot
    }

    async fn act(self, path: String, op: Op) -> io::Result<Reply> {
        let slot = self.submit(self.generation(), &path, op);
        outcome(slot.await).await
    }

    async fn done(self, path: String, op: Op) -> io::Result<()> {
        self.act(path, op).await.map(drop)
    }
}

impl DiskBackend for Backend {
    fn with_large_writes(&self) -> Disk {
        Rc::new(self.clone())
    }

    fn open(&self, path: &str, mode: OpenMode) -> IoFuture<DiskFile> {
        let (disk, path) = (self.clone(), path.to_owned());
        Box::pin(async move {
            let reply = disk.clone().act(path.clone(), Op::Open(mode)).await?;
            let content = reply.file.expect("an open file is answered");
            let generation = disk.generation();
            Ok(Rc::new(MemoryFile(Rc::new(Open {
                disk,
                path,
                mode,
                generation,
                content,
            }))) as DiskFile)
        })
    }

    fn list(&self, dir: &str) -> IoFuture<Vec<String>> {
        let reply = self.clone().act(dir.to_owned(), Op::List);
        Box::pin(async move { Ok(reply.await?.names) })
    }

    fn remove(&self, path: &str) -> IoFuture<()> {
        Box::pin(self.clone().done(path.to_owned(), Op::Remove))
    }

    fn rename(&self, from: &str, to: &str) -> IoFuture<()> {
        Box::pin(
            self.clone()
                .done(from.to_owned(), Op::Rename(to.to_owned())),
        )
    }

    fn make_dir(&self, dir: &str) -> IoFuture<()> {
        Box::pin(self.clone().done(dir.to_owned(), Op::MakeDir))
    }

    fn sync_dir(&self, dir: &str) -> IoFuture<()> {
        Box::pin(self.clone().done(dir.to_owned(), Op::SyncDir))
    }

    fn same_filesystem(&self, _one: &str, _other: &str) -> IoFuture<bool> {
        Box::pin(std::future::ready(Ok(true)))
    }

    fn free_bytes(&self, _dir: &str) -> IoFuture<u64> {
        let reply = self.clone().act(String::new(), Op::Free);
        Box::pin(async move { Ok(reply.await?.size) })
    }
}

struct Open {
    disk: Backend,
    path: String,
    mode: OpenMode,
    generation: u64,
    content: FileRef,
}

/// An open file. A crash invalidates it.
#[derive(Clone)]
struct MemoryFile(Rc<Open>);

impl MemoryFile {
    async fn act(self, op: Op) -> io::Result<Reply> {
        if let Some(transfers) = &mut self.0.disk.world.borrow_mut().transfers {
            let of = |kind, at, len| Transfer {
                kind,
                path: self.0.path.to_string(),
                bytes: at..at + len as u64,
            };
            transfers.extend(match &op {
                Op::Read { offset, len, .. } => Some(of(OpKind::Read, *offset, *len)),
                Op::Write { offset, data, .. } => Some(of(OpKind::Write, *offset, data.len())),
                _ => None,
            });
        }
        let slot = self.0.disk.submit(self.0.generation, &self.0.path, op);
        outcome(slot.await).await
    }
}

impl FileBackend for MemoryFile {
    fn write(&self, offset: u64, buf: DirectBuf) -> IoFuture<()> {
        let file = self.clone();
        Box::pin(async move {
            let open = &file.0;
            if !open.mode.write {
                let text = format!("{}: opened for reading", open.path);
                return Err(io::Error::new(ErrorKind::PermissionDenied, text));
            }
            let block = BLOCK_BYTES as u64;
            if !offset.is_multiple_of(block) || !buf.len().is_multiple_of(BLOCK_BYTES) {
                let text = format!("{}: {} bytes at {offset}: unaligned", open.path, buf.len());
                return Err(io::Error::new(ErrorKind::InvalidInput, text));
            }
            let (content, durable) = (open.content.clone(), open.mode.durable_writes);
            let op = Op::Write {
                file: content,
                offset,
                data: buf.to_vec().into(),
                durable,
            };
            file.act(op).await.map(drop)
        })
    }

    fn reserve(&self, from: u64, to: u64) -> IoFuture<()> {
        let file = self.clone();
        Box::pin(async move { write_zeros(&file, from, to).await })
    }

    fn read(&self, offset: u64, len: usize) -> IoFuture<Bytes> {
        let op = Op::Read {
            file: self.0.content.clone(),
            offset,
            len,
        };
        let reply = self.clone().act(op);
        Box::pin(async move { Ok(reply.await?.data) })
    }

    fn sync(&self) -> IoFuture<()> {
        let op = Op::Sync(self.0.content.clone());
        let reply = self.clone().act(op);
        Box::pin(async move { reply.await.map(drop) })
    }

    fn len(&self) -> IoFuture<u64> {
        let op = Op::Len(self.0.content.clone());
        let reply = self.clone().act(op);
        Box::pin(async move { Ok(reply.await?.size) })
    }
}
