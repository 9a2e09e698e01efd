//! A connection that reconnects on demand.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::sync::Mutex;

use super::{Channel, Gate, Options, Status, within};

pub const CALL_LIMIT: Duration = Duration::from_secs(60);

/// One connection of a run, shared by many clients.
pub struct Slot {
    options: Options,
    number: Cell<usize>,
    /// Whether it reconnects to the next endpoint, or to the same.
    moves_on: bool,
    channel: RefCell<Option<Channel>>,
    connecting: Mutex<()>,
    /// Time and error of the last failed connection attempt.
    failed: RefCell<Option<(Instant, Status)>>,
}

impl Slot {
    /// Backoff between reconnection attempts.
    pub const PAUSE: Duration = Duration::from_millis(100);

    /// A connection to the endpoint that `number` selects round-robin, opened on first use.
    pub fn fixed(options: &Options, number: usize) -> Slot {
        Slot {
            options: options.clone(),
            number: Cell::new(number),
            moves_on: false,
            channel: RefCell::default(),
            connecting: Mutex::default(),
            failed: RefCell::default(),
        }
    }

    /// Connects at once, and moves on to the next endpoint whenever the connection breaks.
    pub async fn open(options: &Options, number: usize) -> Result<Rc<Slot>, Status> {
        let mut slot = Slot::fixed(options, number);
        slot.channel().await?;
        slot.moves_on = true;
        Ok(Rc::new(slot))
    }

    /// What admits the writes of its connections.
    pub fn gate(&self) -> Option<&Gate> {
        self.options.shared.as_deref()
    }

    /// Drops the connection. The next call reconnects.
    pub fn close(&self) {
        self.channel.take();
    }

    pub async fn call<T>(
        &self,
        call: impl AsyncFnOnce(Channel) -> Result<T, Status>,
    ) -> Result<T, Status> {
        within(CALL_LIMIT, async { call(self.channel().await?).await }).await
    }

    /// The connection, unless it is broken.
    pub fn usable(&self) -> Option<Channel> {
        let channel = self.channel.borrow();
        channel.as_ref().filter(|c| c.broken().is_none()).cloned()
    }

    /// Returns the connection, reconnecting if it is broken.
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
        self.number
            .set(self.number.get() + usize::from(self.moves_on));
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
