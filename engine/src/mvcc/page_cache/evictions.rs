//! Counts the times that a cache has had to give up a page for lack of room.

use std::cell::Cell;

use crate::env::signal::Signal;

#[derive(Default)]
pub(crate) struct Evictions {
    count: Cell<u64>,
    risen: Signal,
}

impl Evictions {
    pub(crate) fn count(&self) -> u64 {
        self.count.get()
    }

    pub(super) fn note(&self) {
        self.count.update(|count| count + 1);
        self.risen.notify();
    }

    pub(crate) async fn wait_beyond(&self, count: u64) {
        self.risen
            .until(|| (self.count() > count).then_some(()))
            .await;
    }
}
