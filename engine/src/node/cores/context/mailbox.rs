//! A core's mail to other cores: it admits requests, sends them, and hands each reply to the task
//! that waits for it.

use std::cell::RefCell;
use std::rc::Rc;

use slab::Slab;

use crate::env::Mail;
use crate::env::signal::Signal;
use crate::env::task::{spawn_as, start};
use crate::env::turn;
use crate::error::Error;
use crate::ids::CoreId;
use crate::node::cores::context::counts::{self, Counts};
use crate::node::cores::message::replies::{self, Replies, Sender};
use crate::node::cores::message::{
    Answer, Ask, CoreRequest, Message, NodeEvent, Reply, Request, Responder,
};
use crate::node::resources::in_flight::{Load, LoadReservation};
use crate::node::resources::memory_pressure::Cores;

/// Receives the response to a request.
pub type Receiver = replies::Receiver<Answer>;

pub struct Mailbox {
    core: CoreId,
    cores: u16,
    mail: Rc<dyn Mail<Message>>,
    load: Rc<Load>,
    counts: Rc<Counts>,
    replies: Rc<Replies<Answer>>,
    /// The requests that went by mail, by token.
    asked: RefCell<Slab<Sender<Answer>>>,
    /// Why the core takes no more requests.
    stopped: RefCell<Option<Error>>,
    on_stop: Signal,
}

impl Mailbox {
    pub(super) fn new(
        core: CoreId,
        cores: u16,
        mail: Rc<dyn Mail<Message>>,
        load: Rc<Load>,
        counts: Rc<Counts>,
    ) -> Self {
        assert!(core.0 < cores, "the core is one of the node's");
        Self {
            core,
            cores,
            mail,
            load,
            counts,
            replies: Replies::new(),
            asked: RefCell::default(),
            stopped: RefCell::default(),
            on_stop: Signal::default(),
        }
    }

    /// The core that it belongs to.
    pub fn core(&self) -> CoreId {
        self.core
    }

    pub fn all_cores(&self) -> impl Iterator<Item = CoreId> + use<> {
        (0..self.cores).map(CoreId)
    }

    /// Sends a message to a core, which may be this one.
    pub fn send(&self, to: CoreId, message: Message) {
        counts::add(&self.counts.mail, u64::from(to != self.core));
        self.mail.send(to, message);
    }

    /// Sends a request to `core` and returns the receiver for its response. `bytes` are as in
    /// [`Load::hold`].
    ///
    /// # Errors
    /// Too many requests are in flight, or the node is stopping.
    pub fn ask(&self, core: CoreId, ask: Ask, bytes: Option<usize>) -> Result<Receiver, Error> {
        let held = self.admit(bytes)?;
        let (sender, receiver) = self.replies.open(held);
        let (from, token) = (self.core, self.asked.borrow_mut().insert(sender));
        self.send(
            core,
            Message::Ask {
                from,
                token,
                activity: turn::activity(),
                ask,
            },
        );
        Ok(receiver)
    }

    /// Admits a request of `bytes` that this core runs itself.
    ///
    /// # Errors
    /// Too many requests are in flight, or the node is stopping.
    pub fn hold(&self, bytes: usize) -> Result<Option<LoadReservation>, Error> {
        self.admit(Some(bytes))
    }

    pub(super) fn admit(&self, bytes: Option<usize>) -> Result<Option<LoadReservation>, Error> {
        self.check_running()?;
        self.load.hold(bytes)
    }

    /// Sends a request to `core` at once, and returns its reply.
    pub fn ask_core<R: Request<Erased = CoreRequest>>(
        &self,
        core: CoreId,
        request: R,
    ) -> impl Future<Output = Result<R::Reply, Error>> + use<R> {
        let request = request.erase();
        let bytes = request.reserved_bytes();
        let receiver = self.ask(core, Ask::Core(request), bytes);
        async { R::Reply::restore(receiver?.await?) }
    }

    /// Admits a request of `bytes` for this core and creates its response channel.
    ///
    /// # Errors
    /// Too many requests are in flight, or the node is stopping.
    pub fn local(&self, bytes: Option<usize>) -> Result<(Responder, Receiver), Error> {
        let held = self.admit(bytes)?;
        let (sender, receiver) = self.replies.open(held);
        Ok((Responder::Local(sender), receiver))
    }

    /// Delivers a response from another core.
    pub fn answered(&self, token: usize, answer: Result<Answer, Error>) {
        let asked = self.asked.borrow_mut().try_remove(token);
        if let Some(sender) = asked {
            sender.send(answer);
        }
    }

    /// Sends a response to the requester immediately.
    pub fn respond(&self, responder: Responder, answer: Result<Answer, Error>) {
        match responder {
            Responder::Local(sender) => sender.send(answer),
            Responder::Remote { core, token } => {
                self.send(core, Message::Answer { token, answer });
            }
            Responder::Nobody => {}
        }
    }

    /// Spawns `work` and sends its result to `responder`.
    pub fn respond_later<R: Reply>(
        self: &Rc<Self>,
        responder: Responder,
        work: impl Future<Output = Result<R, Error>> + 'static,
    ) {
        let mailbox = self.clone();
        spawn_as(turn::activity(), async move {
            mailbox.respond(responder, work.await.map(Reply::erase))
        });
    }

    /// Begins `work` at once and sends its result to `responder`. Spawns it only if it has to wait.
    pub fn respond_soon<R: Reply>(
        self: &Rc<Self>,
        responder: Responder,
        work: impl Future<Output = Result<R, Error>> + 'static,
    ) {
        let mailbox = self.clone();
        start(|| async move { mailbox.respond(responder, work.await.map(Reply::erase)) });
    }

    /// Tells core 0 of `event`. This is never refused.
    pub fn report(&self, event: NodeEvent) {
        self.send(CoreId(0), Message::Node(event));
    }

    /// Fails the unanswered requests with `error`, and refuses later ones.
    pub(super) fn stop(&self, error: &Error) {
        self.stopped
            .borrow_mut()
            .get_or_insert_with(|| error.clone());
        self.on_stop.notify();
        for (_, sender) in self.asked.take() {
            sender.send(Err(error.clone()));
        }
    }

    pub(super) fn stopped(&self) -> Option<Error> {
        self.stopped.borrow().clone()
    }

    pub(super) async fn wait_stopped(&self) -> Error {
        self.on_stop.until(|| self.stopped()).await
    }

    #[cfg(any(test, feature = "testing"))]
    pub(super) fn held_for_calls(&self) -> [(&'static str, usize); 2] {
        [
            ("requests in flight", self.load.requests()),
            ("abandoned reply slots", self.replies.abandoned()),
        ]
    }
}

impl Cores for Mailbox {
    fn free_memory(&self) {
        self.all_cores()
            .for_each(|core| self.send(core, Message::FreeMemory));
    }

    fn check_running(&self) -> Result<(), Error> {
        self.stopped().map_or(Ok(()), Err)
    }
}
