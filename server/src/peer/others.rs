//! The peers as the threads beside the executors know and dial them.

use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use super::hello::Hello;
use super::stream::{self, Blocking};
use super::upgrade;
use crate::config::Url;
use crate::tls::Tls;

/// Connect, read and write timeout.
const PATIENCE: Duration = Duration::from_secs(1);

/// A peer's URLs and the hello to send to it.
#[derive(Clone, Debug)]
pub struct Other {
    pub hello: Hello,
    pub urls: Vec<Url>,
    /// Whether the cluster's level shows that it knows [`Lane::Sentinel`].
    pub takes_sentinels: bool,
}

/// The peer list, kept up to date by core 0.
#[derive(Clone, Debug, Default)]
pub struct Others(Arc<Mutex<Vec<Other>>>);

impl Others {
    pub fn set(&self, others: Vec<Other>) {
        *self.get() = others;
    }

    pub(super) fn get(&self) -> MutexGuard<'_, Vec<Other>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn named() -> thread::Builder {
    thread::Builder::new().name("stoa-heartbeat".to_owned())
}

/// Opens a connection up to its hello, as [`stream::connect_blocking`] returns it.
pub(super) fn connect(
    other: &Other,
    tls: Option<&Tls>,
) -> io::Result<(Box<dyn Blocking>, OwnedFd)> {
    let open = |url: &Url, to| -> io::Result<_> {
        let (mut io, socket) = stream::connect_blocking((url, &to), tls, PATIENCE)?;
        io.write_all(&upgrade::request(url))?;
        io.flush()?;
        let head = client::http1::read_head(&mut io, PATIENCE)?;
        upgrade::check_response(&head).map(|()| (io, socket))
    };
    let at = |url: &Url| {
        url.destinations()
            .into_iter()
            .find_map(|to| open(url, to).ok())
    };
    let found = other.urls.iter().find_map(at);
    found.ok_or_else(|| io::ErrorKind::NotConnected.into())
}
