//! Asynchronous work on a thread of its own, which ends with its handle.

use std::panic::resume_unwind;
use std::thread::{self, JoinHandle};

use tokio::sync::oneshot;

use crate::wait;

/// Dropping it cancels the work, and waits for the thread.
pub struct Job<T> {
    cancel: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<Option<T>>>,
}

impl<T: Send + 'static> Job<T> {
    pub fn spawn(work: impl AsyncFnOnce() -> T + Send + 'static) -> Self {
        let (cancel, cancelled) = oneshot::channel();
        let thread = thread::spawn(move || {
            wait(async {
                tokio::select! {
                    result = work() => Some(result),
                    _ = cancelled => None,
                }
            })
        });
        Self {
            cancel: Some(cancel),
            thread: Some(thread),
        }
    }

    /// The work's result, once. A panic of the work goes on in the caller.
    pub fn try_join(&mut self) -> Option<T> {
        let ended = self.thread.take_if(|it| it.is_finished())?.join();
        ended.unwrap_or_else(|panic| resume_unwind(panic))
    }
}

impl<T> Drop for Job<T> {
    fn drop(&mut self) {
        self.cancel = None;
        if let Some(Err(panic)) = self.thread.take().map(JoinHandle::join)
            && !thread::panicking()
        {
            resume_unwind(panic);
        }
    }
}
