//! Who leads the node's cluster: the leader of group 0. openraft holds that election. This times
//! its heartbeats and campaigns, tells the cores of the result, and keeps this node's [`Reign`] for
//! as long as it leads.

mod cause;
pub(crate) mod epochs;
mod timer;

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::future::select;

use self::cause::Victory;
use self::timer::{ElectionTimer, Seen};
use crate::env::raft_runtime::Instant;
use crate::env::task::{spawn, within};
use crate::error::Error;
use crate::ids::{Epoch, MemberId};
use crate::node::cluster::compaction::Compactions;
use crate::node::cluster::local_member::LocalMember;
use crate::node::cluster::membership::Roster;
use crate::node::cluster::reign::term::{Resignation, Term};
use crate::node::cluster::reign::{Reign, ReignParts};

/// Election timeouts for which a leader that gave up leaves the election to the others. With the
/// longest log it would often win again, and fail again.
const STAND_BACK_TIMEOUTS: u32 = 4;

pub(crate) struct Leadership {
    local: Rc<LocalMember>,
    parts: ReignParts,
    reign: RefCell<Option<Rc<Reign>>>,
    /// The last term in which this node led, and until when.
    last_term: Cell<u64>,
    led_until: Cell<Option<Instant>>,
    /// An epoch, and how many takeovers this node has begun in it.
    takeovers: Cell<(Epoch, u32)>,
    /// When its leader was last heard from before the election timer ran out, if it has.
    silent_since: Cell<Option<Option<Instant>>>,
}

impl Leadership {
    pub fn new(
        local: &Rc<LocalMember>,
        roster: &Rc<Roster>,
        compactions: &Rc<Compactions>,
    ) -> Self {
        Self {
            local: local.clone(),
            parts: ReignParts {
                roster: roster.clone(),
                compactions: compactions.clone(),
                keeps_lead_until_ns: Rc::default(),
            },
            reign: RefCell::default(),
            last_term: Cell::new(0),
            led_until: Cell::new(None),
            takeovers: Cell::default(),
            silent_since: Cell::new(None),
        }
    }

    /// This node's reign, from its election on.
    pub fn reign(&self) -> Option<Rc<Reign>> {
        self.reign.borrow().clone()
    }

    /// This node's reign, from the end of its takeover on.
    pub fn serving_reign(&self) -> Result<Rc<Reign>, Error> {
        let reign = self.reign().ok_or(Error::NoLeader)?;
        reign.term.check_serving().map(|()| reign)
    }

    /// This node's reign, while it assigns revisions.
    pub fn open_reign(&self) -> Result<Rc<Reign>, Error> {
        let reign = self.reign().ok_or(Error::NoLeader)?;
        reign.term.check_open().map(|()| reign)
    }

    /// Task that sends heartbeats while this node leads, and else campaigns when it hears none.
    pub async fn run(self: Rc<Self>) {
        let context = &self.local.context;
        let is_alone = self.local.is_sole_voter() && context.status.is_recovered();
        let seen = is_alone.then(|| self.seen());
        let mut timer = ElectionTimer::new(context.timing, seen, Instant::current());
        while context.stopped().is_none() {
            self.observe();
            let Some(term) = self.reign().map(|reign| reign.term.clone()) else {
                self.await_election_timeout(&mut timer).await;
                continue;
            };
            let (asked, lost) = (pin!(term.resignation()), pin!(self.send_heartbeats(&term)));
            if let Ok(ended) = term.during(select(lost, asked)).await
                && let Some(resignation) = ended.factor_first().0
            {
                let timeouts = match term.has_quorum_of_others() {
                    true => STAND_BACK_TIMEOUTS,
                    false => 1,
                };
                self.resign(term.clone(), resignation);
                let due = Instant::current() + timeouts * context.timing.election();
                timer.restart(self.seen(), due);
            } else if term.asked().is_none() {
                timer.shorten(self.time_for_a_winner());
            }
        }
        // Stop heartbeats so that the node does not retain leadership during shutdown.
        context.status.beat(0);
    }

    /// How long a deposed leader waits to hear of a successor. There is none if the candidate had
    /// suspected it wrongly, and the others then wait for this node's lease.
    fn time_for_a_winner(&self) -> Duration {
        let (group, context) = (&self.local.group, &self.local.context);
        let round_trip = context.distances.to_peer(group.ballot().leader_id.member);
        context.timing.heartbeat() / 4 + 2 * round_trip.unwrap_or_default() + 2 * group.vote_time()
    }

    /// Returns once the node stops, or with the reason why it should no longer lead.
    async fn send_heartbeats(self: &Rc<Self>, term: &Term) -> Option<Resignation> {
        let (local, context) = (&self.local, &self.local.context);
        let (group, timing) = (&local.group, context.timing);
        let has_ended = || (group.led_term() != Some(term.number)).then_some(());
        let mut patient_since = Instant::current();
        while context.stopped().is_none() {
            context.status.beat(term.number);
            let (began, ended) = (Instant::current(), group.log().changed().until(has_ended));
            if let Some(distance) = group.followers().distance(began - timing.election()) {
                context.distances.set_to_quorum(distance);
            }
            if context.is_alone() {
                select(pin!(ended), pin!(context.member_view.wait_for_others())).await;
            } else {
                group.send_heartbeats();
                within(timing.heartbeat(), ended).await;
            }
            self.observe();
            if term.has_ended() {
                break;
            }
            // Answers may be waiting to be read after a stall of this core.
            if local.is_sole_voter() || began.elapsed() > 2 * timing.heartbeat() {
                patient_since = Instant::current();
            }
            let confirmed = group.followers().confirmed_at().unwrap_or_default();
            if confirmed.max(patient_since).elapsed() > timing.election() {
                let why = "no response from a quorum within the election timeout".to_owned();
                return Some(Resignation { to: None, why });
            }
            if let Some(core) = context.hung_core()
                && patient_since.elapsed() > timing.election()
            {
                let (to, why) = (term.successor(), format!("core {core} does not respond"));
                return Some(Resignation { to, why });
            }
        }
        None
    }

    fn seen(&self) -> Seen {
        let group = &self.local.group;
        Seen {
            ballot: group.ballot(),
            is_voting: group.is_voting(),
            is_refused: group.is_refused(),
            heard_at: group.inbound.heard_at(),
        }
    }

    /// Waits until something changes or the timer runs out, and then campaigns.
    async fn await_election_timeout(self: &Rc<Self>, timer: &mut ElectionTimer) {
        let (group, context) = (&self.local.group, &self.local.context);
        let (seen, now) = (self.seen(), Instant::current());
        if timer.poll(seen, now, context.entropy.next_u64()) {
            self.silent_since.set(Some(seen.heard_at));
            self.observe();
            if self.can_lead() && !seen.is_voting {
                group.takeover.stand_for_election();
            }
        }
        let has_changed = || (self.seen() != seen).then_some(());
        within(timer.due - now, group.log().changed().until(has_changed)).await;
    }

    fn can_lead(&self) -> bool {
        let context = &self.local.context;
        context.status.is_recovered() && context.hung_core().is_none()
    }

    /// Campaigns without waiting for the timer, if `member` is the leader and a quorum has lost it.
    pub fn on_unreachable(&self, member: MemberId) {
        let vacancy = &self.local.group.inbound.vacancy;
        let context = &self.local.context;
        let is_fit = context.fitness.is_fit() && context.vitals.obstacle().is_none();
        if vacancy.note_unreachable(member) && self.can_lead() && is_fit {
            spawn(vacancy.clone().stand());
        }
    }

    /// Brings the node's idea of its leader in line with group 0's.
    pub fn observe(self: &Rc<Self>) {
        let (local, status) = (&self.local, &self.local.context.status);
        let (ballot, won) = (local.group.ballot(), local.group.led_term());
        if let Some(reign) = self.reign().filter(|it| won != Some(it.term.number)) {
            self.step_down(&match reign.term.asked() {
                Some(member) => format!("leadership transfer to member {member:x}"),
                None => "another member has a higher term".to_owned(),
            });
        }
        let vote = ballot.leader_id;
        let is_heard = self.silent_since.get() != Some(local.group.inbound.heard_at());
        let begins = won.filter(|term| *term > self.last_term.get());
        let leader = match won {
            Some(_) if begins.is_some() || status.reign().is_some() => Some(local.about.member),
            None if ballot.committed && is_heard => Some(vote.member),
            _ => None,
        };
        // A vote is made known once it is durable. Until then a restart could go back on it.
        let term = match local.group.is_voting() {
            true => status.term(),
            false => status.term().max(vote.term),
        };
        // A member that cannot store a vote still forwards calls to whoever sends the heartbeats.
        let (term, leader) = match local.group.inbound.unfollowed_leader() {
            Some(heard) if won.is_none() && is_heard => (heard.term, Some(heard.member)),
            _ => (term, leader.filter(|_| term == vote.term)),
        };
        if (term, leader) == (status.term(), status.leader()) {
            return;
        }
        let previous = status.leader();
        if let Some(previous) = previous {
            status.set_silent_leader(local.group.inbound.is_silent(previous).then_some(previous));
        }
        status.set_leader(term, leader);
        let named = leader.or(previous).unwrap_or_default();
        let (id, leader_name) = (format!("{named:x}"), local.member_name(named));
        if let Some(term) = begins {
            let cause = self.election_reason(term);
            tracing::info!(term, leader = id, leader_name, cause, "elected leader");
            self.begin_reign(term);
        } else if leader.is_some() {
            tracing::info!(term, leader = id, leader_name, "following new leader");
        } else if previous.is_some() {
            tracing::info!(term, leader = id, leader_name, "lost leader");
        }
        local.notify_leader_change();
    }

    fn begin_reign(&self, term: u64) {
        assert!(self.last_term.replace(term) < term, "a term has one reign");
        let (epoch, (counted_in, begun)) = (self.local.context.order.epoch(), self.takeovers.get());
        let failed = if counted_in == epoch { begun } else { 0 };
        self.takeovers.set((epoch, failed + 1));
        let reign = Reign::begin(&self.local, term, &self.parts, failed, self.last_led_at());
        let former = self.reign.replace(Some(reign));
        assert!(former.is_none(), "a reign ends before the next begins");
    }

    fn election_reason(&self, term: u64) -> String {
        let inbound = &self.local.group.inbound;
        let victory = Victory {
            asked_by: inbound.asked_by(),
            fills_vacancy: inbound.vacancy.stood_for() == term,
            silence: self.last_led_at().map(|at| at.elapsed()),
        };
        victory.cause(self.local.context.timing.election())
    }

    /// When this node last led or heard from a leader, if it ever has.
    fn last_led_at(&self) -> Option<Instant> {
        self.local
            .group
            .inbound
            .heard_at()
            .max(self.led_until.get())
    }

    /// Stops acting as the leader, whether or not group 0 has moved on.
    fn step_down(&self, why: &str) {
        let Some(reign) = self.reign.take() else {
            return;
        };
        let term = reign.term.number;
        reign.end();
        self.local.context.status.set_leader(term, None);
        self.led_until.set(Some(Instant::current()));
        tracing::warn!(term, cause = why, "stepped down as leader");
        self.local.notify_leader_change();
    }

    /// Steps down, and then makes group 0 leave the term.
    fn resign(&self, term: Rc<Term>, Resignation { to, why }: Resignation) {
        self.step_down(&why);
        spawn(async move {
            if let Some(to) = to {
                within(term.context.timing.election(), term.ask_to_lead(to)).await;
            }
            if term.group.led_term() == Some(term.number) {
                term.group.takeover.resign(term.number);
            }
        });
    }
}
