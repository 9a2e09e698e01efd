//! Who leads the node's cluster: the leader of group 0. openraft holds that election. This times
//! its heartbeats and campaigns, and tells the cores of the result. `epochs` prepares a new leader
//! to assign revisions.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::future::select;

use crate::env::Env;
use crate::env::raft_runtime::{Instant, within};
use crate::env::signal::Signal;
use crate::error::Error;
use crate::format::superblock;
use crate::group::raft::Ballot;
use crate::node::coordinator::Coordinator;
use crate::node::message::{EndLeadership, NoteLeader};

/// How often the leader checks which members have answered a heartbeat that it waits for.
const RESPONSE_POLL_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(super) struct Leadership {
    /// Signaled when the leader changes, and when this node starts to assign revisions.
    pub changed: Signal,
    /// The last term in which this node led.
    last_reign: Cell<u64>,
    /// When it last did.
    led_until: Cell<Option<Instant>>,
    /// When its leader was last heard from before the election timer ran out, if it has.
    silent_since: Cell<Option<Option<Instant>>>,
    /// The target of this node's leadership transfer.
    pub asked: Cell<Option<u64>>,
    /// The data directory is known to have the current format.
    is_format_raised: Cell<bool>,
}

/// The state of the election timer.
struct Timer {
    /// The vote, whether it is being written, and the last word from a leader, as the timer last
    /// saw them. A change in any starts it anew.
    seen: Option<(Ballot, bool, Option<Instant>)>,
    due: Instant,
    /// The timer has waited a little longer after a stall of this core.
    has_waited: bool,
}

impl<E: Env> Coordinator<E> {
    /// The current term if this node is the leader.
    pub(super) fn own_term(&self) -> Option<u64> {
        self.context.status.reign()
    }

    /// Runs `work` for as long as this node leads in `term`.
    pub(super) async fn while_leading<T>(
        &self,
        term: u64,
        work: impl Future<Output = T>,
    ) -> Result<T, Error> {
        let has_ended = || (self.own_term() != Some(term)).then_some(Err(Error::LeaderChanged));
        let (ended, work) = (self.leadership.changed.until(has_ended), async {
            Ok(work.await)
        });
        select(pin!(work), pin!(ended)).await.factor_first().0
    }

    /// Task that sends heartbeats while this node leads, and else campaigns when it hears none.
    pub(super) async fn run_election_timer(self: Rc<Self>) {
        let (mut timer, status) = (None, &self.context.status);
        while self.context.stopped().is_none() {
            self.observe_leader();
            match self.own_term() {
                Some(term) => self.send_heartbeats(term).await,
                None => self.await_election_timeout(&mut timer).await,
            }
        }
        // Stop heartbeats so that the node does not retain leadership during shutdown.
        status.beat(0);
    }

    /// Returns when this node no longer leads in `term`.
    async fn send_heartbeats(self: &Rc<Self>, term: u64) {
        let (context, timing) = (&self.context, self.context.timing);
        let has_ended = || (self.group.led_term() != Some(term)).then_some(());
        let mut patient_since = Instant::current();
        while self.own_term() == Some(term) && context.stopped().is_none() {
            let has_others = || (!context.is_alone()).then_some(());
            context.status.beat(term);
            let (began, ended) = (
                Instant::current(),
                self.group.log().changed().until(has_ended),
            );
            if context.is_alone() {
                select(pin!(ended), pin!(context.members_changed.until(has_others))).await;
            } else {
                self.group.send_heartbeats();
                within(timing.heartbeat(), ended).await;
            }
            self.observe_leader();
            // Answers may be waiting to be read after a stall of this core.
            let is_sole_voter = self.membership().logged.is_sole_voter(self.about.member);
            if is_sole_voter || began.elapsed() > 2 * timing.heartbeat() {
                patient_since = Instant::current();
            }
            let confirmed = self.group.confirmed_at().unwrap_or_default();
            if confirmed.max(patient_since).elapsed() > timing.election() {
                self.step_down(
                    term,
                    "no response from a quorum within the election timeout",
                );
                self.resign(term);
            }
        }
    }

    /// Waits until something changes or the timer runs out, and then campaigns.
    async fn await_election_timeout(self: &Rc<Self>, timer: &mut Option<Timer>) {
        let (group, timing) = (&self.group, self.context.timing);
        let quarter = timing.election() / 4;
        let random = self.context.entropy.next_u64() % (quarter.as_micros() as u64).max(1);
        let jitter = Duration::from_micros(random);
        let look = || Some((group.ballot(), group.is_voting(), group.heard_at()));
        let is_alone = self.membership().logged.is_sole_voter(self.about.member);
        let timer = timer.get_or_insert_with(|| Timer {
            seen: look().filter(|_| is_alone && self.context.status.is_recovered()),
            due: Instant::current(),
            has_waited: false,
        });
        let seen = std::mem::replace(&mut timer.seen, look());
        if seen != timer.seen {
            let has_voted =
                seen.is_none_or(|it| (it.0, it.1) != (group.ballot(), group.is_voting()));
            let since = group.heard_at().filter(|_| !has_voted);
            timer.due = since.unwrap_or_else(Instant::current) + timing.election() + jitter;
            timer.has_waited = false;
        }
        let now = Instant::current();
        if now > timer.due + timing.heartbeat() && !std::mem::replace(&mut timer.has_waited, true) {
            // This core was stalled, and heartbeats may be waiting to be read.
            timer.due = now + timing.heartbeat();
        } else if now >= timer.due {
            self.leadership.silent_since.set(Some(group.heard_at()));
            self.observe_leader();
            if self.context.status.is_recovered() && !group.is_voting() {
                group.stand_for_election();
            }
            // Try again sooner, since there is no leader to disrupt.
            timer.due = now + quarter + jitter;
        }
        let has_changed = || (look() != timer.seen).then_some(());
        within(timer.due - now, group.log().changed().until(has_changed)).await;
    }

    /// Brings the node's idea of its leader in line with group 0's.
    pub(super) fn observe_leader(self: &Rc<Self>) {
        let (leadership, status) = (&self.leadership, &self.context.status);
        let (ballot, won) = (self.group.ballot(), self.group.led_term());
        if let Some(term) = self.own_term().filter(|term| won != Some(*term)) {
            let why = match leadership.asked.get() {
                Some(member) => format!("leadership transfer to member {member:x}"),
                None => "another member has a higher term".to_owned(),
            };
            self.step_down(term, &why);
        }
        let vote = ballot.leader_id;
        let is_heard = leadership.silent_since.get() != Some(self.group.heard_at());
        let begins = won.filter(|term| *term > leadership.last_reign.get());
        let leader = match won {
            Some(_) if begins.is_some() || self.own_term().is_some() => self.about.member,
            None if ballot.committed && is_heard => vote.member,
            _ => 0,
        };
        // A vote is made known once it is durable. Until then a restart could go back on it.
        let term = match self.group.is_voting() {
            true => status.term(),
            false => vote.term,
        };
        let leader = if term == vote.term { leader } else { 0 };
        if (term, leader) == (status.term(), status.leader()) {
            return;
        }
        let previous = status.leader();
        status.set_leader(term, leader);
        if let Some(term) = begins {
            leadership.last_reign.set(term);
            leadership.asked.set(None);
            status.set_reign(Some(term));
            tracing::info!(
                term,
                leader = format!("{leader:x}"),
                leader_name = self.member_name(leader),
                cause = self.election_reason(),
                "elected leader"
            );
            E::spawn(self.clone().lead(term));
        } else if leader != 0 {
            tracing::info!(
                term,
                leader = format!("{leader:x}"),
                leader_name = self.member_name(leader),
                "following new leader"
            );
        } else if previous != 0 {
            tracing::info!(
                term,
                leader = format!("{previous:x}"),
                leader_name = self.member_name(previous),
                "lost leader"
            );
        }
        if leader != 0 && !leadership.is_format_raised.replace(true) {
            E::spawn(self.clone().raise_format());
        }
        self.notify_leader_change();
    }

    /// Keeps older builds out of the data directory. Until a member has had a leader, it can go
    /// back to the build that it ran before.
    async fn raise_format(self: Rc<Self>) {
        match superblock::raise(&self.disk).await {
            Ok(false) => {}
            Ok(true) => tracing::info!(
                "upgraded the data directory's format; builds of format 2 cannot open it"
            ),
            Err(error) => {
                tracing::warn!(%error, "cannot record the data directory's format");
                self.leadership.is_format_raised.set(false);
            }
        }
    }

    fn election_reason(&self) -> String {
        match (self.group.asked_by(), self.silence_ms()) {
            (Some(leader), _) => format!("leadership transfer from member {leader:x}"),
            (None, Some(ms)) => format!("no leader heartbeat for {ms} ms"),
            (None, None) => "no leader since startup".to_owned(),
        }
    }

    /// Time since this node last led or heard from a leader, if it ever has.
    pub(super) fn silence_ms(&self) -> Option<u64> {
        let last = self.group.heard_at().max(self.leadership.led_until.get());
        last.map(|at| at.elapsed().as_millis() as u64)
    }

    /// Notifies all cores of a leadership change.
    pub(super) fn notify_leader_change(&self) {
        self.leadership.changed.notify();
        for core in self.context.all_cores() {
            self.context.notify_core(core, NoteLeader);
        }
    }

    /// Stops acting as the leader of `term`, whether or not group 0 has moved on.
    pub(super) fn step_down(&self, term: u64, why: &str) {
        if self.own_term() != Some(term) {
            return;
        }
        let status = &self.context.status;
        self.context.order.end();
        status.beat(0);
        status.set_reign(None);
        status.set_leader(term, 0);
        self.leadership.led_until.set(Some(Instant::current()));
        let mut state = self.state.borrow_mut();
        state.leases.demote();
        state.granting.clear();
        state.revoking.clear();
        tracing::warn!(term, cause = why, "stepped down as leader");
        for core in self.context.all_cores() {
            self.context.notify_core(core, EndLeadership);
        }
        self.notify_leader_change();
    }

    /// Makes group 0 leave `term`, if this node still leads it there.
    pub(super) fn resign(&self, term: u64) {
        if self.group.led_term() == Some(term) {
            self.group.resign(term);
        }
    }

    /// The other members that have caught up and have answered the leader lately.
    pub(super) fn responsive_members(&self) -> BTreeSet<u64> {
        let since = Instant::current() - self.context.timing.election();
        self.group.answered_since(since)
    }

    /// Sends a heartbeat, and returns whether those that answer it within an election timeout, with
    /// this member, are `enough`. Only members that have caught up count; an earlier answer may
    /// predate the loss of a disk.
    pub(super) async fn probe_members(
        &self,
        term: u64,
        enough: impl Fn(&BTreeSet<u64>) -> bool,
    ) -> Result<bool, Error> {
        let began = Instant::current();
        self.group.send_heartbeats();
        while self.own_term() == Some(term) {
            let mut answered = self.group.answered_since(began);
            answered.insert(self.about.member);
            if enough(&answered) || began.elapsed() > self.context.timing.election() {
                return Ok(enough(&answered));
            }
            E::sleep(RESPONSE_POLL_INTERVAL).await;
        }
        Err(Error::NoLeader)
    }
}
