//! Spaces the steps of one background task, within the node's [`super::background_budget`].

use std::rc::Rc;
use std::time::Duration;

use crate::env::Clock;
use crate::env::task::sleep;
use crate::node::resources::background_budget::Budget;
use crate::node::resources::heavy_steps::Steps;
use crate::node::resources::memory_pressure::Pressure;

/// What the background tasks of one core go by.
pub(crate) struct Background {
    pub budget: Budget,
    /// The reads of this core so far, and the writes of the node. Their rate is the load.
    pub reads: Box<dyn Fn() -> u64>,
    pub writes: Box<dyn Fn() -> u64>,
    pub clock: Rc<dyn Clock>,
    pub steps: Rc<Steps>,
    pub pressure: Rc<Pressure>,
}

impl Background {
    /// Paces a task whose first step begins now.
    pub fn pacer(&self) -> Pacer<'_> {
        Pacer {
            core: self,
            began_ns: self.clock.now_ns(),
        }
    }
}

pub(crate) struct Pacer<'a> {
    core: &'a Background,
    began_ns: u64,
}

impl Pacer<'_> {
    /// Ends a step, and waits until the next may begin.
    pub async fn rest(&mut self, is_urgent: bool) {
        let wait = if is_urgent {
            Duration::ZERO
        } else {
            self.book()
        };
        self.wait(wait).await;
    }

    /// Ends a step and waits at least `time`, for work that has a rate of its own.
    pub async fn rest_at_least(&mut self, time: Duration) {
        self.wait(self.book().max(time)).await;
    }

    fn book(&self) -> Duration {
        let (reads, writes) = ((self.core.reads)(), (self.core.writes)());
        Duration::from_nanos(self.core.budget.book(self.began_ns, reads, writes))
    }

    async fn wait(&mut self, time: Duration) {
        self.core.pressure.relieve();
        match time.is_zero() {
            true => self.core.steps.next().await,
            false => sleep(time).await,
        }
        self.began_ns = self.core.clock.now_ns();
    }
}
