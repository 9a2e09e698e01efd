//! Kills a cluster's leader during a write. If the outcome is unknown, the cluster's revision tells
//! whether the write took effect. Either way the cluster must then match a server that executed the
//! write exactly once.

use std::time::{Duration, Instant};

use futures::future::join;
use testkit::client::Status;
use testkit::limit::{Deadline, WAIT_TIMEOUT};
use testkit::target::Target;

use super::contest::Contest;
use super::outcome::Outcome;
use super::session::Session;
use super::step::{Call, Step};

/// gRPC's `DeadlineExceeded` and `Unavailable`.
const UNKNOWN_OUTCOME: [u32; 2] = [4, 14];

impl Contest {
    pub(super) async fn interrupt(&mut self, call: &Call) -> Outcome {
        let step = Step::Call(call.clone());
        // A waiter's own writes would move the revision too.
        let may_kill = !self.queues.is_waited();
        // The kill comes before, during or after the write's replication.
        let delay = Duration::from_millis(self.number as u64 % 4);
        let mut answers: Vec<Outcome> = Vec::new();
        for at in 0..self.sessions.len() {
            let (session, targets) = (&self.sessions[at], &mut self.targets[at]);
            if at == 0 || targets.len() == 1 || !may_kill {
                answers.push(session.call(call).await);
                continue;
            }
            let (answer, seen) = match write_once(targets, session, call, delay).await {
                Ok((Some(answer), false)) => (answer, "a response despite a killed leader"),
                Ok((Some(answer), true)) => (answer, "a write that was lost"),
                // Later reads and the watches compare what it did.
                Ok((None, _)) => (answers[0].clone(), "a response that was lost"),
                Err(why) => (Outcome::Refused(why), "a cluster that did not recover"),
            };
            answers.push(answer);
            self.saw("a killed leader");
            self.saw(seen);
        }
        self.compare(&step, answers)
    }
}

/// Has the cluster execute `call` exactly once although its leader is killed after `delay`. Returns
/// the response, unless that was lost, and whether the call had to be sent again.
async fn write_once(
    targets: &mut [Target],
    session: &Session,
    call: &Call,
    delay: Duration,
) -> Result<(Option<Outcome>, bool), Status> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let before = revision(session, deadline).await?;
    let mut answer = kill_during(targets, session, call, delay).await?;
    let mut is_repeated = false;
    while matches!(&answer, Outcome::Refused(status) if is_unknown(status)) {
        if revision(session, deadline).await? != before {
            return Ok((None, is_repeated));
        }
        if Instant::now() > deadline {
            break;
        }
        (answer, is_repeated) = (session.call(call).await, true);
    }
    Ok((Some(answer), is_repeated))
}

/// Sends `call`, kills the leader after `delay` and restarts it.
async fn kill_during(
    targets: &mut [Target],
    session: &Session,
    call: &Call,
    delay: Duration,
) -> Result<Outcome, Status> {
    // The session's streams are on the first member, so that one must survive.
    let mut leader = Target::leader(targets).await;
    let deadline = Deadline::start();
    while leader == 0 {
        deadline.check();
        Target::move_leader(targets).await?;
        leader = Target::leader(targets).await;
    }
    let kill = async {
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        targets[leader].kill();
    };
    let (answer, ()) = join(session.call(call), kill).await;
    targets[leader].restart().map_err(Status::transport)?;
    Ok(answer)
}

/// Whether the server sent an error that leaves the outcome unknown.
fn is_unknown(status: &Status) -> bool {
    UNKNOWN_OUTCOME.contains(&status.code) && !status.is_transport()
}

/// The revision of a linearizable read, retried until `deadline` while there is no leader.
async fn revision(session: &Session, deadline: Instant) -> Result<i64, Status> {
    loop {
        match session.client.get("\0", "").await {
            Err(status) if is_unknown(&status) && Instant::now() < deadline => {}
            answer => return Ok(answer?.header.unwrap_or_default().revision),
        }
    }
}
