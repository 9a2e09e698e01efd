//! Forwarded calls that have a task each.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;

use engine::env::activity::Activity;
use engine::env::task::{boxed, spawn_as, spawn_boxed};
use engine::env::{bulk_turns, turn};
use futures::channel::oneshot;
use futures::future::{Either, select};
use rustc_hash::FxHashMap;

use super::{Call, reject};
use crate::admission::Returns;
use crate::api::{Api, classify};
use crate::grpc::Metadata;
use crate::peer::frame::{self, Kind};
use crate::peer::outbox::Outbox;

const PRUNE_AT_MIN: usize = 1024;

/// Those of one connection. Dropping this cancels them.
pub(super) struct Tasks {
    pub api: Rc<Api>,
    pub outbox: Rc<Outbox>,
    running: RefCell<FxHashMap<u64, oneshot::Sender<()>>>,
    /// The finished calls are removed once `running` has this many.
    prune_at: Cell<usize>,
}

impl Tasks {
    pub fn new(api: Rc<Api>, outbox: Rc<Outbox>) -> Self {
        Self {
            api,
            outbox,
            running: RefCell::default(),
            prune_at: Cell::new(PRUNE_AT_MIN),
        }
    }

    pub fn spawn(&self, call: Call) {
        let Call {
            token,
            head,
            message,
            reservation,
        } = call;
        let canceled = self.register(token);
        let (api, outbox) = (self.api.clone(), self.outbox.clone());
        let is_large = matches!(
            classify::kind(head.method, &message).returns,
            Returns::Ranges | Returns::Found
        );
        let call = boxed(|| async move {
            let _reservation = reservation;
            let (method, meta) = (
                head.method,
                Metadata::of(head.credentials).forwarded(head.vouch, head.origin),
            );
            turn::name_call(method.name());
            let answer = pin!(api.dispatch_as_leader(method, message, &meta));
            let answered = match select(answer, canceled).await {
                Either::Left((answered, _)) => answered,
                Either::Right(_) => return,
            };
            if method.effect().needs_position() {
                let position = frame::encode_position(api.core.leader.position());
                outbox.answer(Kind::Position, token, &[position]);
            }
            match answered {
                Ok(reply) => outbox.reply(token, reply.into_message()),
                Err(status) => reject(&outbox, token, &status),
            }
        });
        match is_large {
            true => spawn_as(Activity::Request, bulk_turns::run(call)),
            false => spawn_boxed(Activity::Request, call),
        }
    }

    pub fn cancel(&self, token: u64) {
        self.running.borrow_mut().remove(&token);
    }

    /// Returns what ends once the call is cancelled.
    fn register(&self, token: u64) -> oneshot::Receiver<()> {
        let running = &mut *self.running.borrow_mut();
        // Pruning only when the number has doubled keeps its cost for each call constant.
        if running.len() >= self.prune_at.get() {
            running.retain(|_, call| !call.is_canceled());
            self.prune_at.set(PRUNE_AT_MIN.max(2 * running.len()));
        }
        let (sender, canceled) = oneshot::channel();
        running.insert(token, sender);
        canceled
    }
}
