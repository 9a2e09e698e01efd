//! Watches in a contest: created on every server, drained to a common revision and compared
//! response by response.

use std::collections::BTreeSet;

use futures::future::join_all;
use prost::Message;
use testkit::client::pb;

use super::contest::{Contest, Watched};
use super::known::{self, Case};
use super::outcome::Outcome;
use super::session::Session;
use super::step::{Step, WATCH};
use super::watches::NO_NOTICE;

impl Contest {
    pub(super) async fn watch(
        &mut self,
        step: &Step,
        stream: usize,
        create: &pb::WatchCreateRequest,
    ) -> Outcome {
        let past = (1..=self.known.revision).contains(&create.start_revision);
        if past {
            // Settle first, so that the watch's first responses are the history in revision order.
            self.settle().await;
        }
        let loose = past && !self.sends_progress(stream);
        let answers = join_all(self.sessions.iter_mut().map(|s| s.watch(stream, create))).await;
        let outcome = self.compare(step, answers);
        let created: Option<pb::WatchResponse> = outcome.message(WATCH);
        let Some(created) = created.filter(|c| !c.canceled) else {
            return outcome;
        };
        let at = (stream, created.watch_id);
        let watched = Watched {
            create: create.clone(),
            revision: self.known.revision,
            loose,
        };
        self.watched.insert(at, watched);
        if past && !loose {
            let ends = create.start_revision < self.known.compacted;
            join_all(self.sessions.iter_mut().map(|s| s.caught_up(at, ends))).await;
        }
        outcome
    }

    /// Whether a server sends progress on this stream, that is, no watch on it starts in the
    /// future.
    fn sends_progress(&self, stream: usize) -> bool {
        let revision = self.known.revision;
        let mut all = self.watched.iter().filter(|(at, _)| at.0 == stream);
        all.all(|(_, w)| w.create.start_revision <= revision)
    }

    pub(super) async fn progress(&mut self, step: &Step, stream: usize) -> Outcome {
        self.settle().await;
        let sessions = self.sessions.iter_mut();
        let mut answers = join_all(sessions.map(|s| s.progress(stream))).await;
        if self.stalled.contains(&stream) {
            self.leave_out_stalled(&mut answers);
        }
        self.compare(step, answers)
    }

    /// Tolerates etcd's missing progress notification (see `known::STALLED`).
    fn leave_out_stalled(&mut self, answers: &mut [Outcome]) {
        let is_etcd = |at: usize| self.sessions[at].party.is_etcd;
        let Some(ours) = (0..answers.len()).find(|at| !is_etcd(*at)) else {
            return;
        };
        for at in 0..answers.len() {
            if is_etcd(at)
                && answers[at] == Outcome::word(NO_NOTICE)
                && answers[ours] != answers[at]
            {
                answers[at] = answers[ours].clone();
                *self.explained.entry(known::STALLED).or_default() += 1;
            }
        }
    }

    /// Reads what all watches received and compares it.
    pub(super) async fn settle(&mut self) {
        self.untold = 0;
        if self.watched.is_empty() {
            return;
        }
        let step = Step::Call(Session::settling_put());
        let Step::Call(call) = &step else { return };
        let answers = join_all(self.sessions.iter().map(|s| s.call_as_root(call))).await;
        let said = self.said.len();
        let outcome = self.compare(&step, answers);
        self.said.truncate(said);
        let Some(revision) = outcome.revision().filter(|_| !self.lost) else {
            return;
        };
        join_all(self.sessions.iter_mut().map(|s| s.settle(revision))).await;
        let streams: BTreeSet<usize> = self.watched.keys().map(|at| at.0).collect();
        let told: Vec<usize> = streams
            .into_iter()
            .filter(|stream| self.sends_progress(*stream))
            .collect();
        join_all(self.sessions.iter_mut().map(|s| s.all_up(&told))).await;
        self.compare_watches();
    }

    fn compare_watches(&mut self) {
        let sessions = self.sessions.iter_mut();
        let mut all: Vec<_> = sessions.map(|s| std::mem::take(&mut s.told)).collect();
        let keys: BTreeSet<_> = all.iter().flat_map(|told| told.keys().copied()).collect();
        for at in keys {
            let watched = self.watched.get(&at).cloned();
            let mut told: Vec<Vec<pb::WatchResponse>> = all
                .iter_mut()
                .map(|told| told.remove(&at).unwrap_or_default())
                .collect();
            if watched.as_ref().is_some_and(|w| w.loose) {
                told.iter_mut().for_each(known::flatten);
            }
            for response in &told[0] {
                if response.compact_revision > 0 {
                    self.stalled.insert(at.0);
                }
                self.saw_watch(response);
                let text = super::text::answer(WATCH, &response.encode_to_vec());
                self.said.push(format!("{}/{} {text}", at.0, at.1));
            }
            for (number, theirs) in told.iter().enumerate().skip(1) {
                if *theirs != told[0] {
                    self.part(at, watched.as_ref(), number, &told[0], theirs);
                }
            }
        }
        for session in &mut self.sessions {
            let name = session.party.name.clone();
            for fault in session.faults.drain(..) {
                let number = self.number;
                self.differences
                    .push(format!("step {number}: {name}: {fault}"));
            }
        }
        let lives = &self.sessions[0].watches;
        self.watched.retain(|at, _| lives.contains_key(at));
    }

    /// Records that two servers sent different responses on a watch.
    fn part(
        &mut self,
        at: (usize, i64),
        watched: Option<&Watched>,
        number: usize,
        ours: &[pb::WatchResponse],
        theirs: &[pb::WatchResponse],
    ) {
        let swapped = self.sessions[0].party.is_etcd && !self.sessions[number].party.is_etcd;
        let known = watched.and_then(|watched| {
            let (ours, theirs) = if swapped {
                (theirs, ours)
            } else {
                (ours, theirs)
            };
            let case = Case {
                watched,
                ours,
                theirs,
            };
            known::explain(&case)
        });
        if let Some(known) = known {
            *self.explained.entry(known).or_default() += 1;
            return;
        }
        let same = ours.iter().zip(theirs).take_while(|(a, b)| a == b).count();
        let text = |told: &[pb::WatchResponse]| match told.get(same) {
            Some(t) => super::text::answer(WATCH, &t.encode_to_vec()),
            None => "nothing more".into(),
        };
        let step = format!("what {at:?} {watched:?} is told, response {same}");
        self.differ(&step, number, &text(ours), &text(theirs));
    }

    /// Updates the coverage counts for a watch response.
    pub(super) fn saw_watch(&mut self, response: &pb::WatchResponse) {
        if !response.cancel_reason.is_empty() {
            self.saw(&response.cancel_reason);
        }
        let kinds = [
            (response.fragment, "a fragment"),
            (
                response.compact_revision > 0,
                "a watch ended by a compaction",
            ),
            (response.canceled && !response.created, "a watch cancelled"),
            (
                response.watch_id == -1 && !response.created,
                "a progress notice",
            ),
            (response.events.len() > 1, "several events in a response"),
            (
                response.events.iter().any(|e| e.prev_kv.is_some()),
                "a former state",
            ),
        ];
        for (_, what) in kinds.iter().filter(|(is, _)| *is) {
            self.saw(what);
        }
    }
}
