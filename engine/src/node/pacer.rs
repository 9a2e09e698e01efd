//! Spaces the steps of one background task, within the node's [`super::budget`].

use std::time::Duration;

use super::context::CoreContext;
use super::pressure;
use crate::env::Env;

pub(crate) struct Pacer<'a> {
    context: &'a CoreContext,
    began_ns: u64,
}

impl<'a> Pacer<'a> {
    /// The first step begins now.
    pub fn new(context: &'a CoreContext) -> Self {
        let began_ns = context.clock.now_ns();
        Self { context, began_ns }
    }

    /// Ends a step, and waits until the next may begin.
    pub async fn rest<E: Env>(&mut self, is_urgent: bool) {
        let wait = if is_urgent {
            Duration::ZERO
        } else {
            self.book()
        };
        self.wait::<E>(wait).await;
    }

    /// The same for work that has a rate of its own.
    pub async fn rest_at_least<E: Env>(&mut self, time: Duration) {
        self.wait::<E>(self.book().max(time)).await;
    }

    fn book(&self) -> Duration {
        let (counts, writes) = (&self.context.counts, self.context.order.settled() as u64);
        let reads = counts.ranges.get() + counts.txns.get();
        Duration::from_nanos(self.context.budget.book(self.began_ns, reads, writes))
    }

    async fn wait<E: Env>(&mut self, time: Duration) {
        pressure::relieve(self.context);
        match time.is_zero() {
            true => self.context.steps.next::<E>().await,
            false => E::sleep(time).await,
        }
        self.began_ns = self.context.clock.now_ns();
    }
}
