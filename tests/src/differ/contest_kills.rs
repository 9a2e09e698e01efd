//! Kills a cluster's leader during a write. If the outcome is unknown, the cluster's revision tells
//! whether the write took effect. Either way the cluster must then match a server that executed the
//! write exactly once.

use std::time::Duration;

use futures::future::join;
use testkit::target::Target;

use super::contest::Contest;
use super::outcome::Outcome;
use super::session::Session;
use super::step::{Call, Step};

/// gRPC's code for an unknown outcome.
const UNAVAILABLE: u32 = 14;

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
            let before = revision(session).await;
            let answer = kill_during(targets, session, call, delay).await;
            let (answer, seen) = match answer {
                Outcome::Refused(status) if status.code == UNAVAILABLE => {
                    match revision(session).await == before {
                        true => (session.call(call).await, "a write that was lost"),
                        // Later reads and the watches compare what it did.
                        false => (answers[0].clone(), "a response that was lost"),
                    }
                }
                answer => (answer, "a response despite a killed leader"),
            };
            answers.push(answer);
            self.saw("a killed leader");
            self.saw(seen);
        }
        self.compare(&step, answers)
    }
}

/// Sends `call`, kills the leader after `delay` and restarts it.
async fn kill_during(
    targets: &mut [Target],
    session: &Session,
    call: &Call,
    delay: Duration,
) -> Outcome {
    // The session's streams are on the first member, so that one must survive.
    let mut leader = Target::leader(targets).await;
    while leader == 0 {
        if let Err(status) = Target::move_leader(targets).await {
            return Outcome::word(format!("the leader did not move: {status}"));
        }
        leader = Target::leader(targets).await;
    }
    let kill = async {
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        targets[leader].kill();
    };
    let (answer, ()) = join(session.call(call), kill).await;
    match targets[leader].restart() {
        Ok(()) => answer,
        Err(error) => Outcome::word(format!("the killed leader did not restart: {error}")),
    }
}

/// The revision of a linearizable read, retried while there is no leader.
async fn revision(session: &Session) -> Option<i64> {
    loop {
        match session.client.get("\0", "").await {
            Err(status) if status.code == UNAVAILABLE && !status.is_transport() => {}
            answer => return Some(answer.ok()?.header?.revision),
        }
    }
}
