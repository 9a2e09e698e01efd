//! One core's view of whether its member is fit to serve reads: it keeps up with the cluster, and
//! no CORRUPT alarm names it. No call waits for a member that knows that it is not.

use std::cell::Cell;
use std::pin::{Pin, pin};
use std::sync::Arc;

use futures::future::{Either, select};

use crate::env::signal::Signal;
use crate::error::{Error, Obstacle};
use crate::node::cores::shared::alarms::ActiveAlarms;

pub struct Fitness {
    obstacle: Cell<Option<Obstacle>>,
    alarms: Arc<ActiveAlarms>,
    changed: Signal,
}

impl Fitness {
    pub(super) fn new(alarms: Arc<ActiveAlarms>) -> Self {
        Self {
            obstacle: Cell::new(None),
            alarms,
            changed: Signal::default(),
        }
    }

    pub fn obstacle(&self) -> Option<Obstacle> {
        self.obstacle.get()
    }

    pub fn is_fit(&self) -> bool {
        self.refusal().is_none()
    }

    fn refusal(&self) -> Option<Error> {
        self.alarms.check_readable().err().or_else(|| self.lag())
    }

    fn lag(&self) -> Option<Error> {
        self.obstacle().map(Error::Behind)
    }

    /// Call it when this member's own CORRUPT alarm has been raised or cleared.
    pub(super) fn note_alarm(&self) {
        self.changed.notify();
    }

    /// Returns whether that is a change.
    pub(super) fn set(&self, obstacle: Option<Obstacle>) -> bool {
        let has_changed = self.obstacle.replace(obstacle) != obstacle;
        if has_changed {
            self.changed.notify();
        }
        has_changed
    }

    /// Waits until [`Fitness::is_fit`] is no longer `was_fit`.
    pub async fn wait_for_change(&self, was_fit: bool) {
        self.changed
            .until(|| (self.is_fit() != was_fit).then_some(()))
            .await;
    }

    /// Runs `work` for as long as the member is fit.
    ///
    /// # Errors
    /// [`Error::Behind`] or [`Error::OwnDataCorrupt`].
    pub async fn while_fit<F: Future>(&self, work: Pin<&mut F>) -> Result<F::Output, Error> {
        self.until(Self::refusal, work).await
    }

    /// Runs `work`, which reads no keys, for as long as the member keeps up.
    ///
    /// # Errors
    /// [`Error::Behind`].
    pub async fn while_keeping_up<F: Future>(&self, work: Pin<&mut F>) -> Result<F::Output, Error> {
        self.until(Self::lag, work).await
    }

    async fn until<F: Future>(
        &self,
        refusal: impl Fn(&Self) -> Option<Error>,
        work: Pin<&mut F>,
    ) -> Result<F::Output, Error> {
        if let Some(refusal) = refusal(self) {
            return Err(refusal);
        }
        match select(work, pin!(self.changed.until(|| refusal(self)))).await {
            Either::Left((output, _)) => Ok(output),
            Either::Right((refusal, _)) => Err(refusal),
        }
    }
}
