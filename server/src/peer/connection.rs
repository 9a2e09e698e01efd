//! One established connection to a member: who is at its other end, and the calls that wait for a
//! response on it.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use engine::env::signal::Notify;
use engine::env::task::sleep;
use engine::error::{Error, check_response_size};
use engine::format::standing::Standing;
use engine::group::Timing;
use engine::memory::{Charge, Ledger, Pressure, Purpose};
use engine::node::cores::context::CoreContext;
use engine::node::cores::message::{PeerMessage, Position, peer_wire};
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{Either, select};
use rustc_hash::FxHashMap;

use super::call_head::CallHead;
use super::frame::{self, Frame, Kind};
use super::hello::{Hello, Lane, STANDINGS};
use super::outbox::Outbox;
use super::refusal::refusal;
use crate::grpc::{Code, Reply, Status};
use crate::metrics::peer::LinkCounters;

/// A response may grow to this multiple of the memory that it leaves.
const ROOM_MULTIPLE: u64 = 4;

/// A leader remembers so many writes of a connection for [`Connection::remind`]. So no more may be
/// open, and a further one waits as it does for a connection.
pub const OPEN_WRITES_MAX: usize = 8192;

/// A request's timeout has so many rounds of [`Connection::remind`].
const REMINDERS_IN_REQUEST: u32 = 14;

const NO_MEMORY: &str = "the call was executed, but there is not enough memory for its response \
                         at this member: ask for less, or ask the leader";

/// A response, with the leader's position if it has sent one.
pub type Answer = Result<(Reply, Option<Position>), Status>;

/// How a forwarded call has ended.
pub enum Ended {
    Answered(Answer),
    /// The leader has sent no response, and this member's log shows the write settled at this
    /// revision.
    Logged(i64),
}

/// A call that awaits its response.
struct Awaited {
    sender: oneshot::Sender<Answer>,
    /// The parts of the response so far, and their size.
    parts: Vec<Bytes>,
    bytes: u64,
    position: Option<Position>,
    /// Makes the cache give way to the parts that may follow.
    wanted: Option<Charge>,
    has_origin: bool,
}

pub struct Connection {
    /// The run ID of the process at the other end.
    pub run: u64,
    /// The core that the hello named.
    pub core: u16,
    pub lane: Lane,
    pub is_dialed: bool,
    pub outbox: Rc<Outbox>,
    /// The ID of that process's data directory, if it says that this is the member's home.
    pub home: Cell<Option<u64>>,
    /// Whether it has been open long enough for this node's own dialing to have succeeded.
    pub is_settled: Cell<bool>,
    /// The token of the last ping that was answered.
    pub last_pong: Cell<u64>,
    /// Why this node ends the connection.
    pub closed: Cell<Option<&'static str>>,
    /// What the other end has said of itself, until its process counts as the member.
    pub standing: Cell<Option<Box<Standing>>>,
    /// Notified when a write with an origin is sent.
    write_sent: Notify,
    /// Whether the other end's protocol version has standings and origins.
    takes_standings: bool,
    /// Calls awaiting a response, by token.
    calls: RefCell<FxHashMap<u64, Awaited>>,
    last_token: Cell<u64>,
}

impl Connection {
    /// A connection to the process `run` that began with `hello`, sent by either side. In one
    /// from this side, the newest version must be the agreed one.
    pub fn new(hello: &Hello, run: u64, is_dialed: bool, counters: Arc<LinkCounters>) -> Rc<Self> {
        let takes_standings = hello.newest >= STANDINGS;
        // A process of the previous release says nothing, and is not refused for its predecessor.
        let silence = Standing {
            process: run,
            ..Standing::default()
        };
        let is_silent = !takes_standings && hello.lane != Lane::Backup;
        Rc::new(Self {
            standing: Cell::new(is_silent.then(|| silence.into())),
            takes_standings: takes_standings && hello.lane != Lane::Backup,
            run,
            core: hello.core,
            lane: hello.lane,
            is_dialed,
            outbox: Rc::new(Outbox::new(counters)),
            home: Cell::new(None),
            is_settled: Cell::new(false),
            last_pong: Cell::new(0),
            closed: Cell::new(None),
            write_sent: Notify::default(),
            calls: RefCell::default(),
            last_token: Cell::new(frame::CALL_TOKEN_BITS),
        })
    }

    pub fn is_open(&self) -> bool {
        self.closed.get().is_none()
    }

    /// Queues an engine message, or drops it if the queue is full.
    pub fn send_message(&self, message: PeerMessage) {
        let is_new = matches!(
            message,
            PeerMessage::Standing(_)
                | PeerMessage::WentBack { .. }
                | PeerMessage::CloseWrites { .. }
        );
        if is_new && !self.takes_standings {
            return;
        }
        self.outbox
            .push(Kind::Engine, 0, &peer_wire::encode(&message));
    }

    /// Forwards a call. `None` if it was not sent. Dropping the future cancels the remote call.
    pub async fn call(
        &self,
        head: CallHead,
        message: Bytes,
        context: &CoreContext,
    ) -> Option<Ended> {
        // After a downgrade, a member that lags may not know yet that the leader is of 0.5.0.
        let takes_write = self.takes_standings && self.calls.borrow().len() < OPEN_WRITES_MAX;
        if head.origin.is_some() && !takes_write {
            return None;
        }
        let token = self.last_token.get() + 1;
        self.last_token.set(token);
        if !self
            .outbox
            .push(Kind::Call, token, &[head.encode(), message])
        {
            return None;
        }
        self.outbox.awaits_answers.set(true);
        let (sender, receiver) = oneshot::channel();
        let (parts, bytes) = (Vec::new(), 0);
        let awaited = Awaited {
            sender,
            parts,
            bytes,
            position: None,
            wanted: None,
            has_origin: head.origin.is_some(),
        };
        self.calls.borrow_mut().insert(token, awaited);
        let _asked = CallGuard(self, token);
        // If the connection is lost, the outcome of the call is unknown.
        let answer = receiver.map(|it| it.unwrap_or_else(|_| Err(Error::LeaderChanged.into())));
        let Some(origin) = head.origin else {
            return Some(Ended::Answered(answer.await));
        };
        self.write_sent.notify();
        Some(
            match select(answer, pin!(context.wait_for_unanswered(origin.id))).await {
                Either::Left((answer, _)) => Ended::Answered(answer),
                Either::Right((Err(error), _)) => Ended::Answered(Err(error.into())),
                Either::Right((Ok(revision), _)) => {
                    // The leader has nothing to cancel.
                    self.calls.borrow_mut().remove(&token);
                    Ended::Logged(revision)
                }
            },
        )
    }

    /// Waits until writes have awaited their end for a while, and asks the leader to respond to
    /// them, since this member may be unable to apply its logs. Returns whether no byte has arrived
    /// in that while.
    pub async fn remind(&self, timing: Timing) -> bool {
        while self.writes_through(u64::MAX).is_empty() {
            self.write_sent.notified().await;
        }
        let (reads, last) = (self.outbox.reads.get(), self.last_token.get());
        sleep(timing.request() / REMINDERS_IN_REQUEST).await;
        let late = self.writes_through(last);
        for token in &late {
            self.outbox.push(Kind::Remind, *token, &[]);
        }
        !late.is_empty() && self.outbox.reads.get() == reads
    }

    /// The tokens up to `last` of the writes with an origin that have not ended, ascending.
    fn writes_through(&self, last: u64) -> Vec<u64> {
        let calls = self.calls.borrow();
        let writes = calls
            .iter()
            .filter(|(token, call)| call.has_origin && **token <= last);
        let mut tokens = Vec::from_iter(writes.map(|(token, _)| *token));
        tokens.sort_unstable();
        tokens
    }

    /// Passes a response, a part of one, a position or a refusal to its call.
    pub fn answered(&self, mut frame: Frame, memory: &Arc<Ledger>) {
        let Some(mut call) = self.calls.borrow_mut().remove(&frame.token) else {
            return;
        };
        call.bytes += frame.payload.len() as u64;
        let answer = match (frame.kind, check_response_size(call.bytes)) {
            (_, Err(error)) => Err(error.into()),
            // The leader may have more memory, and has not said how much is still to come.
            (Kind::Part, _)
                if call.bytes / ROOM_MULTIPLE > memory.room()
                    || memory.pressure() == Pressure::Overdrawn =>
            {
                Err(memory.refuse(Status::new(Code::ResourceExhausted, NO_MEMORY)))
            }
            (Kind::Part, _) => {
                // The frame shares a buffer of up to twice its size.
                call.parts.push(Bytes::copy_from_slice(&frame.payload));
                let more = ROOM_MULTIPLE * call.bytes;
                call.wanted = (!memory.fits(more)).then(|| memory.charge(Purpose::Wanted, more));
                return drop(self.calls.borrow_mut().insert(frame.token, call));
            }
            (Kind::Position, _) => {
                call.position = frame::decode_position(frame.payload);
                return drop(self.calls.borrow_mut().insert(frame.token, call));
            }
            (Kind::Answer, _) if call.parts.is_empty() => Ok((frame.payload.into(), call.position)),
            (Kind::Answer, _) => {
                let pieces = call.parts.into_iter().chain([frame.payload]);
                Ok((Reply::from_pieces(pieces), call.position))
            }
            _ => Err(refusal(&mut frame.payload)),
        };
        let _ = call.sender.send(answer);
    }

    pub fn has_calls(&self) -> bool {
        !self.calls.borrow().is_empty()
    }

    /// Discards queued frames and fails all pending calls.
    pub fn drop_all(&self) {
        self.outbox.clear();
        self.calls.take();
    }
}

/// Cancels the call with this token when dropped.
struct CallGuard<'a>(&'a Connection, u64);

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        if self.0.calls.borrow_mut().remove(&self.1).is_some() {
            self.0.outbox.push(Kind::Cancel, self.1, &[]);
        }
    }
}
