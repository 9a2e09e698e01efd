//! Thread pools for CPU-heavy password hashing and TLS handshakes. The threads run at low priority
//! so that bursts barely affect established clients. Other busy processes could starve them, so one
//! rate-limited thread at normal priority handles occasional jobs, and helps with a backlog.

use std::convert::identity;
use std::fmt;
use std::io;
use std::thread;

use flume::{Receiver, Selector, Sender};
use runtime::background::{cpu_time, lower_priority, start, start_for_each_cpu};

/// After each job, the normal-priority thread sleeps for this multiple of the job's CPU time.
const SLEEP_FACTOR: u32 = 4;

/// A thread pool for one kind of job.
pub struct Workers<J> {
    /// Rendezvous channel: accepts a job only while the normal-priority thread is waiting.
    prompt: Sender<J>,
    patient: Sender<J>,
}

impl<J> fmt::Debug for Workers<J> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Workers")
    }
}

impl<J: Send + 'static> Workers<J> {
    /// Starts the threads, with a queue of up to `waiting_max` jobs.
    ///
    /// # Errors
    /// The threads cannot be spawned.
    pub fn start(
        waiting_max: usize,
        work: impl Fn(J) + Clone + Send + 'static,
    ) -> io::Result<Self> {
        let (patient, backlog): (_, Receiver<J>) = flume::bounded(waiting_max);
        let (jobs, do_job) = (backlog.clone(), work.clone());
        start_for_each_cpu(move || {
            // If the priority cannot be lowered, the threads just take more CPU.
            let _ = lower_priority();
            jobs.iter().for_each(&do_job);
        })?;
        let (prompt, jobs): (_, Receiver<J>) = flume::bounded(0);
        // If this spawn fails, the low-priority threads handle all jobs.
        let _ = start(move || {
            let next = || {
                let either = Selector::new().recv(&jobs, identity);
                either.recv(&backlog, identity).wait()
            };
            while let Ok(job) = next() {
                let before = cpu_time();
                work(job);
                thread::sleep((cpu_time() - before) * SLEEP_FACTOR);
            }
        });
        Ok(Self { prompt, patient })
    }

    /// Submits a job, or returns it if the queue is full.
    pub fn try_add(&self, job: J) -> Result<(), J> {
        let tried = self.prompt.try_send(job);
        let tried = tried.or_else(|full| self.patient.try_send(full.into_inner()));
        tried.map_err(flume::TrySendError::into_inner)
    }

    /// Submits a job, waiting for queue space if necessary.
    pub async fn add(&self, job: J) {
        if let Err(job) = self.try_add(job) {
            // The threads outlive this sender, so the send cannot fail.
            let _ = self.patient.send_async(job).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use testkit::limit::WAIT_TIMEOUT;

    use super::*;

    /// The calling thread's nice value: 0 is normal, higher means lower priority.
    fn nice() -> i32 {
        rustix::process::getpriority_process(None).expect("it is there")
    }

    #[test]
    fn lone_job_runs_at_normal_priority_and_bursts_lower() {
        let (tell, told) = flume::bounded(128);
        let workers = Workers::start(64, move |()| {
            let _ = tell.send(nice());
        });
        let workers = workers.expect("a few threads");
        let usual = nice();
        // Retry: the normal-priority thread may still be starting or sleeping.
        let begun = Instant::now();
        while workers.try_add(()).is_ok() && told.recv() != Ok(usual) {
            assert!(begun.elapsed() < WAIT_TIMEOUT, "all run after others");
        }
        let many = (0..64).filter(|_| workers.try_add(()).is_ok()).count();
        let nices: Vec<i32> = told.iter().take(many).collect();
        assert!(nices.contains(&(usual + 10).min(19)), "{nices:?}");
    }

    #[test]
    fn burst_is_worked_off_while_the_low_priority_threads_get_no_cpu() {
        let (usual, cpus) = (
            nice(),
            thread::available_parallelism().map_or(1, usize::from),
        );
        let (tell, told) = flume::bounded(cpus + 64);
        let (_starving, fed) = flume::bounded::<()>(0);
        let (release, released) = flume::bounded::<()>(0);
        let workers = Workers::start(cpus + 64, move |()| {
            if nice() > usual {
                let _ = fed.recv();
            } else {
                // The whole burst arrives during the first job.
                let _ = released.recv();
                let _ = tell.send(());
            }
        });
        let workers = workers.expect("a few threads");
        // Each low-priority thread takes one job at most.
        assert!((0..cpus + 64).all(|_| workers.try_add(()).is_ok()));
        drop(release);
        for done in 0..64 {
            assert_eq!(told.recv_timeout(WAIT_TIMEOUT), Ok(()), "after {done} jobs");
        }
    }
}
