//! The channels that openraft asks of a runtime: bounded queue, watch, one-shot and mutex. They
//! connect tasks of one core, so they use `Rc` and `Cell` and work on any executor.
//!
//! Waiters are woken in the order they came, so that a simulated run can be repeated.

mod mpsc;
mod mutex;
mod oneshot;
mod turns;
mod watch;

pub use mpsc::LocalMpsc;
pub use mutex::LocalMutex;
pub use oneshot::LocalOneshot;
pub use watch::LocalWatch;

#[cfg(test)]
mod tests;
