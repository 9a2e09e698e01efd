//! A per-executor thread for blocking calls that the driver does not support: open, close and
//! directory operations. It lives as long as the executor.

use std::io;
use std::sync::mpsc::{Sender, channel};
use std::thread;

use futures::channel::oneshot;

type Call = Box<dyn FnOnce() + Send>;

/// The handle for queueing calls on the helper thread.
#[derive(Debug)]
pub(super) struct Helper {
    calls: Sender<Call>,
}

impl Helper {
    /// Starts the thread.
    ///
    /// # Errors
    /// The thread could not be spawned.
    pub(super) fn new() -> io::Result<Self> {
        let (calls, called) = channel::<Call>();
        thread::Builder::new()
            .name("stoa-helper".to_string())
            .spawn(move || called.iter().for_each(|call| call()))
            .map_err(crate::background::spawn_error)?;
        Ok(Self { calls })
    }

    /// Runs `call` on the helper thread, in FIFO order, and returns a future for its result.
    pub(super) fn run<T, F>(&self, call: F) -> impl Future<Output = T> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let (done, result) = oneshot::channel();
        self.queue(move || {
            // The caller may have dropped the future.
            let _ = done.send(call());
        });
        async { result.await.expect("a blocking call does not panic") }
    }

    /// Queues `call` without waiting for it.
    pub(super) fn queue(&self, call: impl FnOnce() + Send + 'static) {
        // The thread runs until this sender is dropped.
        let _ = self.calls.send(Box::new(call));
    }
}
