//! Timers on the executor.

use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::future::{Either, select};

use super::local::{self, Local};
use super::on_glommio::Sleeping;

/// A future that completes at a deadline. Even if that has passed, it first yields until the
/// executor has polled its driver.
pub struct Sleep {
    deadline: Instant,
    /// A zero-length sleep, which fires right after the current round.
    pause: bool,
    entered: Option<Entered>,
}

enum Entered {
    /// The executor and the timer's key in its queue.
    Local(Rc<Local>, usize),
    Glommio(Sleeping),
}

impl Sleep {
    /// Sleeps for `duration`. Must be polled on one of this crate's executors.
    pub fn new(duration: Duration) -> Self {
        let now = Instant::now();
        // On overflow, use a deadline that is never reached.
        let far = || now + Duration::from_secs(1 << 32);
        let deadline = now.checked_add(duration).unwrap_or_else(far);
        Self {
            deadline,
            pause: duration.is_zero(),
            entered: None,
        }
    }
}

/// Runs `work`. `None` if it takes longer than `limit`.
pub async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    match select(pin!(work), pin!(Sleep::new(limit))).await {
        Either::Left((done, _)) => Some(done),
        Either::Right(_) => None,
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        match &mut this.entered {
            Some(Entered::Local(local, key)) => local.timers.poll(*key, cx),
            Some(Entered::Glommio(sleeping)) => sleeping.poll(cx),
            None => {
                let Some(local) = local::try_current() else {
                    this.entered = Some(Entered::Glommio(Sleeping::start(this.deadline, cx)));
                    return Poll::Pending;
                };
                let key = local.timers.enter(this.deadline, cx.waker());
                if this.pause {
                    local.request_driver_poll();
                }
                this.entered = Some(Entered::Local(local, key));
                Poll::Pending
            }
        }
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(Entered::Local(local, key)) = self.entered.take() {
            local.timers.leave(self.deadline, key);
        }
    }
}

impl std::fmt::Debug for Sleep {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sleep")
            .field("deadline", &self.deadline)
            .finish_non_exhaustive()
    }
}
