//! openraft's runtime, on the [executor](super::task::Executor) that the thread is bound to.

use std::cell::Cell;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::{Pin, pin};
use std::time::Duration;

use futures::FutureExt;
use futures::channel::oneshot::{self, Canceled};
use futures::future::{Either, Map, Select, select};
use openraft::AsyncRuntime;
use rand::SeedableRng;
use rand::rngs::StdRng;
use thiserror::Error as ThisError;

use super::channels::{LocalMpsc, LocalMutex, LocalOneshot, LocalWatch};
use super::task::{Task, now_ns, sleep, spawn};

/// Runs a future to its end on a new executor.
pub type BlockOn = fn(Pin<&mut dyn Future<Output = ()>>);

thread_local! {
    static BLOCK_ON: Cell<Option<BlockOn>> = const { Cell::new(None) };
}

/// Runs openraft's test suite for runtimes.
///
/// # Panics
/// A test fails.
#[cfg(any(test, feature = "testing"))]
pub fn check(block_on: BlockOn) {
    BLOCK_ON.set(Some(block_on));
    openraft_rt::testing::Suite::<RaftRuntime>::test_all();
}

/// A point in time on [`now_ns`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(u64);

impl Instant {
    /// Reads the environment's clock, which in the simulator is virtual.
    pub fn current() -> Self {
        Self(now_ns())
    }

    pub fn elapsed(self) -> Duration {
        Self::current() - self
    }
}

impl openraft::Instant for Instant {
    fn now() -> Self {
        Self::current()
    }

    fn checked_add(&self, later: Duration) -> Option<Self> {
        let later = later.as_nanos().try_into().ok()?;
        self.0.checked_add(later).map(Self)
    }

    fn checked_sub(&self, earlier: Duration) -> Option<Self> {
        let earlier = earlier.as_nanos().try_into().ok()?;
        self.0.checked_sub(earlier).map(Self)
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, later: Duration) -> Self {
        Self(self.0.saturating_add(nanos(later)))
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, later: Duration) {
        *self = *self + later;
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;

    fn sub(self, earlier: Duration) -> Self {
        Self(self.0.saturating_sub(nanos(earlier)))
    }
}

impl SubAssign<Duration> for Instant {
    fn sub_assign(&mut self, earlier: Duration) {
        *self = *self - earlier;
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// A timeout expired.
#[derive(Clone, Copy, Debug, ThisError)]
#[error("timed out")]
pub struct Elapsed;

type Raced<R, F> = Either<(R, Task), ((), Pin<Box<F>>)>;

/// The runtime in openraft's type configuration.
#[derive(Debug)]
pub struct RaftRuntime;

impl AsyncRuntime for RaftRuntime {
    type JoinError = Canceled;
    type JoinHandle<T: 'static> = oneshot::Receiver<T>;
    type Sleep = Task;
    type Instant = Instant;
    type TimeoutError = Elapsed;
    type Timeout<R, F: Future<Output = R>> =
        Map<Select<Pin<Box<F>>, Task>, fn(Raced<R, F>) -> Result<R, Elapsed>>;
    type ThreadLocalRng = StdRng;
    type Mpsc = LocalMpsc;
    type Watch = LocalWatch;
    type Oneshot = LocalOneshot;
    type Mutex<T: 'static> = LocalMutex<T>;

    fn spawn<F: Future + 'static>(future: F) -> oneshot::Receiver<F::Output> {
        let (sender, output) = oneshot::channel();
        // The task goes on when its handle is dropped.
        spawn(future.map(|output| drop(sender.send(output))));
        output
    }

    fn sleep(duration: Duration) -> Task {
        sleep(duration)
    }

    fn sleep_until(deadline: Instant) -> Task {
        sleep(deadline - Instant::current())
    }

    fn timeout<R, F: Future<Output = R>>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        select(Box::pin(future), sleep(duration)).map(|raced| match raced {
            Either::Left((output, _)) => Ok(output),
            Either::Right(_) => Err(Elapsed),
        })
    }

    fn timeout_at<R, F: Future<Output = R>>(deadline: Instant, future: F) -> Self::Timeout<R, F> {
        Self::timeout(deadline - Instant::current(), future)
    }

    /// A panic ends the executor, so no task outlives one.
    fn is_panic(_: &Canceled) -> bool {
        false
    }

    /// openraft draws only its own timeouts from this, and those timers are off.
    fn thread_rng() -> StdRng {
        StdRng::seed_from_u64(Instant::current().0)
    }

    fn new(_threads: usize) -> Self {
        Self
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        let block_on = BLOCK_ON.get().expect("only the test suite blocks");
        let mut output = None;
        block_on(pin!(async { output = Some(future.await) }));
        output.expect("the future has ended")
    }
}
