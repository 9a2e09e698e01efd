//! An open file's descriptor, which runs operations on the backend that opened it.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::rc::Rc;
use std::sync::{Arc, Once};

use engine::env::activity::Class;
use engine::env::turn;

use super::alignment::use_page_cache;
use super::named;
use super::queue::Place;
use crate::driver::{BlockingCall, Operation};
use crate::errno::{self, RetryDelay};
use crate::task::{run_blocking, with_helper};
use crate::{local, on_glommio};

#[derive(Debug)]
pub(super) enum Descriptor {
    /// Closed on the helper thread. `None` only during the drop.
    Local(Option<Arc<OwnedFd>>),
    Glommio(Box<on_glommio::file::File>),
}

impl Descriptor {
    /// Takes over `opened`. `path` is for messages. `has_durable_writes` is whether writes may ask
    /// for `RWF_DSYNC`.
    pub async fn new(opened: OwnedFd, path: &str, has_durable_writes: bool) -> io::Result<Self> {
        if local::try_current().is_some() {
            return Ok(Self::Local(Some(Arc::new(opened))));
        }
        let mut patience = RetryDelay::default();
        loop {
            match on_glommio::file::File::reopen(&opened, has_durable_writes).await {
                Ok(file) => return Ok(Self::Glommio(Box::new(file))),
                Err(e) if errno::is_transient(&e) => patience.wait(path, &e).await,
                Err(e) => return Err(named(path, &e)),
            }
        }
    }

    pub fn raw(&self) -> RawFd {
        self.as_fd().as_raw_fd()
    }

    /// Runs `operation` on this file and returns `hold` afterwards. Gets around two errors that
    /// mean that it never reached the disk.
    ///
    /// # Safety
    /// `hold` must own the memory that `operation` points to, at an address that does not change
    /// when it is moved.
    pub async unsafe fn run<T>(
        self: &Rc<Self>,
        operation: Operation,
        hold: T,
    ) -> (io::Result<u32>, T)
    where
        T: Send + Unpin + 'static,
    {
        let is_transfer = matches!(
            operation,
            Operation::Read { .. } | Operation::Write { .. } | Operation::WritePieces { .. }
        );
        let class = turn::activity().class();
        let queued_bytes = match operation {
            Operation::Read { len, .. } if class == Class::Short => Some(len as usize),
            _ => (is_transfer && class.is_background()).then_some(0),
        };
        let place = match queued_bytes {
            Some(bytes) => Some(Box::pin(Place::wait(class, bytes)).await),
            None => None,
        };
        let (result, hold) = match &**self {
            Self::Local(_) => {
                let local = local::current();
                let _urgent = (!class.is_background()).then(|| local.urgent_io.clone());
                // The disk goes on if this future is dropped, so the operation keeps its place.
                let held = (hold, self.clone(), place);
                // SAFETY: the operation holds the memory and the descriptor.
                let op = unsafe { local.driver.start(operation, held) };
                let (result, (hold, ..)) = op.await;
                (result, hold)
            }
            // SAFETY: `hold` outlives the call. It is boxed to keep the other arm's future small.
            Self::Glommio(file) => (Box::pin(unsafe { file.perform(operation) }).await, hold),
        };
        match result.as_ref().err().and_then(io::Error::raw_os_error) {
            // No thread could be started for it.
            Some(libc::ECANCELED) => warn_of_thread_limit(),
            // The file system needs a larger alignment for direct I/O, and did not say so.
            Some(libc::EINVAL) if is_transfer && use_page_cache(self.as_fd()).is_ok() => {}
            _ => return (result, hold),
        }
        let fd = match &**self {
            Self::Local(Some(fd)) => fd.clone(),
            other => match other.as_fd().try_clone_to_owned() {
                Ok(fd) => Arc::new(fd),
                Err(error) => return (Err(error), hold),
            },
        };
        // SAFETY: the closure below owns the memory and the descriptor until the call has run.
        let call = unsafe { BlockingCall::new(operation.on(fd.as_raw_fd())) };
        run_blocking(move || {
            let _open = fd;
            (call.run(), hold)
        })
        .await
    }
}

fn warn_of_thread_limit() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        tracing::warn!(
            "cannot start a thread for disk I/O, which is slow as a result; raise ulimit -u, \
             TasksMax= or the container's limit on processes"
        );
    });
}

impl AsFd for Descriptor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Local(fd) => fd.as_ref().expect("it is open until drop").as_fd(),
            Self::Glommio(file) => file.as_fd(),
        }
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        if let Self::Local(fd) = self {
            let fd = fd.take();
            with_helper(|helper| helper.queue(move || drop(fd)));
        }
    }
}
