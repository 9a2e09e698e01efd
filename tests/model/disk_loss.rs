//! A member of one Raft group loses its disk and rejoins (protocol.md, rule 12).
//!
//! Every request that was ever sent may arrive at any later time, also more than once. An answer
//! counts at once and for ever, which is the worst that a late one can do: its sender may have lost
//! its disk since. Members have no names, so that states which differ only in them are one.

use stateright::{Model, Property};

use crate::search::{SAFE, find_violation, is_full};

const CAMPAIGNS_MAX: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Safeguard {
    /// The member answers no leader until it is admitted.
    Silence,
    /// It is admitted by an entry that commits after its request. A heartbeat is not enough.
    Barrier,
    /// It follows no leader of a term before the barrier's.
    TermFloor,
    /// It votes only once it has stored the barrier.
    VoteAfterBarrier,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Violation {
    TwoLeadersInATerm,
    /// The leader of a later term lacks an entry that has committed.
    CommittedEntryLost,
}

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
struct DiskLoss {
    without: Option<Safeguard>,
    members: usize,
    campaigns: usize,
    /// Entries other than barriers.
    writes: u8,
    losses: u8,
}

/// The terms of a log's entries, four bits each, the last one lowest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Log(u32);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Member {
    term: u8,
    has_voted: bool,
    log: Log,
    /// The campaign in which it is the candidate or the leader.
    runs: Option<u8>,
    is_joining: bool,
    /// What each campaign has heard from it: 1 for its vote, and once that is won, the number of
    /// entries that it has stored.
    answers: [u8; CAMPAIGNS_MAX],
}

/// A candidacy, and the leadership that may come of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Campaign {
    term: u8,
    /// The candidate's log when it asked for votes, or all that the leader has sent.
    log: Log,
    is_won: bool,
    committed: u8,
}

/// How far the member that lost its disk has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Admission {
    #[default]
    NotWanted,
    Wanted,
    /// The leader of this campaign has logged a barrier, with which its log has this length.
    Logged(u8, u8),
    /// The term of the barrier, and the log up to it.
    Given(u8, Log),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    members: Vec<Member>,
    campaigns: Vec<Campaign>,
    admission: Admission,
    writes: u8,
    losses: u8,
    violation: Option<Violation>,
}

/// Members are numbered by their place in the sorted state, which changes from step to step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Campaign(usize),
    /// A campaign's request for a vote reaches a member.
    Vote(u8, usize),
    /// So does its log, up to this length.
    Append(u8, usize, u8),
    Write(usize),
    LoseDisk(usize),
    /// This leader gets the request for admission.
    Admit(usize),
}

impl Log {
    fn len(self) -> u8 {
        (u32::BITS - self.0.leading_zeros()).div_ceil(4) as u8
    }

    fn prefix(self, len: u8) -> Self {
        Self(self.0 >> (4 * self.len().saturating_sub(len)))
    }

    fn starts_with(self, other: Self) -> bool {
        self.prefix(other.len()) == other
    }

    /// What an election compares.
    fn end(self) -> (u32, u8) {
        (self.0 & 0xf, self.len())
    }
}

impl Member {
    fn enter(&mut self, term: u8) {
        (self.term, self.has_voted, self.runs) = (term, true, None);
    }
}

impl State {
    fn is_quorum(&self, test: impl Fn(&Member) -> bool) -> bool {
        2 * self.members.iter().filter(|it| test(it)).count() > self.members.len()
    }

    fn write(&mut self, leader: usize) -> Option<()> {
        let member = &mut self.members[leader];
        let campaign = usize::from(member.runs?);
        assert!(member.log.len() < 7, "the bounds fit a log");
        member.log = Log(member.log.0 << 4 | u32::from(member.term));
        member.answers[campaign] = member.log.len();
        self.campaigns[campaign].log = member.log;
        Some(())
    }

    /// Lets a candidate or leader count its answers.
    fn count(&mut self, campaign: u8) {
        let (at, own) = (usize::from(campaign), self.campaigns[usize::from(campaign)]);
        if !own.is_won && self.is_quorum(|it| it.answers[at] > 0) {
            self.campaigns[at].is_won = true;
            self.members.iter_mut().for_each(|it| it.answers[at] = 0);
        } else if own.is_won {
            for len in own.committed + 1..=own.log.len() {
                let is_own = own.log.prefix(len).end().0 == u32::from(own.term);
                if is_own && self.is_quorum(|it| it.answers[at] >= len) {
                    self.campaigns[at].committed = len;
                }
            }
        }
    }

    fn is_running(&self, campaign: u8) -> bool {
        self.members.iter().any(|it| it.runs == Some(campaign))
    }

    fn check(&self) -> Option<Violation> {
        for (at, one) in self.campaigns.iter().enumerate().filter(|it| it.1.is_won) {
            for (other_at, other) in self.campaigns.iter().enumerate() {
                if !other.is_won || other_at == at || other.term < one.term {
                    continue;
                }
                if other.term == one.term {
                    return Some(Violation::TwoLeadersInATerm);
                }
                if !other.log.starts_with(one.log.prefix(one.committed)) {
                    return Some(Violation::CommittedEntryLost);
                }
            }
        }
        None
    }
}

impl DiskLoss {
    fn keeps(self, safeguard: Safeguard) -> bool {
        self.without != Some(safeguard)
    }

    /// Mirrors `Group::may_follow`.
    fn may_follow(self, state: &State, member: &Member, term: u8) -> bool {
        match state.admission {
            _ if !member.is_joining => true,
            Admission::Given(floor, _) => term >= floor || !self.keeps(Safeguard::TermFloor),
            _ => !self.keeps(Safeguard::Silence),
        }
    }

    /// Mirrors `Admissions::admit`.
    fn admit(self, state: &mut State, leader: usize) -> Option<()> {
        let own = state.members[leader];
        state.admission = if self.keeps(Safeguard::Barrier) {
            state.write(leader)?;
            Admission::Logged(own.runs?, own.log.len() + 1)
        } else {
            let is_confirmed = state.is_quorum(|it| !it.is_joining && it.term <= own.term);
            is_confirmed.then_some(Admission::Given(own.term, own.log))?
        };
        Some(())
    }

    /// Mirrors `Group::rejoin`.
    fn rejoin(self, state: &mut State) -> Option<()> {
        if let Admission::Logged(campaign, len) = state.admission {
            let own = state.campaigns[usize::from(campaign)];
            if own.committed >= len {
                state.admission = Admission::Given(own.term, own.log.prefix(len));
            } else if !state.is_running(campaign) {
                state.admission = Admission::Wanted;
            }
        }
        if let Admission::Given(term, barrier) = state.admission {
            let member = state.members.iter_mut().find(|it| it.is_joining)?;
            if member.term >= term && member.log.starts_with(barrier) {
                (member.is_joining, state.admission) = (false, Admission::NotWanted);
            }
        }
        Some(())
    }

    /// The requests that change something if they reach a member now.
    fn deliveries(self, state: &State, member: usize, steps: &mut Vec<Step>) {
        let own = &state.members[member];
        let is_admitted = matches!(state.admission, Admission::Given(..));
        let may_vote = !own.is_joining || (is_admitted && !self.keeps(Safeguard::VoteAfterBarrier));
        for (campaign, it) in (0..).zip(&state.campaigns) {
            if it.term < own.term || own.runs == Some(campaign) {
                continue;
            }
            if !it.is_won && may_vote && (it.term > own.term || !own.has_voted) {
                steps.push(Step::Vote(campaign, member));
            }
            if it.is_won && self.may_follow(state, own, it.term) {
                for len in 0..=it.log.len() {
                    let is_news = it.term > own.term || !own.log.starts_with(it.log.prefix(len));
                    if is_news || len > own.answers[usize::from(campaign)] {
                        steps.push(Step::Append(campaign, member, len));
                    }
                }
            }
        }
    }
}

impl Model for DiskLoss {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let members = vec![Member::default(); self.members];
        vec![State {
            members,
            ..State::default()
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if state.violation.is_some() {
            return;
        }
        for (at, member) in state.members.iter().enumerate() {
            if at > 0 && state.members[at - 1] == *member {
                continue;
            }
            self.deliveries(state, at, steps);
            if !member.is_joining && state.campaigns.len() < self.campaigns {
                steps.push(Step::Campaign(at));
            }
            // One member at a time is without its data.
            if state.losses < self.losses && state.admission == Admission::NotWanted {
                steps.push(Step::LoseDisk(at));
            }
            if member
                .runs
                .is_some_and(|it| state.campaigns[usize::from(it)].is_won)
            {
                if state.writes < self.writes {
                    steps.push(Step::Write(at));
                }
                if state.admission == Admission::Wanted {
                    steps.push(Step::Admit(at));
                }
            }
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        match step {
            Step::Campaign(member) => {
                let (own, at) = (&mut state.members[member], state.campaigns.len());
                own.enter(own.term + 1);
                (own.runs, own.answers[at]) = (Some(at as u8), 1);
                let (term, log) = (own.term, own.log);
                state.campaigns.push(Campaign {
                    term,
                    log,
                    ..Campaign::default()
                });
            }
            Step::Vote(campaign, member) => {
                let (own, at) = (&mut state.members[member], usize::from(campaign));
                own.enter(state.campaigns[at].term);
                own.has_voted = state.campaigns[at].log.end() >= own.log.end();
                own.answers[at] |= u8::from(own.has_voted);
            }
            Step::Append(campaign, member, len) => {
                let (own, at) = (&mut state.members[member], usize::from(campaign));
                own.enter(state.campaigns[at].term);
                let sent = state.campaigns[at].log.prefix(len);
                if !own.log.starts_with(sent) {
                    own.log = sent;
                }
                own.answers[at] = own.answers[at].max(len);
            }
            Step::Write(leader) => {
                state.write(leader)?;
                state.writes += 1;
            }
            Step::LoseDisk(member) => {
                let answers = state.members[member].answers;
                state.members[member] = Member {
                    is_joining: true,
                    answers,
                    ..Member::default()
                };
                state.admission = Admission::Wanted;
                state.losses += 1;
            }
            Step::Admit(leader) => self.admit(&mut state, leader)?,
        }
        for campaign in 0..state.campaigns.len() as u8 {
            match state.is_running(campaign) {
                true => state.count(campaign),
                // Nobody counts these any more.
                false => state
                    .members
                    .iter_mut()
                    .for_each(|it| it.answers[campaign as usize] = 0),
            }
        }
        self.rejoin(&mut state)?;
        state.members.sort_unstable();
        state.violation = state.check();
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SAFE, |_, state: &State| state.violation.is_none()),
            Property::sometimes("the member rejoins", |bounds: &Self, state: &State| {
                state.losses == bounds.losses && state.admission == Admission::NotWanted
            }),
        ]
    }
}

#[test]
#[ignore = "tests/run models"]
fn disk_loss_preserves_raft_safety() {
    // With three members, the barrier reaches every candidate. A late vote needs five.
    let bounds: &[_] = match is_full() {
        true => &[(5, 2, 1, 2), (5, 3, 0, 1)],
        false => &[(5, 2, 1, 1), (3, 3, 1, 1)],
    };
    for &(members, campaigns, writes, losses) in bounds {
        let model = DiskLoss {
            without: None,
            members,
            campaigns,
            writes,
            losses,
        };
        assert_eq!(find_violation(model), None);
    }
}

#[test]
#[ignore = "tests/run models"]
fn every_safeguard_against_a_lost_disk_is_needed() {
    for (safeguard, members, writes, expected) in [
        (Safeguard::Silence, 3, 0, Violation::CommittedEntryLost),
        (Safeguard::Barrier, 5, 1, Violation::CommittedEntryLost),
        (Safeguard::TermFloor, 5, 1, Violation::CommittedEntryLost),
        (
            Safeguard::VoteAfterBarrier,
            5,
            0,
            Violation::TwoLeadersInATerm,
        ),
    ] {
        let bounds = DiskLoss {
            without: Some(safeguard),
            members,
            writes,
            campaigns: 2,
            losses: 1,
        };
        let found = find_violation(bounds).and_then(|state| state.violation);
        assert_eq!(found, Some(expected), "without {safeguard:?}");
    }
}
