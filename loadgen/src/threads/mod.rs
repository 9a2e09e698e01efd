//! Spreads a load over threads. Each has a runtime and a state of its own, and shares no
//! connection with the others.

mod effort;
mod share;

use std::rc::Rc;
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures::future::{join_all, try_join_all};
use tokio::sync::oneshot;
use tokio::task::{JoinSet, LocalSet};

pub use effort::{Effort, EffortClock, waited};
pub use share::Share;

use crate::client::Status;

// The `--threads` flag. Not a doc comment: clap would use it as the command's help.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct ThreadCount {
    /// Threads that generate the load; the report says when they were too few
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub threads: u16,
}

type Job<S> = Box<dyn FnOnce(Rc<S>, &mut JoinSet<()>) + Send>;

/// Threads that each own an `S`. The first is the caller's. The others end when this is dropped.
pub struct Threads<S> {
    first: Rc<S>,
    others: Vec<flume::Sender<Job<S>>>,
}

impl<S: 'static> Threads<S> {
    /// Runs `make` on each of `count` threads, with that thread's share of the work.
    ///
    /// # Errors
    /// The first error of `make`, or a thread that cannot be started.
    pub async fn start<M>(count: usize, make: M) -> Result<Threads<S>, Status>
    where
        M: AsyncFnOnce(Share) -> Result<S, Status> + Clone + Send + 'static,
    {
        let first = Rc::new(make.clone()(Share::new(0, count)).await?);
        let others = (1..count).map(|index| spawn(Share::new(index, count), make.clone()));
        let others = try_join_all(others).await?;
        Ok(Threads { first, others })
    }

    /// The state of the calling thread.
    pub fn first(&self) -> &Rc<S> {
        &self.first
    }

    /// Runs `job` on all threads at once, and returns their results in order. Dropping the future
    /// ends the job everywhere.
    pub async fn each<T, J>(&self, job: J) -> Vec<T>
    where
        T: Send + 'static,
        J: AsyncFnOnce(Rc<S>) -> T + Clone + Send + 'static,
    {
        let mut results = Vec::new();
        for thread in &self.others {
            let (job, (mut done, result)) = (job.clone(), oneshot::channel());
            let start: Job<S> = Box::new(move |state, tasks| {
                tasks.spawn_local(async move {
                    tokio::select! {
                        result = job(state) => drop(done.send(result)),
                        () = done.closed() => {}
                    }
                });
            });
            // A thread that has gone drops the job, which fails its result below.
            let _ = thread.send_async(start).await;
            results.push(result);
        }
        let first = job(self.first.clone()).await;
        let others = join_all(results).await.into_iter();
        let others = others.map(|result| result.expect("no thread of the load panics"));
        std::iter::once(first).chain(others).collect()
    }
}

async fn spawn<S: 'static>(
    share: Share,
    make: impl AsyncFnOnce(Share) -> Result<S, Status> + Send + 'static,
) -> Result<flume::Sender<Job<S>>, Status> {
    let ((sender, jobs), (ready, is_ready)) = (flume::bounded::<Job<S>>(16), oneshot::channel());
    let serve = async move |ready: oneshot::Sender<_>| {
        let state = make(share).await.map(Rc::new);
        let _ = ready.send(state.clone().map(drop));
        let mut tasks = JoinSet::new();
        while let (Ok(state), Ok(job)) = (&state, jobs.recv_async().await) {
            while tasks.try_join_next().is_some() {}
            job(state.clone(), &mut tasks);
        }
    };
    let failed = |e| Status::new(Status::INTERNAL, format!("cannot start a thread: {e}"));
    let run = move || match runtime() {
        Ok(runtime) => LocalSet::new().block_on(&runtime, serve(ready)),
        Err(e) => drop(ready.send(Err(failed(e)))),
    };
    let thread = std::thread::Builder::new().name(format!("load-{}", share.index()));
    thread.spawn(run).map_err(failed)?;
    is_ready.await.expect("no thread of the load panics")?;
    Ok(sender)
}

/// Locks state that threads share. The panic of one ends the run anyway.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The runtime of one thread.
///
/// # Errors
/// The process has no file descriptors left.
pub fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build()
}
