//! Lets the part of a read that runs on another core end with its caller.

use std::cell::OnceCell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::Poll;

use crate::error::Error;

/// What a caller holds for as long as it waits. It allocates only for its first [`Asker`].
#[derive(Default)]
pub(crate) struct Presence(OnceCell<Arc<()>>);

/// The other core's view of a `Presence`. By default the caller counts as always there.
#[derive(Clone, Debug, Default)]
pub struct Asker(Option<Weak<()>>);

impl Presence {
    pub fn asker(&self) -> Asker {
        Asker(Some(Arc::downgrade(self.0.get_or_init(Arc::default))))
    }

    /// The same if the read `may_outlast` its caller, since it waits on another core.
    pub fn asker_if(&self, may_outlast: bool) -> Asker {
        match may_outlast {
            true => self.asker(),
            false => Asker::default(),
        }
    }
}

impl Asker {
    /// Runs `read`, and drops it at its first wake-up after the caller has left.
    pub(crate) async fn while_present<T>(
        &self,
        read: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let mut read = pin!(read);
        poll_fn(|cx| match &self.0 {
            // Nobody gets this error.
            Some(presence) if presence.strong_count() == 0 => Poll::Ready(Err(Error::Timeout)),
            _ => read.as_mut().poll(cx),
        })
        .await
    }
}
