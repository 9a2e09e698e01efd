//! Calls another core like a function:
//!
//! ```text
//! shards.at(id).call(async move |shard| shard.dumps.rewind(dump).await).await?
//! ```
//!
//! The closure travels by mail, and runs on the core that owns its argument. What it captures and
//! returns must be `Send`, while the argument never leaves its core. The closures that one core
//! mails to another are invoked in the order in which they were sent, as messages are. A call that
//! was sent runs to its end even if the caller is cancelled.
//!
//! A call allocates up to three boxes, so puts, reads and transactions use [messages] instead.
//!
//! [messages]: crate::node::cores::message

use std::any::Any;
use std::rc::Rc;

use futures::FutureExt;
use futures::future::join_all;

use crate::node::cores::context::{CoreId, Error, Mailbox};
use crate::node::cores::message::{Ask, Call, Message, Reply, Returned, Target};

/// A `T` on some core, which may be this one.
#[must_use]
pub struct Remote<'a, T> {
    mailbox: &'a Mailbox,
    core: CoreId,
    target: Target,
    own: Option<&'a T>,
    reserved_bytes: Option<usize>,
}

impl<'a, T: 'static> Remote<'a, T> {
    /// `target` must stand for a `T`, so call this in one place for each target.
    pub(crate) fn new(mailbox: &'a Mailbox, core: CoreId, target: Target) -> Self {
        Self {
            mailbox,
            core,
            target,
            own: None,
            reserved_bytes: None,
        }
    }

    /// Has [`Remote::with`] use `own` directly, if this core has it.
    pub fn or_own(self, own: Option<&'a T>) -> Self {
        Self { own, ..self }
    }

    /// Counts the call, and `bytes` that it holds, toward this core's limit on requests in flight,
    /// which may refuse it. Use it for what clients can ask for any number of times. Leave it out
    /// for the node's own work, which a refusal would leave half done.
    pub fn limited(mut self, bytes: usize) -> Self {
        self.reserved_bytes = Some(bytes);
        self
    }

    /// Runs `work`, which does not wait, and returns its result. On a shard of this core it is a
    /// plain call, ahead of any mail.
    ///
    /// # Errors
    /// The call was refused, or the node is stopping.
    pub async fn with<R: Send + 'static>(
        self,
        work: impl FnOnce(&T) -> R + Send + 'static,
    ) -> Result<R, Error> {
        match self.own {
            Some(own) => self
                .mailbox
                .admit(self.reserved_bytes)
                .map(|_held| work(own)),
            None => self.send(at_once(work)).await,
        }
    }

    /// Runs the future of `work` in a task of its own, and returns its result. Later calls may
    /// overtake that task.
    ///
    /// # Errors
    /// `work` failed, the call was refused, or the node is stopping.
    pub async fn call<R, F>(
        self,
        work: impl FnOnce(Rc<T>) -> F + Send + 'static,
    ) -> Result<R, Error>
    where
        R: Send + 'static,
        F: Future<Output = Result<R, Error>> + 'static,
    {
        let begin = |it| {
            work(downcast(it))
                .map(|result| result.map(erase))
                .boxed_local()
        };
        self.send(Call::InTask(Box::new(begin))).await
    }

    /// Mails `work` without waiting for it. This is never refused.
    pub fn notify(self, work: impl FnOnce(&T) + Send + 'static) {
        let ask = Ask::Call(self.target, at_once(work));
        self.mailbox.send(self.core, Message::Notify(ask));
    }

    async fn send<R: 'static>(self, call: Call) -> Result<R, Error> {
        let ask = Ask::Call(self.target, call);
        let answer = self
            .mailbox
            .ask(self.core, ask, self.reserved_bytes)?
            .await?;
        let result = Returned::restore(answer)?.downcast();
        Ok(*result.expect("it is the result of this call's closure"))
    }
}

/// Several of them, which are called concurrently. A call ends once all have answered, with the
/// first error or with the results in order.
#[must_use]
pub(crate) struct Remotes<'a, T>(pub Vec<Remote<'a, T>>);

impl<'a, T: 'static> Remotes<'a, T> {
    /// The `target` of each core.
    pub fn on_all_cores(mailbox: &'a Mailbox, target: Target) -> Self {
        let on = |core| Remote::new(mailbox, core, target);
        Self(mailbox.all_cores().map(on).collect())
    }

    pub fn limited(self, bytes: usize) -> Self {
        Self(self.0.into_iter().map(|it| it.limited(bytes)).collect())
    }

    pub async fn with<R: Send + 'static>(
        self,
        work: impl FnOnce(&T) -> R + Clone + Send + 'static,
    ) -> Result<Vec<R>, Error> {
        let calls = self.0.into_iter().map(|it| it.with(work.clone()));
        join_all(calls).await.into_iter().collect()
    }

    pub async fn call<R, F>(
        self,
        work: impl FnOnce(Rc<T>) -> F + Clone + Send + 'static,
    ) -> Result<Vec<R>, Error>
    where
        R: Send + 'static,
        F: Future<Output = Result<R, Error>> + 'static,
    {
        let calls = self.0.into_iter().map(|it| it.call(work.clone()));
        join_all(calls).await.into_iter().collect()
    }

    pub fn notify(self, work: impl FnOnce(&T) + Clone + Send + 'static) {
        self.0.into_iter().for_each(|it| it.notify(work.clone()));
    }
}

fn at_once<T: 'static, R: Send + 'static>(work: impl FnOnce(&T) -> R + Send + 'static) -> Call {
    Call::AtOnce(Box::new(|it| erase(work(&downcast(it)))))
}

fn downcast<T: 'static>(it: Rc<dyn Any>) -> Rc<T> {
    it.downcast().expect("a target has one type")
}

fn erase(result: impl Send + 'static) -> Returned {
    Box::new(result)
}
