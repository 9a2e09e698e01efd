//! A connection to one fixed endpoint that is opened on first use and after it breaks.

use std::cell::RefCell;
use std::time::Duration;

use tokio::sync::Mutex;

use super::{Channel, Options, Status, within};

pub const CALL_LIMIT: Duration = Duration::from_secs(60);

pub struct LazyChannel {
    options: Options,
    number: usize,
    channel: RefCell<Option<Channel>>,
    /// Ensures that only one caller dials at a time.
    dialling: Mutex<()>,
}

impl LazyChannel {
    /// Creates a lazy connection to the endpoint that `number` selects round-robin.
    pub fn new(options: &Options, number: usize) -> LazyChannel {
        LazyChannel {
            options: options.clone(),
            number,
            channel: RefCell::default(),
            dialling: Mutex::default(),
        }
    }

    fn open(&self) -> Option<Channel> {
        let channel = self.channel.borrow();
        channel.as_ref().filter(|c| c.broken().is_none()).cloned()
    }

    pub async fn channel(&self) -> Result<Channel, Status> {
        if let Some(channel) = self.open() {
            return Ok(channel);
        }
        let _dialling = self.dialling.lock().await;
        if let Some(channel) = self.open() {
            return Ok(channel);
        }
        let channel = Channel::connect(&self.options, self.number).await?;
        *self.channel.borrow_mut() = Some(channel.clone());
        Ok(channel)
    }

    /// Drops the connection. The next call reconnects.
    pub fn close(&self) {
        self.channel.borrow_mut().take();
    }

    pub async fn call<T>(
        &self,
        call: impl AsyncFnOnce(Channel) -> Result<T, Status>,
    ) -> Result<T, Status> {
        within(CALL_LIMIT, async { call(self.channel().await?).await }).await
    }
}
