//! Runs the client calls that a peer forwards.

use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use futures::channel::oneshot;
use futures::future::{Either, select};
use runtime::executor::spawn_scheduled;

use crate::Core;
use crate::api::Api;
use crate::auth::Authenticator;
use crate::grpc::service::Service;
use crate::grpc::{Code, Metadata, Status};
use crate::peer::admission::Admission;
use crate::peer::call_head::take_call_head;
use crate::peer::frame::{self, Frame, Kind};
use crate::peer::link::CallServer;
use crate::peer::outbox::Outbox;
use crate::peer::refusal::refuse;

/// Serves calls on `core`. The links get it as a function, because the API in turn uses them.
pub fn server(core: Rc<Core>, request_bytes_max: usize, auth: Arc<Authenticator>) -> CallServer {
    Box::new(move |member, outbox| {
        let api = Api::new(core.clone(), request_bytes_max, auth.clone()).on_behalf_of(member);
        let mut calls = Calls {
            api: Rc::new(api),
            outbox,
            running: BTreeMap::new(),
            admission: Admission::default(),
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
    running: BTreeMap<u64, oneshot::Sender<()>>,
    admission: Admission,
}

impl Calls {
    fn reject(&self, token: u64, why: &Status) {
        let frame = frame::encode(Kind::Refusal, token, refuse(why));
        self.outbox.answer(frame);
    }

    fn begin(&mut self, frame: Frame, is_member: bool) {
        let Frame {
            token, mut payload, ..
        } = frame;
        let (bytes, unread) = (payload.len(), self.outbox.unsent());
        let Some((method, credentials)) = take_call_head(&mut payload) else {
            return self.reject(token, &Status::new(Code::Unimplemented, "unknown method"));
        };
        let reservation = match self.admission.admit(bytes, is_member, unread) {
            Ok(reservation) => reservation,
            Err(error) => return self.reject(token, &Status::from(error)),
        };
        // Prune finished calls periodically.
        if self.running.len().is_multiple_of(1024) {
            self.running.retain(|_, call| !call.is_canceled());
        }
        let (sender, canceled) = oneshot::channel();
        self.running.insert(token, sender);
        let (api, outbox) = (self.api.clone(), self.outbox.clone());
        drop(spawn_scheduled(async move {
            let _reservation = reservation;
            let meta = Metadata::of(credentials);
            let answer = api.unary(method, payload, &meta);
            let answered = match select(pin!(answer), canceled).await {
                Either::Left((answered, _)) => answered,
                Either::Right(_) => return,
            };
            match answered {
                Ok(reply) => outbox.reply(token, reply.into_message()),
                Err(status) => outbox.answer(frame::encode(Kind::Refusal, token, refuse(&status))),
            }
        }));
    }
}
