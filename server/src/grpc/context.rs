//! State shared by the connections of a core, and by the calls of a connection.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Poll, Waker};

use engine::request::connection::ConnectionId;
use engine::request::meter::Meter;

use super::fairness::BufferedInput;
use super::http_request::Pages;
use super::slow_log::SlowLog;
use super::transport::Transport;
use crate::admission::{Admission, Limits, MemberAdmission};
use crate::metrics::Counters;
use crate::net::drain::Drain;

pub struct Node<S, T> {
    pub service: S,
    pub time: T,
    pub limits: Limits,
    pub admission: Admission,
    pub counters: Arc<Counters>,
    /// Bytes buffered for large, incomplete HTTP/1 request heads.
    pub heads: Rc<Meter>,
    /// Bytes buffered for incomplete HTTP/1 bodies and websocket messages.
    pub bodies: Rc<Meter>,
    pub(super) kept: BufferedInput,
    pub slow_log: SlowLog,
}

impl<S, T> Node<S, T> {
    /// The only core of a member.
    pub fn new(service: S, time: T, limits: Limits) -> Rc<Self> {
        let member = MemberAdmission::new(&limits);
        Self::of_member(service, time, limits, member)
    }

    /// All cores of a member need the same `member`, and clocks with the same origin.
    pub fn of_member(service: S, time: T, limits: Limits, member: MemberAdmission) -> Rc<Self> {
        Rc::new(Self {
            service,
            time,
            admission: Admission::new(&limits, member),
            limits,
            counters: Arc::default(),
            slow_log: SlowLog::default(),
            heads: Rc::default(),
            bodies: Rc::default(),
            kept: BufferedInput::default(),
        })
    }
}

/// Numbers the connections of all cores.
pub(super) fn next_connection() -> ConnectionId {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    ConnectionId(NEXT.fetch_add(1, Relaxed))
}

pub(super) struct Context<S, T> {
    pub connection: ConnectionId,
    pub node: Rc<Node<S, T>>,
    pub link: Rc<Transport>,
    pub deadlines: Deadlines,
    /// The weights of the writes that wait for the window.
    pub waiting_writes: Rc<Meter>,
    /// Each write that waits for the window or runs in it holds a clone.
    pub window_writes: Rc<()>,
    pub drain: Drain,
    pub client: Client,
    /// Handler for non-gRPC requests, if this listener serves them.
    pub pages: Option<Pages>,
}

/// The remote end of a connection.
#[derive(Clone, Debug, Default)]
pub struct Client {
    pub address: Option<SocketAddr>,
    /// The name in the client certificate, if it serves as the user name.
    pub certified: Option<Arc<str>>,
    /// Whether the connection uses TLS.
    pub is_secured: bool,
    /// Whether the client is exempt from the ping rate limit.
    pub may_ping: bool,
}

impl From<Option<SocketAddr>> for Client {
    fn from(address: Option<SocketAddr>) -> Self {
        Self {
            address,
            certified: None,
            is_secured: false,
            may_ping: false,
        }
    }
}

/// The pending deadlines of a connection's calls, in monotonic nanoseconds.
#[derive(Debug, Default)]
pub struct Deadlines {
    now: Cell<u64>,
    seq: Cell<u64>,
    waiting: RefCell<BTreeMap<(u64, u64), Waker>>,
}

impl Deadlines {
    pub fn now(&self) -> u64 {
        self.now.get()
    }

    pub fn next(&self) -> Option<u64> {
        self.waiting.borrow().keys().next().map(|(at, _)| *at)
    }

    pub fn set_now(&self, now: u64) {
        self.now.set(now);
        while self.next().is_some_and(|at| at <= now) {
            let first = self.waiting.borrow_mut().pop_first();
            if let Some((_, waker)) = first {
                waker.wake();
            }
        }
    }
}

#[derive(Debug)]
pub struct Deadline<'a> {
    all: &'a Deadlines,
    at: Option<u64>,
    key: Option<(u64, u64)>,
}

impl<'a> Deadline<'a> {
    pub fn new(all: &'a Deadlines, at: Option<u64>) -> Self {
        Self { all, at, key: None }
    }

    /// Only the first poll leaves a waker, since that of a call never changes.
    pub fn poll(&mut self, cx: &mut std::task::Context<'_>) -> Poll<()> {
        let Some(at) = self.at else {
            return Poll::Pending;
        };
        if at <= self.all.now() {
            return Poll::Ready(());
        }
        self.key.get_or_insert_with(|| {
            let key = (at, self.all.seq.replace(self.all.seq.get() + 1));
            (self.all.waiting.borrow_mut()).insert(key, cx.waker().clone());
            key
        });
        Poll::Pending
    }
}

impl Drop for Deadline<'_> {
    fn drop(&mut self) {
        if let Some(key) = &self.key {
            self.all.waiting.borrow_mut().remove(key);
        }
    }
}
