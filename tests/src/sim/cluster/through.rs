//! Changes sent to any node, which gets them to the leader with the server's own code.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use engine::error::Error;
use engine::ids::MemberId;
use engine::keys::KeyRange;
use engine::node::cores::message::Position;
use engine::node::frontend::leader::LeaderCall;
use engine::request::RangeRequest;

use crate::sim::client::{self, Recorder};
use crate::sim::invariants::linearizability::not_older;
use crate::sim::network::Network;
use crate::sim::node::SimCore;
use crate::sim::tasks::{self, JoinHandle, spawn_on};
use crate::sim::workload::Request;

/// How often a client looks for a node that serves.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// Election timeouts that a client waits for a response.
const DEADLINE_TIMEOUTS: u32 = 15;

/// A call that was lost in a cut ends when its connection does, even if the leader stays.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(120);

/// A request on the node that took it.
struct Call {
    net: Rc<Network>,
    cores: Rc<Vec<SimCore>>,
    at: usize,
    request: Request,
    book: Recorder,
    /// An attempt has ended in a way that leaves open whether it was executed.
    may_have_run: Rc<Cell<bool>>,
}

/// Sends a request through a random node. If that node or the leader dies meanwhile, the outcome is
/// unknown.
pub(super) async fn send_via_any(net: &Rc<Network>, request: Request, book: &Recorder) {
    let (life, cores) = loop {
        match net.choose(false) {
            Some(found) => break found,
            None => tasks::sleep(LOOK_AGAIN).await,
        }
    };
    let at = net.random.borrow_mut().below(cores.len() as u64) as usize;
    let deadline = DEADLINE_TIMEOUTS * cores[at].context().timing.election();
    let _ = tasks::timeout(deadline, send_via(net, (life, cores), at, request, book)).await;
}

/// Sends a request through core `at` of a node.
pub(super) fn send_via(
    net: &Rc<Network>,
    (life, cores): (u64, Rc<Vec<SimCore>>),
    at: usize,
    request: Request,
    book: &Recorder,
) -> JoinHandle<Outcome> {
    let call = Call {
        net: net.clone(),
        cores: cores.clone(),
        at,
        request,
        book: book.clone(),
        may_have_run: Rc::default(),
    };
    spawn_on(life, at, async move { cores[at].leader.run(call).await })
}

impl Call {
    /// One attempt, on a node that may or may not lead.
    fn attempt(&self, cores: Rc<Vec<SimCore>>) -> impl Future<Output = Outcome> + use<> {
        let (request, book) = (self.request.clone(), self.book.clone());
        let (at, may_have_run) = (self.at % cores.len(), self.may_have_run.clone());
        async move {
            if !cores[at].context().order.is_open() {
                return Err(Error::NoLeader);
            }
            if may_have_run.replace(true) {
                book.check(Err(format!(
                    "{request:?} was sent again after it may have run"
                )));
            }
            let outcome = client::attempt(&cores, at, request, &book).await;
            may_have_run.set(outcome != Err(Error::NoLeader));
            outcome
        }
    }
}

/// The revision of a change that has one.
type Outcome = Result<Option<i64>, Error>;

async fn lost() -> Outcome {
    tasks::sleep(CONNECTION_TIMEOUT).await;
    Err(Error::LeaderChanged)
}

impl LeaderCall for Call {
    type Reply = Option<i64>;
    type Failure = Error;

    async fn run_here(&self) -> Outcome {
        self.attempt(self.cores.clone()).await
    }

    async fn send(&self, leader: MemberId) -> Option<Outcome> {
        let (net, own) = (&self.net, self.cores[0].about().member);
        let member = net.members.iter().find(|member| member.id == leader)?;
        let (life, cores) = (member.life.get(), net.serving(leader)?);
        let is_cut = |from, to| net.cut.borrow().contains(&(from, to));
        tasks::sleep(net.delay(own, leader)).await;
        if is_cut(own, leader) {
            return Some(lost().await);
        }
        // A process that dies closes its connections.
        let outcome = match member.life.get() == life {
            true => spawn_on(life, self.at % cores.len(), self.attempt(cores))
                .await
                .ok(),
            false => None,
        };
        tasks::sleep(net.delay(leader, own)).await;
        if is_cut(leader, own) {
            return Some(lost().await);
        }
        Some(outcome.unwrap_or(Err(Error::LeaderChanged)))
    }

    async fn wait_visible(&self, revision: &Option<i64>) {
        let (core, Some(revision)) = (&self.cores[self.at], *revision) else {
            return;
        };
        let position = Position { revision, index: 0 };
        core.leader.wait_write_visible(position).await;
        let mut range = RangeRequest::all(KeyRange::One("k00".into()));
        range.serializable = true;
        if let Ok(read) = core.reads.range(&range).await {
            self.book.check(not_older(Some(read.revision), revision));
        }
    }

    fn timed_out(&self) -> Error {
        Error::Timeout
    }
}
