//! The gets that one read of the socket has brought, as one batch. They share a future, the
//! confirmation of the leader, and one visit to each core. A get that the batch cannot answer from
//! memory goes on as any other call does, but is not confirmed again.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Poll, ready};

use bytes::Bytes;
use engine::env::turn;
use engine::limits::GET_ALLOWANCE_BYTES;
use engine::request::budget::Budget;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use runtime::seam::Time;

use super::call::{self, Request};
use super::context::{Context, Deadline};
use super::phases::Phases;
use super::receiving::Head;
use super::service::{Get, Service};
use super::transport::{Gone, UNCHARGED_BYTES_MAX};
use super::{Metadata, Method, Reply, Status};
use crate::admission::account::Need;
use crate::metrics::grpc::Begun;

const METHOD: Method = Method::KvRange;

/// A batch is answered in one poll, which has to fit a time slice.
pub(super) const ROWS_MAX: usize = 64;

/// A get in a batch.
pub(super) struct Row<'a> {
    id: u32,
    meta: Metadata,
    message: Bytes,
    get: Get,
    /// The number of its reply, once it is being read.
    place: Option<usize>,
    begun: Begun<'a>,
}

/// Whether the calls that were just `opened` may have gets to batch. A lone get shares nothing.
pub(super) fn are_among(opened: &[(u32, Head)]) -> bool {
    let mut ranges = (opened.iter()).filter(|(_, head)| matches!(head, Head::Call(METHOD, _)));
    ranges.nth(1).is_some()
}

/// Adds the call `id` to `rows` if it is a get whose request is complete. Returns any other.
pub(super) fn add<'a, S: Service, T: Time>(
    context: &'a Context<S, T>,
    rows: &mut Vec<Row<'a>>,
    (id, head): (u32, Head),
) -> Option<Head> {
    let Head::Call(METHOD, mut meta) = head else {
        return Some(head);
    };
    context.identify(&mut meta);
    let as_get = |message: &Bytes| {
        let is_fit = message.len() <= UNCHARGED_BYTES_MAX && context.check_deadline(&meta).is_ok();
        is_fit.then(|| context.node.service.as_get(message, &meta))?
    };
    let Some((message, get)) = context.link.take_request_if(id, as_get) else {
        return Some(Head::Call(METHOD, meta));
    };
    rows.push(Row {
        begun: context.count(METHOD, &meta),
        id,
        meta,
        message,
        get,
        place: None,
    });
    None
}

pub(super) async fn run<'a, S: Service, T: Time>(context: &'a Context<S, T>, rows: Vec<Row<'a>>) {
    poll_fn(|cx| context.link.turn.poll_left(cx)).await;
    context.link.turn.begun();
    let phases = Phases::new(context.deadlines.now());
    phases.restart(context.deadlines.now());
    let mut batch = Batch {
        context,
        rows,
        left: Vec::new(),
        phases,
    };
    batch.answer().await;
    let Batch {
        rows,
        mut left,
        phases,
        ..
    } = batch;
    left.extend(rows);
    context.link.turn.unbegun.update(|calls| calls + left.len());
    let go_on = async |mut row: Row<'a>| {
        row.meta.is_confirmed = true;
        let (mut request, phases) = (Request::new(row.message), phases.clone());
        let call = (&mut request, &phases);
        let code = call::unary(context, METHOD, &row.meta, row.id, call).await;
        row.begun.end(code);
    };
    let left = FuturesUnordered::from_iter(left.into_iter().map(go_on));
    left.collect::<()>().await;
}

struct Batch<'a, S, T> {
    context: &'a Context<S, T>,
    /// The gets that it may still answer.
    rows: Vec<Row<'a>>,
    /// The gets that it has looked for in vain.
    left: Vec<Row<'a>>,
    phases: Phases,
}

impl<S: Service, T: Time> Batch<'_, S, T> {
    /// The gets that remain afterwards have to go on alone.
    async fn answer(&mut self) -> Option<()> {
        let (context, confirmed) = (self.context, self.context.node.service.confirm_gets());
        let current = match self.wait_for(pin!(confirmed)).await? {
            Ok(current) => current,
            Err(status) => {
                let times = (&self.phases, context.node.time.now_ns());
                let fail = |row: Row<'_>| row.end(context, Err(status.clone()), times);
                self.rows.drain(..).for_each(fail);
                return None;
            }
        };
        // Nothing watches the deadlines of the gets that are left until they go on alone.
        while self.left.is_empty() {
            let first = self.rows.first()?.id;
            let room = context.link.account.wait(Need::Allowance, first, 0);
            self.wait_for(pin!(room)).await?.ok()?;
            self.answer_admitted(current).await?;
        }
        None
    }

    /// Reads as many of the next gets as the connection has room for. `None` if that is none.
    async fn answer_admitted(&mut self, current: i64) -> Option<()> {
        let context = self.context;
        let admit = |row: &Row<'_>| context.link.account.try_admit(row.id, GET_ALLOWANCE_BYTES);
        let mut allowances = Vec::with_capacity(self.rows.len());
        allowances.extend(self.rows.iter().map_while(admit));
        allowances.first()?;
        let admitted = self.rows[..allowances.len()].iter_mut().enumerate();
        let gets = Vec::from_iter(admitted.map(|(place, row)| {
            row.place = Some(place);
            &row.get
        }));
        let read = context.node.service.get_each(&gets, current);
        let mut replies = self.wait_for(pin!(read)).await?;
        drop(allowances);
        let times = (&self.phases, context.node.time.now_ns());
        let asked = self.rows.partition_point(|row| row.place.is_some());
        for row in self.rows.drain(..asked) {
            match row.place.and_then(|place| replies[place].take()) {
                Some(reply) => row.end(context, Ok(reply), times),
                None => self.left.push(row),
            }
        }
        context.link.turn.look();
        Some(())
    }

    /// Meanwhile ends each get whose client has left or whose deadline has passed. `None` once that
    /// is all of them.
    async fn wait_for<R>(&mut self, mut work: Pin<&mut impl Future<Output = R>>) -> Option<R> {
        let (context, mut deadline) = (self.context, None);
        poll_fn(|cx| {
            ready!(context.link.turn.poll_left(cx));
            turn::name_call(METHOD.name());
            let poll = || context.connection.enter(|| work.as_mut().poll(cx));
            if let Poll::Ready(output) = self.phases.poll(context.deadlines.now(), poll) {
                return Poll::Ready(Some(output));
            }
            let is_over = |row: &mut Row<'_>| {
                context.link.poll_gone(row.id, cx).is_ready()
                    || context.check_deadline(&row.meta).is_err()
            };
            for row in self.rows.extract_if(.., is_over) {
                let status = context.check_deadline(&row.meta).err();
                let times = (&self.phases, context.deadlines.now());
                row.end(context, Err(status.unwrap_or(Gone.into())), times);
            }
            if self.rows.is_empty() {
                return Poll::Ready(None);
            }
            // An open call is counted with the memory of a few rows.
            self.rows.shrink_to(4 * self.rows.len());
            let next_ns = self.rows.iter().filter_map(|it| it.meta.deadline_ns).min();
            let next = deadline.insert(Deadline::new(&context.deadlines, next_ns));
            assert!(next.poll(cx).is_pending(), "the late gets have ended");
            Poll::Pending
        })
        .await
    }
}

impl Row<'_> {
    fn end<S: Service, T: Time>(
        self,
        context: &Context<S, T>,
        answered: Result<Reply, Status>,
        (phases, now_ns): (&Phases, u64),
    ) {
        let mut request = Request::new(self.message);
        request.kind = context.node.service.classify(METHOD, &request.message);
        context.node.counters.method(METHOD).received.inc();
        let answered = answered.map(|reply| (reply, None));
        let call = (METHOD, &self.meta, self.id);
        let code = call::respond(context, call, (&request, phases), answered, || now_ns);
        self.begun.end(code);
    }
}
