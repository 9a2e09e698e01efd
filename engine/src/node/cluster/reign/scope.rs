//! A span of time that ends once, together with all work that was begun in it.

use std::cell::Cell;
use std::pin::pin;

use futures::FutureExt;
use futures::future::select;

use crate::env::signal::Signal;

#[derive(Default)]
pub(super) struct Scope {
    has_ended: Cell<bool>,
    ended: Signal,
}

impl Scope {
    pub fn has_ended(&self) -> bool {
        self.has_ended.get()
    }

    pub fn end(&self) {
        self.has_ended.set(true);
        self.ended.notify();
    }

    /// Runs `work`, but not a step of it after the end.
    pub async fn during<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let ended = self.ended.until(|| self.has_ended().then_some(None));
        select(pin!(ended), pin!(work.map(Some)))
            .await
            .factor_first()
            .0
    }
}

#[cfg(test)]
mod tests {
    use futures::channel::oneshot;

    use super::*;

    #[test]
    fn work_that_could_go_on_takes_no_step_after_the_end() {
        let (scope, has_acted) = (Scope::default(), Cell::new(false));
        let (wake, woken) = oneshot::channel();
        let mut work = pin!(scope.during(woken.map(|_| has_acted.set(true))));
        assert_eq!(work.as_mut().now_or_never(), None);
        wake.send(()).expect("it waits");
        scope.end();
        assert_eq!(work.now_or_never(), Some(None));
        assert!(!has_acted.get());
    }
}
