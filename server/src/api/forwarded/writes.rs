//! The forwarded writes of one connection, in the order of their arrival. Most are
//! [plain](plain_write): those share one task, and get no response if their sender finds all of it
//! in the log. Any other write gets a task of its own.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use engine::env::activity::Activity;
use engine::env::task::spawn_as;
use engine::env::turn;
use engine::ids::Epoch;
use engine::mvcc::index::LOOKUPS;
use engine::node::frontend::writes::{Staged, StagedPut};
use engine::node::resources::in_flight::LoadReservation;
use futures::FutureExt;

use super::tasks::Tasks;
use super::{Call, reject};
use crate::api::plain_write;
use crate::grpc::{Metadata, Method};
use crate::peer::connection::OPEN_WRITES_MAX;
use crate::rpc::scan;

/// Dropping it ends its task.
pub(super) struct WriteQueue(Rc<Arrivals>);

#[derive(Default)]
struct Arrivals {
    /// By token.
    calls: RefCell<VecDeque<Call>>,
    /// The tokens of the writes whose sender wants a response after all.
    reminders: RefCell<Vec<u64>>,
    is_closed: Cell<bool>,
    task: Cell<Option<Waker>>,
}

impl WriteQueue {
    pub fn start(tasks: Rc<Tasks>) -> Self {
        let arrivals = Rc::new(Arrivals::default());
        let mut stager = Stager {
            arrivals: arrivals.clone(),
            tasks,
            staged: VecDeque::new(),
            unanswered: VecDeque::new(),
        };
        spawn_as(Activity::Request, poll_fn(move |cx| stager.poll_turn(cx)));
        Self(arrivals)
    }

    pub fn push(&self, call: Call) {
        self.0.calls.borrow_mut().push_back(call);
        self.wake();
    }

    /// Drops the write unless it has begun.
    pub fn cancel(&self, token: u64) {
        let calls = &mut *self.0.calls.borrow_mut();
        if let Ok(place) = calls.binary_search_by_key(&token, |call| call.token) {
            calls.remove(place);
        }
    }

    /// Has the write answered, if it was staged without a response.
    pub fn remind(&self, token: u64) {
        self.0.reminders.borrow_mut().push(token);
        self.wake();
    }

    fn wake(&self) {
        self.0.task.take().into_iter().for_each(Waker::wake);
    }
}

impl Drop for WriteQueue {
    fn drop(&mut self) {
        self.0.is_closed.set(true);
        self.wake();
    }
}

/// A write that waits for its revision to settle.
struct Awaited {
    token: u64,
    method: Method,
    put: StagedPut,
    _reservation: Option<LoadReservation>,
}

/// A write that was staged without a response.
struct Unanswered {
    token: u64,
    method: Method,
    epoch: Epoch,
    revision: i64,
}

struct Stager {
    arrivals: Rc<Arrivals>,
    tasks: Rc<Tasks>,
    /// In the order in which they end, except after a reminder.
    staged: VecDeque<Awaited>,
    /// The last ones, by token. They settle in this order, so those that are open are among them.
    unanswered: VecDeque<Unanswered>,
}

impl Stager {
    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.arrivals.is_closed.get() {
            return Poll::Ready(());
        }
        for token in self.arrivals.reminders.take() {
            self.await_unanswered(token);
        }
        let (mut has_spawned, mut taken) = (false, 0_usize);
        loop {
            if !self.respond_to_first(cx) {
                if taken.is_multiple_of(LOOKUPS) {
                    self.prefetch();
                }
                taken += 1;
                let Some(call) = self.arrivals.calls.borrow_mut().pop_front() else {
                    self.arrivals.task.set(Some(cx.waker().clone()));
                    return Poll::Pending;
                };
                if !plain_write::is_likely(&self.tasks.api, call.head.method, &call.message) {
                    self.tasks.spawn(call);
                    has_spawned = true;
                } else if has_spawned {
                    // The earlier writes begin first.
                    self.arrivals.calls.borrow_mut().push_front(call);
                    break;
                } else {
                    has_spawned = self.stage_or_spawn(call);
                }
            }
            if turn::is_over() {
                break;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Has the CPU fetch the index's nodes for the next writes.
    fn prefetch(&self) {
        let calls = self.arrivals.calls.borrow();
        let next = calls.iter().take(LOOKUPS).filter(|_| calls.len() > 1);
        let keys = next.filter_map(|it| scan::first_key(it.head.method, &it.message));
        self.tasks.api.core.writes.prefetch(keys);
    }

    /// Returns whether the write has got a task.
    fn stage_or_spawn(&mut self, call: Call) -> bool {
        turn::name_call(call.head.method.name());
        let (api, head) = (&self.tasks.api, &call.head);
        let of_caller = || api.permit(&Metadata::of(head.credentials.clone()));
        let permit = (api.core.context().guard.permit_if_auth_disabled()).or_else(of_caller);
        let stage =
            |permit| plain_write::stage(api, head.method, &call.message, &permit, head.origin);
        match permit.and_then(stage) {
            Some(Ok(Staged::Unanswered(revision))) => {
                if self.unanswered.len() == OPEN_WRITES_MAX {
                    self.unanswered.pop_front();
                }
                self.unanswered.push_back(Unanswered {
                    token: call.token,
                    method: head.method,
                    epoch: head.origin.expect("its sender looks out for it").epoch,
                    revision,
                });
            }
            Some(Ok(Staged::Awaited(put))) => self.staged.push_back(Awaited {
                token: call.token,
                method: call.head.method,
                put,
                _reservation: call.reservation,
            }),
            Some(Err(error)) => reject(&self.tasks.outbox, call.token, &error.into()),
            None => {
                self.tasks.spawn(call);
                return true;
            }
        }
        false
    }

    /// During a change of leader it does nothing. The sender then repeats its reminder.
    fn await_unanswered(&mut self, token: u64) -> Option<()> {
        let at = self
            .unanswered
            .binary_search_by_key(&token, |it| it.token)
            .ok()?;
        let Unanswered {
            method,
            epoch,
            revision,
            ..
        } = self.unanswered[at];
        let put = (self.tasks.api.core.writes).await_unanswered(epoch, revision)?;
        self.unanswered.remove(at);
        self.staged.push_back(Awaited {
            token,
            method,
            put,
            _reservation: None,
        });
        Some(())
    }

    /// Returns false if no write has ended.
    fn respond_to_first(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(first) = self.staged.front_mut() else {
            return false;
        };
        let Poll::Ready(ended) = first.put.poll_unpin(cx) else {
            return false;
        };
        let (api, outbox) = (&self.tasks.api, &self.tasks.outbox);
        match ended.map(|put| plain_write::response(api, first.method, put)) {
            Ok(reply) => outbox.reply(first.token, reply.into_message()),
            Err(error) => reject(outbox, first.token, &error.into()),
        }
        self.staged.pop_front();
        true
    }
}
