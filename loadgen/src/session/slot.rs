//! A connection that reconnects on demand.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::sync::Mutex;

use crate::client::{Channel, Options, Status};

/// One connection of a run, shared by many clients.
pub struct Slot {
    options: Rc<Options>,
    number: Cell<usize>,
    channel: RefCell<Option<Channel>>,
    connecting: Mutex<()>,
    /// Time and error of the last failed connection attempt.
    failed: RefCell<Option<(Instant, Status)>>,
}

impl Slot {
    /// Backoff between reconnection attempts.
    pub const PAUSE: Duration = Duration::from_millis(100);

    pub async fn open(options: &Rc<Options>, number: usize) -> Result<Rc<Slot>, Status> {
        let channel = Channel::connect(options, number).await?;
        Ok(Rc::new(Slot {
            options: options.clone(),
            number: Cell::new(number),
            channel: RefCell::new(Some(channel)),
            connecting: Mutex::new(()),
            failed: RefCell::default(),
        }))
    }

    /// The connection, unless it is broken.
    pub fn usable(&self) -> Option<Channel> {
        let channel = self.channel.borrow();
        channel.as_ref().filter(|c| c.broken().is_none()).cloned()
    }

    /// Returns the connection, reconnecting to the next endpoint if it is broken.
    ///
    /// # Errors
    /// `UNAVAILABLE`, after a short backoff, so the caller may retry immediately.
    pub async fn channel(&self) -> Result<Channel, Status> {
        match self.usable() {
            Some(channel) => Ok(channel),
            // Boxed, or every client would carry the state of a TLS handshake.
            None => Box::pin(self.reconnect()).await,
        }
    }

    async fn reconnect(&self) -> Result<Channel, Status> {
        let asked = Instant::now();
        let _one_at_a_time = self.connecting.lock().await;
        if let Some(channel) = self.usable() {
            return Ok(channel);
        }
        // Callers that queued behind a failed attempt share its error. Otherwise each would make
        // its own attempt in turn.
        if let Some((at, status)) = &*self.failed.borrow()
            && *at >= asked
        {
            return Err(status.clone());
        }
        self.number.set(self.number.get() + 1);
        match Channel::connect(&self.options, self.number.get()).await {
            Ok(channel) => {
                *self.channel.borrow_mut() = Some(channel.clone());
                Ok(channel)
            }
            Err(status) => {
                *self.failed.borrow_mut() = Some((Instant::now(), status.clone()));
                tokio::time::sleep(Slot::PAUSE).await;
                Err(status)
            }
        }
    }
}

#[cfg(test)]
mod tests;
