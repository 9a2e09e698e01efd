//! Listens on the peer port before this member has a data directory. The members of a cluster keep
//! calling one that is missing, so their calls reveal a cluster that the flags do not name. Each
//! caller is refused as a stranger, and answers with its membership.

use std::io;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use engine::group::types::{Members, Peer};
use flume::{Receiver, Sender};
use runtime::executor::spawn_scheduled;
use runtime::listen::dual_stack_addr;
use runtime::local::Executor;
use runtime::tcp::CoalescedStream;
use runtime::timer::Sleep;
use rustix::net::{SocketFlags, accept_with};

use super::greeting::{self, Greeting, reject_connection};
use super::hello::{self, Hello};
use super::stream::{GREETING_MAX, within};
use super::{introduction, pages};
use crate::config::{Config, Url};
use crate::grpc::Status;
use crate::net::endpoint;
use crate::tls::Tls;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Limit on both the open connections and the unread callers. A dropped caller calls again.
const CALLERS_MAX: usize = 64;

/// A member of some cluster that called this address.
#[derive(Debug)]
pub struct Caller {
    pub hello: Hello,
    pub members: Members,
    /// See [`introduction::token_digest`].
    pub token: u64,
}

impl Caller {
    /// The member that the caller expects at this address.
    pub fn expected(&self) -> Option<&Peer> {
        self.members.peers.get(&self.hello.to)
    }

    /// Whether it is known to have been started with another `--initial-cluster-token`.
    pub fn has_other_token(&self, own: u64) -> bool {
        ![0, own].contains(&self.token)
    }
}

/// Returns the page at a path.
pub type MorePages = Arc<dyn Fn(&str) -> Option<Vec<u8>> + Send + Sync>;

/// The open peer ports. Dropping this frees them.
pub struct Callers {
    received: Receiver<Caller>,
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Callers {
    /// Listens on `--listen-peer-urls`. An address that cannot be bound is skipped here and
    /// reported when the node starts.
    pub fn listen(config: &Config, tls: Option<&Arc<Tls>>) -> Self {
        Self::listen_with(config, tls, Arc::new(|_| None))
    }

    /// Like [`Callers::listen`], and also serves `more`.
    pub fn listen_with(config: &Config, tls: Option<&Arc<Tls>>, more: MorePages) -> Self {
        let ports = config
            .flags
            .listen_peer_urls
            .iter()
            .filter_map(|url| Some((bind(url)?, tls.filter(|_| url.is_tls()).cloned())));
        let ports: Vec<Port> = ports.collect();
        let (sender, received) = flume::bounded(CALLERS_MAX);
        let is_over = Arc::new(AtomicBool::new(false));
        let seen = is_over.clone();
        let serving = move || {
            if let Err(error) = serve(&ports, &sender, &more, &seen) {
                tracing::warn!(%error, "cannot listen for peer connections");
            }
        };
        Self {
            received,
            is_over,
            thread: thread::Builder::new().spawn(serving).ok(),
        }
    }

    /// Returns the first caller that `is_wanted`, or `None` after `limit`.
    pub fn find(&self, limit: Duration, is_wanted: impl Fn(&Caller) -> bool) -> Option<Caller> {
        let end = Instant::now() + limit;
        while Instant::now() < end {
            match self.received.recv_timeout(POLL_INTERVAL) {
                Ok(caller) if is_wanted(&caller) => return Some(caller),
                Err(flume::RecvTimeoutError::Disconnected) => thread::sleep(POLL_INTERVAL),
                Ok(_) | Err(flume::RecvTimeoutError::Timeout) => {}
            }
        }
        None
    }
}

impl Drop for Callers {
    fn drop(&mut self) {
        self.is_over.store(true, Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Not an executor's listener, which io_uring may keep bound for a while after it is closed.
type Port = (OwnedFd, Option<Arc<Tls>>);

fn bind(url: &Url) -> Option<OwnedFd> {
    let socket: OwnedFd = match url.socket() {
        Some(path) => endpoint::bind_file(path).ok()?.into(),
        None => TcpListener::bind(dual_stack_addr(url.bind_addr().ok()?))
            .ok()?
            .into(),
    };
    rustix::io::ioctl_fionbio(&socket, true).ok()?;
    Some(socket)
}

fn serve(
    ports: &[Port],
    callers: &Sender<Caller>,
    more: &MorePages,
    is_over: &AtomicBool,
) -> io::Result<()> {
    let accept = || {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let of = |(socket, tls): &Port| Some((accept_with(socket, flags).ok()?, tls.clone()));
        ports.iter().find_map(of)
    };
    // Usually nobody calls, and an executor would take locked memory from the cores.
    let mut next = accept();
    while next.is_none() {
        if is_over.load(Relaxed) {
            return Ok(());
        }
        thread::sleep(POLL_INTERVAL);
        next = accept();
    }
    Executor::new(Duration::ZERO)?.block_on(async {
        let callers = Rc::new(callers.clone());
        while !is_over.load(Relaxed) {
            if let Some((socket, tls)) = next.filter(|_| Rc::strong_count(&callers) <= CALLERS_MAX)
            {
                let (callers, greeting) = (callers.clone(), greet(socket, tls, more.clone()));
                drop(spawn_scheduled(async move {
                    if let Ok(Some(caller)) = within(GREETING_MAX, greeting).await {
                        let _ = callers.try_send(caller);
                    }
                }));
            }
            Sleep::new(POLL_INTERVAL).await;
            next = accept();
        }
    });
    Ok(())
}

/// Returns the member that called, or `None` for an HTTP request.
async fn greet(
    socket: OwnedFd,
    tls: Option<Arc<Tls>>,
    more: MorePages,
) -> io::Result<Option<Caller>> {
    let (mut wire, greeting) =
        greeting::greet(CoalescedStream::new(socket)?, tls.as_deref()).await?;
    let io = wire.io();
    let hello = match greeting {
        Greeting::Member(hello, _) => hello,
        Greeting::Page(path) => {
            return pages::answer_without_data(io, &path, more(&path))
                .await
                .map(|()| None);
        }
        // Its membership cannot be read, but its hello says whom it expects.
        Greeting::Incompatible(hello) => {
            let (members, token) = Default::default();
            return Ok(Some(Caller {
                hello,
                members,
                token,
            }));
        }
    };
    let why = Status::new(
        hello::STRANGER,
        "the member at this address has no data yet",
    );
    reject_connection(io, &why).await;
    let (members, token) = introduction::receive(io).await?;
    Ok(Some(Caller {
        hello,
        members,
        token,
    }))
}
