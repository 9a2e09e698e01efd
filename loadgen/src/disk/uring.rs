//! The io_uring driver, which keeps a fixed number of operations in flight on one file. An
//! operation is a read, a write, or a write plus a separate or linked fdatasync.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::time::Instant;

use engine::env::DirectBuf;
use io_uring::squeue::{Entry, Flags};
use io_uring::types::{Fd, FsyncFlags};
use io_uring::{IoUring, opcode};

use super::files;
use super::recorder::{Interval, Recorder};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    Read,
    Write,
    /// A write, with an fdatasync submitted after it completes.
    WriteThenSync,
    /// A write and a linked fdatasync in one submission.
    WriteLinkedSync,
}

struct Slot {
    began: Instant,
    buf: DirectBuf,
    is_free: bool,
}

struct Driver<'a> {
    ring: IoUring,
    file: &'a File,
    shape: Shape,
    slots: Vec<Slot>,
    under_way: usize,
    failed: Option<io::Error>,
    recorder: Recorder,
}

/// The low bit of `user_data` distinguishes a slot's read or write from its sync.
const MAIN: u64 = 0;
const SYNC: u64 = 1;

/// Runs operations of `block` bytes on `file` at queue depth `depth`.
///
/// # Errors
/// The ring cannot be used, or an operation fails. In the latter case all in-flight operations are
/// drained first.
pub fn run(
    file: &File,
    shape: Shape,
    block: usize,
    depth: usize,
    offsets: &mut dyn Iterator<Item = u64>,
    interval: &Interval,
) -> io::Result<Recorder> {
    let entries = (2 * depth).next_power_of_two() as u32;
    let slot = || Slot {
        began: Instant::now(),
        buf: files::random(block),
        is_free: true,
    };
    let mut driver = Driver {
        ring: ring(entries)?,
        file,
        shape,
        slots: (0..depth).map(|_| slot()).collect(),
        under_way: 0,
        failed: None,
        recorder: Recorder::new(interval.zero),
    };
    // Start the clock only now, since filling the buffers is slow.
    let begin = Instant::now();
    loop {
        for index in 0..depth {
            if !driver.slots[index].is_free || driver.failed.is_some() || interval.is_over(begin) {
                continue;
            }
            let Some(offset) = offsets.next() else { break };
            driver.start(index, offset)?;
            // Submit individually, or the kernel would merge adjacent writes.
            driver.submit(0)?;
        }
        if driver.under_way == 0 {
            break;
        }
        driver.wait()?;
    }
    match driver.failed.take() {
        Some(error) => Err(error),
        None => Ok(driver.recorder.clone()),
    }
}

/// Creates a ring configured like the server's and fio's. Tries `DEFER_TASKRUN` (Linux 6.1), then
/// `COOP_TASKRUN` (5.19), then the defaults.
fn ring(entries: u32) -> io::Result<IoUring> {
    let mut best = IoUring::builder();
    best.setup_single_issuer().setup_defer_taskrun();
    let mut good = IoUring::builder();
    good.setup_coop_taskrun();
    best.build(entries)
        .or_else(|_| good.build(entries))
        .or_else(|_| IoUring::new(entries))
}

impl Drop for Driver<'_> {
    fn drop(&mut self) {
        if self.under_way > 0 {
            // The kernel may still access the buffers, so leak them.
            std::mem::forget(std::mem::take(&mut self.slots));
        }
    }
}

impl Driver<'_> {
    fn start(&mut self, index: usize, offset: u64) -> io::Result<()> {
        let fd = Fd(self.file.as_raw_fd());
        let slot = &mut self.slots[index];
        let len = slot.buf.len() as u32;
        slot.buf[..8].copy_from_slice(&offset.to_le_bytes());
        let data = (index as u64) << 1;
        let main = match self.shape {
            Shape::Read => opcode::Read::new(fd, slot.buf.as_mut_ptr(), len)
                .offset(offset)
                .build(),
            _ => opcode::Write::new(fd, slot.buf.as_ptr(), len)
                .offset(offset)
                .build(),
        };
        let main = main.user_data(data | MAIN);
        slot.is_free = false;
        slot.began = Instant::now();
        self.under_way += 1;
        if self.shape == Shape::WriteLinkedSync {
            let sync = self.sync_entry(index);
            self.push(&[main.flags(Flags::IO_LINK), sync])
        } else {
            self.push(&[main])
        }
    }

    fn sync_entry(&self, index: usize) -> Entry {
        let sync = opcode::Fsync::new(Fd(self.file.as_raw_fd())).flags(FsyncFlags::DATASYNC);
        sync.build().user_data((index as u64) << 1 | SYNC)
    }

    fn push(&mut self, entries: &[Entry]) -> io::Result<()> {
        // SAFETY: the slots own the buffers and outlive the in-flight operations, or are leaked if
        // the driver is dropped early. The file is borrowed for the driver's lifetime.
        let pushed = unsafe { self.ring.submission().push_multiple(entries) };
        // Should not fail: the ring is sized for two entries per slot.
        pushed.map_err(|_| io::Error::other("the submission queue is full"))
    }

    /// Submits the queued entries and waits for `want` completions.
    fn submit(&self, want: usize) -> io::Result<()> {
        loop {
            match self.ring.submit_and_wait(want) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                submitted => return submitted.map(drop),
            }
        }
    }

    fn wait(&mut self) -> io::Result<()> {
        self.submit(1)?;
        let ended = Instant::now();
        let done: Vec<(u64, i32)> = self
            .ring
            .completion()
            .map(|entry| (entry.user_data(), entry.result()))
            .collect();
        for (data, result) in done {
            self.completed((data >> 1) as usize, data & 1 == SYNC, result, ended)?;
        }
        Ok(())
    }

    fn completed(
        &mut self,
        index: usize,
        is_sync: bool,
        result: i32,
        ended: Instant,
    ) -> io::Result<()> {
        let whole = if is_sync {
            0
        } else {
            self.slots[index].buf.len() as i32
        };
        if result < 0 {
            let error = io::Error::from_raw_os_error(-result);
            self.failed.get_or_insert(error);
        } else if result != whole {
            let short = format!("only {result} of {whole} bytes were transferred");
            let error = io::Error::new(io::ErrorKind::WriteZero, short);
            self.failed.get_or_insert(error);
        }
        match (self.shape, is_sync) {
            // The linked sync always completes separately, as cancelled if the write failed.
            (Shape::WriteLinkedSync, false) => return Ok(()),
            (Shape::WriteThenSync, false) if self.failed.is_none() => {
                let sync = self.sync_entry(index);
                return self.push(&[sync]);
            }
            _ => {}
        }
        self.under_way -= 1;
        let slot = &mut self.slots[index];
        slot.is_free = true;
        if self.failed.is_none() {
            self.recorder.record(slot.began, ended);
        }
        Ok(())
    }
}
