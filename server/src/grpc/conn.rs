//! One HTTP/2 connection, in one task: `listen::conn` calls [`serve`] once the preface was seen.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::io;
use std::mem::take;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use engine::env::prefetch::prefetched;
use engine::env::task::boxed;
use engine::env::turn;
use engine::request::meter::Meter;
use futures::future::{Either, join};
use futures::stream::{FuturesUnordered, StreamExt};
use http2::{Code as H2Code, Connection, ConnectionError, poll_send_paced};
use runtime::seam::{Time, ns};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::context::{Client, Context, Deadlines, Node, next_connection};
use super::fairness::{Pace, STEP_WORK, TURN_WORK};
use super::http_request::Pages;
use super::liveness::{Liveness, Pings};
use super::receiving::{Head, Incoming, Receiving, set_waker};
use super::service::Service;
use super::transport::Transport;
use super::{call, gets, large_requests};
use crate::admission::Output;
use crate::admission::limits::{Limits, STALLED_WRITE_TIMEOUT};
use crate::net::drain::{Drain, Watch};
use crate::net::linger::{Rest, linger};

const READ_BYTES: usize = 64 << 10;

/// How often a connection looks again while one of its calls waits for what others hold.
const ROOM_EVERY: Duration = Duration::from_millis(500);

/// Reading pauses at this many unsent bytes, as backpressure on a peer that does not read.
const UNSENT_BYTES: usize = 1 << 20;

thread_local! {
    /// Read buffer shared by the core's connections. Each is done with it before the next one
    /// reads.
    static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// Serves a connection until it closes. `begun` holds the bytes already read, starting with the
/// HTTP/2 preface. `pages` handles non-gRPC requests. Fails with `TimedOut` for an unresponsive
/// peer and `InvalidData` for a protocol violation.
pub async fn serve<S: Service, T: Time, IO: AsyncRead + AsyncWrite + Unpin>(
    node: Rc<Node<S, T>>,
    begun: &[u8],
    io: IO,
    client: Client,
    drain: Drain,
    pages: Option<Pages>,
) -> io::Result<()> {
    let now = node.time.now_ns();
    let connection = next_connection();
    let link = Transport::new(&node.admission, &node.counters, connection);
    let context = Rc::new(Context {
        connection,
        waiting_writes: Meter::within(&node.admission.writes.waiting_weights),
        window_writes: Rc::default(),
        node,
        link,
        deadlines: Deadlines::default(),
        drain,
        client,
        pages,
    });
    let begin = |work| match work {
        Work::Call(id, head) => Either::Left(prefetched(|| call::run(context.clone(), id, head))),
        Work::Gets(rows) => Either::Right(boxed(|| gets::run(&context, rows))),
    };
    let mut pace = Pace::new(&context.node.kept);
    pace.keep(begun);
    let mut driver = Driver {
        context: &context,
        io,
        limits: &context.node.limits,
        time: &context.node.time,
        watch: context.drain.watch(),
        calls: FuturesUnordered::new(),
        begin,
        life: Liveness::new(now),
        pings: Pings::default(),
        pace,
        timer: None,
        is_held_back: false,
        opened: Vec::new(),
    };
    let served = poll_fn(|cx| driver.poll_turn(cx)).await;
    let Driver { io, calls, .. } = driver;
    let closed = async {
        let io = io;
        if served.is_ok() {
            linger(io, &context.node.time, Rest::LITTLE, &context.drain).await;
        }
    };
    join(closed, cancel(&context, calls)).await;
    served
}

/// Cancels the open `calls` of a connection that has ended, and waits for the writes that go on.
async fn cancel<S, T: Time>(context: &Context<S, T>, mut calls: FuturesUnordered<impl Future>) {
    let (node, link, mut opened) = (&context.node, &context.link, Vec::new());
    let mut incoming = Incoming::sending(&link.intake, &mut opened);
    (link.h2.borrow_mut()).reset_all(H2Code::CANCEL, &mut incoming);
    link.intake.held.count();
    (node.admission.responses).count(&link.account.unread, node.time.now_ns());
    let drain = context.drain.watch();
    poll_fn(|cx| {
        context.deadlines.set_now(node.time.now_ns());
        link.turn.begin();
        while !link.turn.is_over() {
            match calls.poll_next_unpin(cx) {
                Poll::Ready(Some(_)) => {}
                Poll::Ready(None) => return Poll::Ready(()),
                Poll::Pending => return drain.poll(cx),
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

fn has_read_enough(h2: &Connection<Receiving>) -> bool {
    h2.work() >= TURN_WORK || h2.work() >= STEP_WORK && turn::is_over()
}

/// Processes as many of `bytes` as fit in this turn, and returns their number.
fn receive_in_steps(
    h2: &mut Connection<Receiving>,
    bytes: &[u8],
    incoming: &mut Incoming<'_>,
) -> Result<usize, ConnectionError> {
    let mut taken = 0;
    let work_before = h2.work();
    loop {
        taken += h2.receive_some(
            &bytes[taken..],
            TURN_WORK.min(h2.work() + STEP_WORK),
            incoming,
        )?;
        // Payload is only copied, and to keep it for the next turn would be a copy too.
        let is_payload = h2.work() - work_before <= taken + taken / 2;
        if taken == bytes.len() || h2.work() >= TURN_WORK || !is_payload && has_read_enough(h2) {
            return Ok(taken);
        }
    }
}

/// What has a future of its own.
enum Work<'a> {
    Call(u32, Head),
    Gets(Vec<gets::Row<'a>>),
}

struct Driver<'a, S, T: Time, IO, F, B> {
    context: &'a Rc<Context<S, T>>,
    limits: &'a Limits,
    time: &'a T,
    watch: Watch,
    calls: FuturesUnordered<F>,
    begin: B,
    life: Liveness,
    pings: Pings,
    pace: Pace,
    timer: Option<(u64, Pin<Box<T::Sleep>>)>,
    /// Reading was paused in this turn because too much output was unsent.
    is_held_back: bool,
    opened: Vec<(u32, Head)>,
    io: IO,
}

impl<'a, S, T, IO, F, B> Driver<'a, S, T, IO, F, B>
where
    S: Service,
    T: Time,
    IO: AsyncRead + AsyncWrite + Unpin,
    F: Future<Output = ()>,
    B: Fn(Work<'a>) -> F,
{
    fn poll_turn(&mut self, cx: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        let link = self.context.link.clone();
        if Rc::strong_count(&self.context.window_writes) > 1 {
            turn::step_back();
        }
        link.in_turn.set(true);
        let result = self.turn(cx);
        link.in_turn.set(false);
        if result.is_pending() {
            set_waker(&mut link.waker.borrow_mut(), cx);
        }
        result
    }

    /// Runs one turn: reads the available input, polls the calls and sends their responses.
    fn turn(&mut self, cx: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        let now = self.time.now_ns();
        self.context.deadlines.set_now(now);
        let link = self.context.link.clone();
        link.h2.borrow_mut().begin_turn();
        link.coded.set(0);
        link.turn.begin();
        self.give_up(now)?;
        self.poll_drain(now, cx);
        let was_behind = link.turn.unbegun.get() > 0;
        self.is_held_back = false;
        let read = match was_behind {
            true => Poll::Pending,
            false => SCRATCH.with_borrow_mut(|scratch| self.poll_read(scratch, now, cx)),
        };
        // The client may have opened its window.
        link.account.wake_waiting();
        self.begin_opened();
        if read.is_pending() {
            while let Poll::Ready(Some(())) = self.calls.poll_next_unpin(cx) {
                if link.turn.is_over() {
                    break;
                }
            }
        }
        if link.turn.is_over() || was_behind {
            // Calls are still runnable, or the socket was not polled and will not wake this task.
            cx.waker().wake_by_ref();
        }
        self.grant_credit();
        let sent = self.poll_send(cx);
        if self.is_held_back && link.h2.borrow().output().len() < UNSENT_BYTES {
            // The socket was not polled, and so does not wake this task.
            cx.waker().wake_by_ref();
        }
        match (read, sent) {
            (Poll::Ready(result), _) | (_, Poll::Ready(result @ Err(_))) => Poll::Ready(result),
            (_, sent) => {
                if sent.is_ready() && link.h2.borrow().is_finished() {
                    return Poll::Ready(Ok(()));
                }
                self.note_unsent(now, sent.is_pending());
                if link.account.unread.is_given_up.get() {
                    cx.waker().wake_by_ref();
                }
                self.poll_timers(now, cx)
            }
        }
    }

    /// Makes a future for each call that was opened, or for each batch of them.
    fn begin_opened(&mut self) {
        let (context, mut rows) = (&**self.context, Vec::new());
        let has_gets = gets::are_among(&self.opened);
        let begin = |work| {
            context.link.turn.unbegun.update(|calls| calls + 1);
            self.calls.push((self.begin)(work));
        };
        let mut opened = self.opened.drain(..);
        while let Some((id, head)) = opened.next() {
            if !has_gets {
                begin(Work::Call(id, head));
                continue;
            }
            if rows.capacity() == 0 {
                rows.reserve_exact(gets::ROWS_MAX.min(opened.len() + 1));
            }
            match gets::add(context, &mut rows, (id, head)) {
                Some(head) => begin(Work::Call(id, head)),
                None if rows.len() == gets::ROWS_MAX => begin(Work::Gets(take(&mut rows))),
                None => {}
            }
        }
        if !rows.is_empty() {
            begin(Work::Gets(rows));
        }
    }

    /// Reads and processes input. Returns `Ready` when the connection has ended.
    fn poll_read(
        &mut self,
        scratch: &mut [u8],
        now: u64,
        cx: &mut TaskContext<'_>,
    ) -> Poll<io::Result<()>> {
        let link = &self.context.link;
        let h2 = &mut *link.h2.borrow_mut();
        loop {
            self.is_held_back = h2.output().len() >= UNSENT_BYTES;
            if self.is_held_back {
                break;
            }
            if has_read_enough(h2) {
                cx.waker().wake_by_ref();
                break;
            }
            let kept = self.pace.take();
            let read_len = self.context.node.kept.read_len(scratch.len());
            let mut buf = ReadBuf::new(&mut scratch[..read_len]);
            let bytes = if kept.is_empty() {
                match Pin::new(&mut self.io).poll_read(cx, &mut buf) {
                    Poll::Pending => break,
                    Poll::Ready(Err(e)) => return Poll::Ready(Err(e)),
                    Poll::Ready(Ok(())) if buf.filled().is_empty() => return Poll::Ready(Ok(())),
                    Poll::Ready(Ok(())) => {}
                }
                self.life.last_read = now;
                self.life.pinged = None;
                buf.filled()
            } else {
                &kept[..]
            };
            let mut incoming = Incoming {
                intake: &link.intake,
                now_ns: now,
                has_pages: self.context.pages.is_some(),
                opened: &mut self.opened,
            };
            match receive_in_steps(h2, bytes, &mut incoming) {
                Ok(taken) => self.pace.keep(&bytes[taken..]),
                Err(broken) => {
                    h2.go_away(broken.code);
                    return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, broken)));
                }
            }
            if self.pace.is_block_too_much(h2.block_held()) {
                h2.drop_block();
                self.pace.is_block_too_much(h2.block_held());
            }
        }
        // Every response frame clears the ping strikes, not just every response: clients ping
        // during long responses to estimate the bandwidth-delay product.
        self.pings.has_answered |= h2.take_has_sent();
        for _ in 0..h2.take_pings() {
            let has_calls = h2.open_streams() > 0;
            let min_time = self.limits.ping_min_time;
            let is_one_too_many = self.pings.is_one_too_many(now, min_time, has_calls);
            if is_one_too_many && !self.context.client.may_ping {
                h2.go_away_with_debug_data(H2Code::ENHANCE_YOUR_CALM, b"too_many_pings");
                return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
            }
        }
        self.life.has_peer_settings |= h2.has_peer_settings();
        // The frame timeout does not run while this side has paused reading.
        let may_blame = h2.output().len() < UNSENT_BYTES && !self.pace.is_behind();
        let unfinished = h2.unfinished().filter(|_| may_blame);
        self.life.note_unfinished(unfinished, now);
        Poll::Pending
    }

    /// Writes as much as the socket accepts. Returns `Pending` while output remains.
    fn poll_send(&mut self, cx: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        let link = &self.context.link;
        let h2 = &mut *link.h2.borrow_mut();
        let mut incoming = Incoming::sending(&link.intake, &mut self.opened);
        let before = h2.written();
        let pace = |bytes, cx: &TaskContext<'_>| {
            let paced = link.send_class.poll_write(before + bytes, bytes, cx);
            // It is this side that holds up the rest.
            self.life.stalled.take_if(|_| paced.is_pending());
            paced
        };
        poll_send_paced(h2, &mut self.io, &mut incoming, cx, pace)
    }

    fn poll_drain(&mut self, now: u64, cx: &mut TaskContext<'_>) {
        if self.life.draining.is_none() && self.watch.poll(cx).is_ready() {
            self.life.draining = Some(now);
            self.context.link.h2.borrow_mut().leave();
        }
    }

    /// Lets large messages in, and slows a connection that has many writes waiting. Without a
    /// leader those do not move, and the calls behind them must be heard in order to be refused.
    fn grant_credit(&self) {
        let (link, waiting) = (&self.context.link, self.context.waiting_writes.bytes());
        let h2 = &mut *link.h2.borrow_mut();
        large_requests::admit(&mut link.intake.large.borrow_mut(), h2, self.limits);
        let is_over = waiting > 0 && waiting > self.limits.connection_requests_max();
        h2.withhold_credit(is_over && !self.context.node.service.is_leader_missing());
    }

    /// Carries out a pending eviction: drops this connection's buffered requests or stalled
    /// responses.
    fn give_up(&mut self, now: u64) -> Result<(), io::Error> {
        let link = &self.context.link;
        if link.intake.held.take_eviction() {
            link.evict_requests();
        }
        if !link.account.unread.is_given_up.take() || link.unread() == 0 {
            return Ok(());
        }
        let h2 = &mut *link.h2.borrow_mut();
        let is_stalled = link.account.unread.is_stalled(now);
        if is_stalled && h2.queued() == 0 {
            // The client is not even reading the output buffer, so close the connection.
            return Err(io::ErrorKind::TimedOut.into());
        }
        let mut incoming = Incoming::sending(&link.intake, &mut self.opened);
        let is_chosen = |call: &Receiving| is_stalled || call.is_stalled(now);
        h2.reset_waiting(H2Code::ENHANCE_YOUR_CALM, &mut incoming, is_chosen);
        Ok(())
    }

    /// Updates the unread-bytes accounting and the write stall timer at the end of a turn.
    fn note_unsent(&mut self, now: u64, full: bool) {
        let link = &self.context.link;
        let queued = link.unread();
        if queued == 0 {
            link.send_class.note_all_sent();
        }
        link.intake.held.count();
        let responses = &self.context.node.admission.responses;
        responses.count(&link.account.unread, now);
        responses.evict_stalled(now);
        self.context.node.service.relieve_memory();
        link.account.wake_waiting();
        self.life.stalled = match self.life.stalled {
            Some((since, then)) if full && queued >= then => Some((since, then)),
            _ if full => Some((now, queued)),
            _ => None,
        };
    }

    /// Returns `Ready` if a timeout closes the connection. Otherwise arms the timer.
    fn poll_timers(&mut self, now: u64, cx: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        let next = match self.next_event(now, cx) {
            Ok(next) => next,
            Err(kind) => {
                self.context.link.h2.borrow_mut().go_away(H2Code::NO_ERROR);
                let _ = self.poll_send(cx);
                return Poll::Ready(kind.map_or(Ok(()), |kind| Err(kind.into())));
            }
        };
        // Keep an earlier timer: a spurious turn is cheaper than re-arming for every call.
        if self.timer.as_ref().is_none_or(|(at, _)| *at > next) {
            let sleep = self.time.sleep(Duration::from_nanos(next - now));
            self.timer = Some((next, Box::pin(sleep)));
        }
        if let Some((_, sleep)) = &mut self.timer
            && sleep.as_mut().poll(cx).is_ready()
        {
            self.timer = None;
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Returns the time of the next timer event. `Err` closes the connection: with the given error
    /// kind, or cleanly if `None`.
    fn next_event(
        &mut self,
        now: u64,
        cx: &mut TaskContext<'_>,
    ) -> Result<u64, Option<io::ErrorKind>> {
        let limits = self.limits;
        let mut next = self.poll_keepalive(now, cx)?;
        let (life, late) = (&self.life, Some(io::ErrorKind::TimedOut));
        let unfinished = life.unfinished.map(|(_, since)| since);
        let stalled = life.stalled.map(|(since, _)| since);
        let greeting = (!life.has_peer_settings).then_some(life.begun);
        for (since, limit, kind) in [
            (greeting, limits.handshake_timeout, late),
            (unfinished, limits.frame_timeout, late),
            (life.draining, limits.drain_timeout, None),
            (stalled, STALLED_WRITE_TIMEOUT, late),
        ] {
            let Some(since) = since else { continue };
            let end = since.saturating_add(ns(limit));
            if now >= end {
                return Err(kind);
            }
            next = next.min(end);
        }
        if self.context.link.account.waits_for_others() || self.context.waiting_writes.bytes() > 0 {
            next = next.min(now.saturating_add(ns(ROOM_EVERY)));
        }
        if let Some(deadline) = self.context.deadlines.next() {
            next = next.min(deadline);
        }
        Ok(next.max(now))
    }

    /// Pings an idle peer. Returns the time of the next keepalive check.
    fn poll_keepalive(
        &mut self,
        now: u64,
        cx: &mut TaskContext<'_>,
    ) -> Result<u64, Option<io::ErrorKind>> {
        if let Some(pinged) = self.life.pinged {
            let end = pinged.saturating_add(ns(self.limits.keepalive_timeout));
            return match now < end {
                true => Ok(end),
                false => Err(Some(io::ErrorKind::TimedOut)),
            };
        }
        let last_read = self.life.last_read;
        let due = last_read.saturating_add(ns(self.limits.keepalive_interval));
        if now < due {
            return Ok(due);
        }
        self.context.link.h2.borrow_mut().ping();
        self.life.pinged = Some(now);
        // The ping is sent in the next turn.
        cx.waker().wake_by_ref();
        Ok(now.saturating_add(ns(self.limits.keepalive_timeout)))
    }
}

#[cfg(test)]
mod tests;
