//! The forwarded writes of one connection, in the order of their arrival. Most are
//! [plain](plain_write), and those share one task. Any other write gets a task of its own.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use engine::env::activity::Activity;
use engine::env::task::spawn_as;
use engine::env::turn;
use engine::node::frontend::writes::StagedPut;
use engine::node::resources::in_flight::LoadReservation;
use futures::FutureExt;

use super::tasks::Tasks;
use super::{Call, reject};
use crate::api::plain_write;
use crate::grpc::{Metadata, Method};

/// Dropping it ends its task.
pub(super) struct WriteQueue(Rc<Arrivals>);

#[derive(Default)]
struct Arrivals {
    /// By token.
    calls: RefCell<VecDeque<Call>>,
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
struct Staged {
    token: u64,
    method: Method,
    put: StagedPut,
    _reservation: Option<LoadReservation>,
}

struct Stager {
    arrivals: Rc<Arrivals>,
    tasks: Rc<Tasks>,
    /// By revision, which is the order in which they end.
    staged: VecDeque<Staged>,
}

impl Stager {
    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.arrivals.is_closed.get() {
            return Poll::Ready(());
        }
        let mut has_spawned = false;
        loop {
            if !self.respond_to_first(cx) {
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

    /// Returns whether the write has got a task.
    fn stage_or_spawn(&mut self, call: Call) -> bool {
        turn::name_call(call.head.method.name());
        let (api, head) = (&self.tasks.api, &call.head);
        let of_caller = || api.permit(&Metadata::of(head.credentials.clone()));
        let permit = (api.core.context().guard.permit_if_auth_disabled()).or_else(of_caller);
        let stage =
            |permit| plain_write::stage(api, head.method, &call.message, &permit, head.origin);
        match permit.and_then(stage) {
            Some(Ok(put)) => self.staged.push_back(Staged {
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

    /// Returns false if no write has ended.
    fn respond_to_first(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(first) = self.staged.front_mut() else {
            return false;
        };
        let Poll::Ready(ended) = first.put.poll_unpin(cx) else {
            return false;
        };
        match plain_write::respond(&self.tasks.api, first.method, ended) {
            Ok(reply) => self.tasks.outbox.reply(first.token, reply.into_message()),
            Err(status) => reject(&self.tasks.outbox, first.token, &status),
        }
        self.staged.pop_front();
        true
    }
}
