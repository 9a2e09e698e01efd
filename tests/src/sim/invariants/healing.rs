//! After the faults the cluster heals: the membership settles, every client finishes and every
//! member serves again, each within a deadline in virtual time.

use std::time::Duration;

use crate::sim::executor::Executor;

const TIMEOUT: Duration = Duration::from_secs(600);

/// The virtual time, in nanoseconds, by which one stage of healing must end.
pub struct Deadline {
    at_ns: u64,
    timeout: Duration,
}

impl Deadline {
    /// For a stage that begins now.
    pub fn new(executor: &Executor) -> Self {
        Self::stretched(executor, 1)
    }

    /// For a stage in which everything takes `times` as long as usual.
    pub fn stretched(executor: &Executor, times: u32) -> Self {
        let timeout = TIMEOUT * times;
        let at_ns = executor.now_ns() + timeout.as_nanos() as u64;
        Self { at_ns, timeout }
    }

    /// Fails once the deadline has passed.
    pub fn check(&self, executor: &Executor) -> Result<(), String> {
        if executor.now_ns() > self.at_ns {
            return Err(format!("no end in {} s", self.timeout.as_secs()));
        }
        Ok(())
    }

    /// Runs one step of an unfinished stage. Fails on a deadlock, or once the deadline has passed.
    pub fn step(&self, executor: &Executor, disk: &dyn Fn() -> bool) -> Result<(), String> {
        if !executor.step(disk) {
            return Err("nothing will happen any more".to_owned());
        }
        self.check(executor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::invariants::examples::assert_violation;
    use crate::sim::tasks;

    fn run(task: impl Future<Output = ()> + 'static) -> Result<(), String> {
        let executor = Executor::new(0);
        let deadline = Deadline::new(&executor);
        executor.spawn(engine::env::turn::activity(), Box::pin(task));
        (0..10_000).try_for_each(|_| deadline.step(&executor, &|| false))
    }

    #[test]
    fn a_deadlock_and_endless_retries_are_detected() {
        assert_violation(run(std::future::pending()), "nothing will happen");
        let retries = async {
            loop {
                tasks::sleep(Duration::from_secs(1)).await;
            }
        };
        assert_violation(run(retries), "no end in 600 s");
    }
}
