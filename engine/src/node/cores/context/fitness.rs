//! One core's view of whether its member keeps up with the cluster. No call waits for a member that
//! knows that it does not.

use std::cell::Cell;
use std::pin::{Pin, pin};

use futures::future::{Either, select};

use crate::env::signal::Signal;
use crate::error::{Error, Obstacle};

#[derive(Default)]
pub struct Fitness {
    obstacle: Cell<Option<Obstacle>>,
    changed: Signal,
}

impl Fitness {
    pub fn obstacle(&self) -> Option<Obstacle> {
        self.obstacle.get()
    }

    pub fn is_fit(&self) -> bool {
        self.obstacle().is_none()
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

    /// Runs `work` for as long as the member keeps up.
    ///
    /// # Errors
    /// [`Error::Behind`].
    pub async fn while_fit<F: Future>(&self, work: Pin<&mut F>) -> Result<F::Output, Error> {
        if let Some(obstacle) = self.obstacle() {
            return Err(Error::Behind(obstacle));
        }
        match select(work, pin!(self.changed.until(|| self.obstacle()))).await {
            Either::Left((output, _)) => Ok(output),
            Either::Right((obstacle, _)) => Err(Error::Behind(obstacle)),
        }
    }
}
