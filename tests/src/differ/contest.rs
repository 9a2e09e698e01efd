//! Sends the same steps to several servers and compares their responses. The first server is the
//! reference.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Instant;

use bytes::Bytes;
use futures::future::join_all;
use testkit::client::pb;
use testkit::target::Target;

use super::outcome::{Outcome, Setting};
use super::peers::Entrant;
use super::queues::Queues;
use super::session::Session;
use super::step::{Call, Step, WATCH};

/// Maximum unread watch responses. etcd buffers 128 per stream and then merges them, which makes
/// the responses nondeterministic.
const UNREAD_MAX: usize = 64;

/// Differences after which a run ends.
const DIFFERENCES_MAX: usize = 5;

/// State learned from responses, used to pick revisions near the boundaries.
#[derive(Clone, Copy, Debug, Default)]
pub struct Known {
    pub revision: i64,
    pub compacted: i64,
}

/// A watch that all servers have.
#[derive(Clone, Debug)]
pub struct Watched {
    pub create: pb::WatchCreateRequest,
    /// The store's revision when the watch was created. Events up to it are history.
    pub revision: i64,
    /// Event batching is nondeterministic: the watch starts in the past, and a future watch on its
    /// stream hides when it has caught up.
    pub loose: bool,
}

/// Several servers that are sent the same steps.
pub struct Contest {
    /// Each entrant's servers; requests go to the first.
    pub(super) targets: Vec<Vec<Target>>,
    /// One per entrant; responses are compared with the first's.
    pub sessions: Vec<Session>,
    pub known: Known,
    /// Counts of known differences, by name.
    pub explained: BTreeMap<&'static str, usize>,
    /// Unexplained differences.
    pub differences: Vec<String>,
    /// A response was lost, so later steps cannot be compared.
    pub lost: bool,
    pub refused: usize,
    /// Coverage counts from the first server: errors by message, and other rare responses.
    pub seen: BTreeMap<String, usize>,
    pub watched: BTreeMap<(usize, i64), Watched>,
    /// Pending locks and campaigns, and election observers.
    pub(super) queues: Queues,
    /// Streams on which a compaction cancelled a watch.
    pub(super) stalled: BTreeSet<usize>,
    pub(super) untold: usize,
    pub(super) number: usize,
    /// The first server's responses to the current step, for golden scripts.
    pub said: Vec<String>,
}

impl Contest {
    /// Starts the servers.
    pub async fn start(entrants: &[Entrant]) -> io::Result<Contest> {
        let setting = Setting {
            opened: Instant::now(),
            settles_ties: entrants.iter().any(Entrant::is_etcd),
        };
        let (mut targets, mut sessions) = (Vec::new(), Vec::new());
        for entrant in entrants {
            let started = entrant.start().await?;
            let party = entrant.party(started[0].addr());
            sessions.push(Session::open(party, setting).await?);
            targets.push(started);
        }
        Ok(Contest {
            targets,
            sessions,
            known: Known {
                revision: 1,
                compacted: 0,
            },
            explained: BTreeMap::new(),
            differences: Vec::new(),
            lost: false,
            refused: 0,
            seen: BTreeMap::new(),
            watched: BTreeMap::new(),
            queues: Queues::default(),
            stalled: BTreeSet::new(),
            untold: 0,
            number: 0,
            said: Vec::new(),
        })
    }

    /// Whether the run should stop: a response was lost or there are too many differences.
    pub fn is_over(&self) -> bool {
        self.lost || self.differences.len() >= DIFFERENCES_MAX
    }

    /// Runs one step on all servers and compares the responses.
    pub async fn step(&mut self, step: &Step) -> Outcome {
        self.number += 1;
        self.said.clear();
        let before = self.known.revision;
        let outcome = self.take(step).await;
        self.refused += usize::from(outcome.refusal().is_some());
        if let (Step::Call(Call::Compact(compact)), Outcome::Message(..)) = (step, &outcome) {
            self.known.compacted = compact.revision;
            self.await_sweep(compact.revision).await;
        }
        if self.lost {
            return outcome;
        }
        if self.known.revision > before {
            self.untold += self.watched.len();
            self.follow_queues().await;
        }
        if self.untold > UNREAD_MAX {
            self.settle().await;
        }
        outcome
    }

    /// Waits for a compaction's sweep to finish: with no live keys, etcd also hashes data that is
    /// about to be swept. A repeated physical compaction fails, but only after the sweep.
    async fn await_sweep(&mut self, revision: i64) {
        let again = Call::Compact(pb::CompactionRequest {
            revision,
            physical: true,
        });
        let answers = join_all(self.sessions.iter().map(|s| s.call_as_root(&again))).await;
        let said = self.said.len();
        self.compare(&Step::Call(again), answers);
        self.said.truncate(said);
    }

    async fn take(&mut self, step: &Step) -> Outcome {
        match step {
            Step::Call(Call::Campaign(_) | Call::Lock(_)) => self.queue(step).await,
            Step::Call(call) => {
                let filled = self.place(call).await;
                let call = filled.as_ref().unwrap_or(call);
                if let Call::Compact(_) = call {
                    if self.queues.is_waited() {
                        // A waiter watches from a revision that this could compact.
                        return self.skip();
                    }
                    self.unobserve();
                    self.settle().await;
                }
                let answers = join_all(self.sessions.iter().map(|s| s.call(call))).await;
                self.compare(step, answers)
            }
            Step::KeepAlive(id) => {
                let answers = join_all(self.sessions.iter_mut().map(|s| s.renew(*id))).await;
                self.compare(step, answers)
            }
            Step::Watch(stream, create) => self.watch(step, *stream, create).await,
            Step::Cancel(stream, id) => {
                self.settle().await;
                let sessions = self.sessions.iter_mut();
                let answers = join_all(sessions.map(|s| s.cancel(*stream, *id))).await;
                self.watched.remove(&(*stream, *id));
                self.compare(step, answers)
            }
            Step::Progress(stream) => self.progress(step, *stream).await,
            Step::Settle => {
                self.settle().await;
                Outcome::word("settled")
            }
            Step::Pad(revision) => self.pad(*revision).await,
            Step::Observe(name) => self.observe(step, name).await,
            Step::Unobserve => {
                self.unobserve();
                Outcome::word("nobody follows")
            }
            Step::Interrupted(call) => self.interrupt(call).await,
            Step::Lead => self.move_leaders().await,
            Step::Restart { kill } => self.restart(*kill).await,
            Step::As(user) => {
                let sessions = self.sessions.iter_mut();
                let answers = join_all(sessions.map(|s| s.switch_user(user))).await;
                self.compare(step, answers)
            }
        }
    }

    pub(super) fn saw(&mut self, what: &str) {
        *self.seen.entry(what.to_owned()).or_default() += 1;
    }

    pub(super) fn skip(&mut self) -> Outcome {
        self.said.push("skipped".into());
        Outcome::word("skipped")
    }

    /// Compares one response per session and returns the first.
    pub(super) fn compare(&mut self, step: &Step, answers: Vec<Outcome>) -> Outcome {
        let first = answers[0].clone();
        for (at, answer) in answers.iter().enumerate().skip(1) {
            if *answer == first && !first.is_missing() {
                continue;
            }
            self.lost |= answer.is_missing() || first.is_missing();
            self.differ(
                &step.to_string(),
                at,
                &first.to_string(),
                &answer.to_string(),
            );
        }
        if let Some(revision) = first.revision() {
            self.known.revision = self.known.revision.max(revision);
        }
        if let Outcome::Refused(status) = &first {
            self.saw(&status.to_string());
        } else if let Some(response) = first.message(WATCH) {
            self.saw_watch(&response);
        }
        self.said.push(first.to_string());
        first
    }

    /// Records an unexplained difference between sessions 0 and `at`.
    pub(super) fn differ(&mut self, step: &str, at: usize, ours: &str, theirs: &str) {
        let (a, b) = (&self.sessions[0].party.name, &self.sessions[at].party.name);
        let place = ours
            .bytes()
            .zip(theirs.bytes())
            .take_while(|(a, b)| a == b)
            .count();
        // Show long responses from just before the first difference.
        let shown = |text: &str| {
            let from = if text.len() > 2000 {
                place.saturating_sub(200)
            } else {
                0
            };
            let text: String = text.chars().skip(from).take(1500).collect();
            if from > 0 {
                format!("... {text}")
            } else {
                text
            }
        };
        self.differences.push(format!(
            "step {}: {:.3000}\n  {a}: {}\n  {b}: {}",
            self.number,
            step,
            shown(ours),
            shown(theirs)
        ));
    }

    async fn pad(&mut self, revision: i64) -> Outcome {
        let step = Step::Call(Call::Put(pb::PutRequest {
            key: Bytes::from_static(b"\xfe/pad"),
            ..Default::default()
        }));
        let Step::Call(call) = &step else {
            return self.skip();
        };
        while self.known.revision < revision && !self.is_over() {
            let answers = join_all(self.sessions.iter().map(|s| s.call_as_root(call))).await;
            self.compare(&step, answers);
            self.untold += self.watched.len();
            // Settling uses a revision too, so do not overshoot.
            if self.untold > UNREAD_MAX && self.known.revision < revision {
                self.settle().await;
            }
        }
        self.said.clear();
        self.said.push(format!("at {}", self.known.revision));
        Outcome::word("padded")
    }

    /// Transfers leadership only while no request is pending, so that no response is lost.
    async fn move_leaders(&mut self) -> Outcome {
        if self.queues.is_waited() {
            return self.skip();
        }
        for targets in self.targets.iter().filter(|all| all.len() > 1) {
            if let Err(why) = Target::move_leader(targets).await {
                let number = self.number;
                self.differences.push(format!("step {number}: lead: {why}"));
            }
        }
        self.saw("another leader");
        self.said.push("led".into());
        Outcome::word("led")
    }

    async fn restart(&mut self, kill: bool) -> Outcome {
        if self.queues.is_waited() {
            return self.skip();
        }
        self.unobserve();
        self.settle().await;
        self.queues.restarted_at = self.known.revision;
        self.watched.clear();
        self.stalled.clear();
        let ends = std::thread::scope(|scope| {
            let mut threads = Vec::new();
            for target in self.targets.iter_mut().map(|all| &mut all[0]) {
                threads.push(scope.spawn(move || -> io::Result<()> {
                    if kill {
                        target.kill();
                    } else {
                        target.stop()?;
                    }
                    target.restart()
                }));
            }
            let ends = threads.into_iter().map(std::thread::ScopedJoinHandle::join);
            ends.collect::<Vec<_>>()
        });
        for (at, end) in ends.into_iter().enumerate() {
            let mut result = end.unwrap_or_else(|_| Err(io::Error::other("panicked")));
            if result.is_ok() {
                result = self.sessions[at].reopen().await;
            }
            if let Err(e) = result {
                let name = &self.sessions[at].party.name;
                self.differences
                    .push(format!("step {}: restart of {name}: {e}", self.number));
                self.lost = true;
            }
        }
        self.saw("a restart");
        self.said.push("restarted".into());
        Outcome::word("restarted")
    }
}
