//! Measures how far behind the leader this member serves, which alone makes it unfit. Core 0 asks
//! for the leader's position as a read does, and times how long the member takes to reach it.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use crate::env::raft_runtime::Instant;
use crate::env::task::{sleep, within};
use crate::error::Obstacle;
use crate::node::cores::context::CoreContext;
use crate::node::cores::message::Position;
use crate::node::execution::confirmation::Confirmation;

/// A member that lags by this many election timeouts is unfit. With an obstacle that it knows of,
/// waiting would not help, so half of one is enough.
const LAG_TIMEOUTS_MAX: u32 = 3;

/// Task on core 0.
pub(super) async fn measure(context: Rc<CoreContext>, confirmation: Rc<Confirmation>) {
    while context.stopped().is_none() {
        context.member_view.wait_for_others().await;
        // One that starts has no clients yet.
        let leader = context.other_leader().filter(|_| context.status.is_ready());
        let has_caught_up = match leader {
            Some(leader) => match confirmation.position_of(leader).await {
                Some(position) => reach(&context, &confirmation, position).await,
                None => {
                    sleep(context.timing.heartbeat()).await;
                    false
                }
            },
            None => true,
        };
        if has_caught_up {
            context.report_lag(None);
            sleep(context.timing.retry()).await;
        }
    }
}

/// Waits for `position`, and reports the lag if that takes too long. Returns whether the member
/// has kept up: an unfit one must do clearly better than the limit, or it would come and go.
async fn reach(context: &CoreContext, confirmation: &Confirmation, position: Position) -> bool {
    let (asked, step) = (Instant::current(), context.timing.retry());
    let mut own_lag = OwnLag::default();
    let mut reached = pin!(confirmation.wait_applied(position));
    while within(step, reached.as_mut()).await.is_none() && context.stopped().is_none() {
        let cause = context.vitals.obstacle();
        match cause {
            Some(_) => own_lag = OwnLag::default(),
            None => own_lag.add(step, context.vitals.log_wait(context.clock.now_ns())),
        }
        let is_late = own_lag.get() >= LAG_TIMEOUTS_MAX * context.timing.election();
        if let Some(cause) = cause.or(is_late.then_some(Obstacle::Slowness)) {
            context.report_lag(Some(cause));
        }
    }
    asked.elapsed() < context.timing.election()
}

/// The part of a lag that is put down to the member's speed. That verdict outlasts the lag, so one
/// stall must not bring it about.
#[derive(Default)]
struct OwnLag {
    /// Counted in steps, of which a pause of the process is only one.
    waited: Duration,
    /// The longest wait for one write to the log. It ends, or it becomes an obstacle.
    stalled: Duration,
}

impl OwnLag {
    fn add(&mut self, step: Duration, log_wait: Duration) {
        self.waited += step;
        self.stalled = self.stalled.max(log_wait);
    }

    fn get(&self) -> Duration {
        self.waited.saturating_sub(self.stalled)
    }
}
