//! The channels that openraft asks of a runtime. They connect tasks of one core, on any executor.
//!
//! Every batch passes several queues and watches, so those use `Rc` and `Cell`. The one-shot and
//! the mutex come from `futures`. None wakes its waiters at random, so simulations repeat.
//!
//! By callgrind, a message to a waiting task takes 240 instructions, and 850 with `flume` 0.12. A
//! watched change takes 230, and 610 with `see` 0.1.2. Also, `flume` keeps messages after their
//! receiver is dropped, and `see` misses a dropped sender's last change.

mod mpsc;
mod watch;

use futures::channel::oneshot;
use futures::lock::{Mutex, MutexGuard};

pub use mpsc::LocalMpsc;
pub use watch::LocalWatch;

pub struct LocalOneshot;

pub struct OneshotSender<T>(oneshot::Sender<T>);

impl openraft_rt::Oneshot for LocalOneshot {
    type Sender<T> = OneshotSender<T>;
    type Receiver<T> = oneshot::Receiver<T>;
    type ReceiverError = oneshot::Canceled;

    fn channel<T>() -> (OneshotSender<T>, oneshot::Receiver<T>) {
        let (sender, receiver) = oneshot::channel();
        (OneshotSender(sender), receiver)
    }
}

impl<T> openraft_rt::OneshotSender<T> for OneshotSender<T> {
    fn send(self, value: T) -> Result<(), T> {
        self.0.send(value)
    }
}

pub struct LocalMutex<T>(Mutex<T>);

impl<T: 'static> openraft_rt::Mutex<T> for LocalMutex<T> {
    type Guard<'a> = MutexGuard<'a, T>;

    fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    fn lock(&self) -> impl Future<Output = MutexGuard<'_, T>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests;
