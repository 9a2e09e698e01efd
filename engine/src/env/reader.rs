//! Tells the disk's queue whose operation it is asked to admit, so that requests can take turns.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;

use super::turn;

/// One range on all cores, by a random number, or else all work of one activity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reader(pub u64);

thread_local! {
    static CURRENT: Cell<Option<Reader>> = const { Cell::new(None) };
}

impl Reader {
    /// The reader of the work that is being polled.
    pub fn current() -> Self {
        CURRENT.get().unwrap_or(Self(turn::activity() as u64))
    }

    /// Makes this the reader of the disk operations of `work`.
    pub async fn scope<T>(self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|cx| {
            let outer = CURRENT.replace(Some(self));
            let polled = work.as_mut().poll(cx);
            CURRENT.set(outer);
            polled
        })
        .await
    }
}
