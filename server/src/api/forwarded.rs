//! Runs the client calls that a peer forwards.

mod tasks;
mod writes;

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use engine::node::resources::in_flight::LoadReservation;

use self::tasks::Tasks;
use self::writes::WriteQueue;
use crate::Core;
use crate::api::Api;
use crate::auth::Authenticator;
use crate::grpc::{Code, Status};
use crate::peer::admission::Admission;
use crate::peer::call_head::CallHead;
use crate::peer::frame::{Frame, Kind};
use crate::peer::link::CallServer;
use crate::peer::outbox::Outbox;
use crate::peer::refusal::refuse;
use crate::rpc::method::Effect;

/// Serves calls on `core`. The links get it as a function, because the API in turn uses them.
pub fn server(core: Rc<Core>, request_bytes_max: usize, auth: Arc<Authenticator>) -> CallServer {
    Box::new(move |member, outbox| {
        let api = Api::new(core.clone(), request_bytes_max, auth.clone()).on_behalf_of(member);
        let tasks = Rc::new(Tasks::new(Rc::new(api), outbox));
        let calls = Calls {
            writes: WriteQueue::start(tasks.clone()),
            tasks,
            admission: Admission::new(core.context().memory.clone()),
        };
        Box::new(move |frame: Frame, is_member| match frame.kind {
            Kind::Call => calls.begin(frame, is_member),
            Kind::Remind => calls.writes.remind(frame.token),
            _ => calls.cancel(frame.token),
        })
    })
}

/// A call that has been admitted.
struct Call {
    token: u64,
    head: CallHead,
    message: Bytes,
    reservation: Option<LoadReservation>,
}

/// The calls of one connection. Dropping this cancels them.
struct Calls {
    tasks: Rc<Tasks>,
    writes: WriteQueue,
    admission: Admission,
}

impl Calls {
    fn begin(&self, frame: Frame, is_member: bool) {
        let (api, outbox) = (&self.tasks.api, &self.tasks.outbox);
        let (token, mut message) = (frame.token, frame.payload);
        let bytes = message.len();
        let Some(head) = CallHead::take(&mut message, api.member) else {
            let unknown = Status::new(Code::Unimplemented, "unknown method");
            return reject(outbox, token, &unknown);
        };
        api.core.relieve_memory();
        let reservation = match self.admission.admit(bytes, is_member, outbox.unsent()) {
            Ok(reservation) => reservation,
            Err(error) => return reject(outbox, token, &error.into()),
        };
        let call = Call {
            token,
            head,
            message,
            reservation,
        };
        match call.head.method.effect() {
            Effect::Keys => self.writes.push(call),
            _ => self.tasks.spawn(call),
        }
    }

    fn cancel(&self, token: u64) {
        self.writes.cancel(token);
        self.tasks.cancel(token);
    }
}

fn reject(outbox: &Outbox, token: u64, why: &Status) {
    outbox.answer(Kind::Refusal, token, &refuse(why));
}
