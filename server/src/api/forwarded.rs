//! Runs the client calls that a peer forwards.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use engine::env::activity::Activity;
use engine::env::task::{boxed, spawn_as, spawn_boxed};
use engine::env::{bulk_turns, turn};
use futures::channel::oneshot;
use futures::future::{Either, select};
use rustc_hash::FxHashMap;

use crate::Core;
use crate::admission::Returns;
use crate::api::forward::proposal_lost;
use crate::api::{Api, classify};
use crate::auth::Authenticator;
use crate::grpc::{Code, Metadata, Status};
use crate::peer::admission::Admission;
use crate::peer::call_head::CallHead;
use crate::peer::frame::{self, Frame, Kind};
use crate::peer::link::CallServer;
use crate::peer::outbox::Outbox;
use crate::peer::refusal::refuse;

const PRUNE_AT_MIN: usize = 1024;

/// Serves calls on `core`. The links get it as a function, because the API in turn uses them.
pub fn server(core: Rc<Core>, request_bytes_max: usize, auth: Arc<Authenticator>) -> CallServer {
    Box::new(move |member, outbox| {
        let api = Api::new(core.clone(), request_bytes_max, auth.clone()).on_behalf_of(member);
        let mut calls = Calls {
            api: Rc::new(api),
            outbox,
            running: FxHashMap::default(),
            prune_at: PRUNE_AT_MIN,
            admission: Admission::new(core.context().memory.clone()),
        };
        Box::new(move |frame: Frame, is_member| match frame.kind {
            Kind::Call => calls.begin(frame, is_member),
            _ => drop(calls.running.remove(&frame.token)),
        })
    })
}

/// The calls of one connection. Dropping this cancels them.
struct Calls {
    api: Rc<Api>,
    outbox: Rc<Outbox>,
    running: FxHashMap<u64, oneshot::Sender<()>>,
    /// The finished calls are removed once `running` has this many.
    prune_at: usize,
    admission: Admission,
}

impl Calls {
    fn reject(&self, token: u64, why: &Status) {
        self.outbox.answer(Kind::Refusal, token, &refuse(why));
    }

    fn begin(&mut self, frame: Frame, is_member: bool) {
        let Frame {
            token, mut payload, ..
        } = frame;
        let (bytes, unread) = (payload.len(), self.outbox.unsent());
        let Some(head) = CallHead::take(&mut payload, self.api.member) else {
            return self.reject(token, &Status::new(Code::Unimplemented, "unknown method"));
        };
        self.api.core.relieve_memory();
        let reservation = match self.admission.admit(bytes, is_member, unread) {
            Ok(reservation) => reservation,
            Err(error) => return self.reject(token, &Status::from(error)),
        };
        // Pruning only when the number has doubled keeps its cost for each call constant.
        if self.running.len() >= self.prune_at {
            self.running.retain(|_, call| !call.is_canceled());
            self.prune_at = PRUNE_AT_MIN.max(2 * self.running.len());
        }
        let (sender, canceled) = oneshot::channel();
        self.running.insert(token, sender);
        let (api, outbox) = (self.api.clone(), self.outbox.clone());
        let is_large = matches!(
            classify::kind(head.method, &payload).returns,
            Returns::Ranges | Returns::Found
        );
        let call = boxed(|| async move {
            let _reservation = reservation;
            let (method, meta) = (
                head.method,
                Metadata::of(head.credentials).vouched(head.vouch),
            );
            turn::name_call(method.name());
            let answer = pin!(api.dispatch_as_leader(method, payload, &meta));
            let answered = match select(answer, canceled).await {
                Either::Left((answered, _)) => answered.map_err(|it| proposal_lost(method, it)),
                Either::Right(_) => return,
            };
            if token & frame::TAKES_POSITION != 0 && method.effect().needs_position() {
                let position = frame::encode_position(api.core.leader.position());
                outbox.answer(Kind::Position, token, &[position]);
            }
            match answered {
                Ok(reply) => outbox.reply(token, reply.into_message()),
                Err(status) => outbox.answer(Kind::Refusal, token, &refuse(&status)),
            }
        });
        match is_large {
            true => spawn_as(Activity::Request, bulk_turns::run(call)),
            false => spawn_boxed(Activity::Request, call),
        }
    }
}
