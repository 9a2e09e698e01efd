//! Changes of voters across two groups (protocol.md, rule 11).
//!
//! Group 0 is taken to be correct: its winner has the committed configuration or the one logged
//! after it, and any quorum of that may be all that is left running. Group 1 has a log on each
//! member and real elections, because a log that names no voters takes them from outside, which
//! Raft does not provide for. There is no bound on the number of elections in either group.

use stateright::{Model, Property};

use crate::search::{SAFE, find_violation, is_full};

/// A set of members, as bits.
type Set = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Safeguard {
    /// Other groups change only once group 0 has committed the joint configuration.
    JointFirst,
    /// Group 0 leaves it only once the others have committed the new voters.
    LeaveLast,
    /// The change is acknowledged only after that.
    AcknowledgeLast,
    /// A leader logs the voters that it took from group 0 before its fence.
    LogAssumedVoters,
    /// A group's voters are changed only in the term in which the leader wrote its fence.
    ChangeInFencedTerm,
    /// A member may campaign until its removal has committed.
    LeavingMemberCampaigns,
    /// A takeover does not wait for the vote of a member that cannot campaign, whose log may be the
    /// longest: a voter of group 0 can still be a learner of group 1.
    LearnersDoNotObject,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Violation {
    /// A quorum of group 0 is none of group 1.
    WinnerWithoutQuorum,
    /// That quorum could elect a leader of group 1, and the takeover does not get one elected.
    TakeoverStalls,
    /// A change is acknowledged, and a quorum of the new voters is not enough.
    OldVotersNeeded,
    CommittedEntryLost,
}

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
struct Changes {
    without: Option<Safeguard>,
    /// The founders, and the voters after each change.
    voters: &'static [Set],
}

/// The old and the new voters, which are the same unless the configuration is joint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Voters(Set, Set);

/// A member's log of group 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Log {
    /// The rank of its last entry among those that matter. A leader's new entry ranks highest.
    last: u8,
    voters: Option<Voters>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    /// Group 0's committed and newest configuration, as stages (see [`Changes::stage`]).
    committed_stage: u8,
    logged_stage: u8,
    /// Whether the last change that began has been acknowledged.
    is_acknowledged: bool,
    logs: [Log; 5],
    committed: Log,
    /// The leader of group 1, and the voters that it counts.
    leader: Option<(usize, Voters)>,
    /// Whether that member leads group 0 too, and has written its fence in its present term.
    is_open: bool,
    /// Whether its last entry is a configuration, which may still reach a member that it removes.
    is_configuring: bool,
    violation: Option<Violation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// A member wins group 1, counting these voters.
    Elect(usize, Voters),
    /// The leader's log reaches a member.
    Copy(usize),
    /// So does a new entry, and the leader crashes before that is on its own disk.
    CopyAndCrash(usize),
    /// The leader of group 1 logs a configuration.
    Configure(Voters),
    /// It has won group 0 with the configuration of this stage, and writes its fences.
    Open(u8),
    /// It logs the next stage in group 0.
    LogStage,
    CommitStage,
    Acknowledge,
}

impl Voters {
    fn has(self, member: usize) -> bool {
        (self.0 | self.1) & 1 << member != 0
    }

    fn is_quorum(self, set: Set) -> bool {
        let is_majority = |all: Set| 2 * (all & set).count_ones() > all.count_ones();
        is_majority(self.0) && is_majority(self.1)
    }

    /// The next configuration on the way to `goal`. Mirrors `Group::change_members`.
    fn toward(self, goal: Set) -> Self {
        match self.0 == goal || self.1 == goal {
            true => Self(goal, goal),
            false => Self(self.1, goal),
        }
    }
}

impl State {
    /// The members whose log ends at a rank that passes `test`.
    fn having(&self, test: impl Fn(u8) -> bool) -> Set {
        let mut set = 0;
        for (member, log) in self.logs.iter().enumerate() {
            set |= Set::from(test(log.last)) << member;
        }
        set
    }

    fn append(&mut self, leader: usize, voters: Voters) {
        self.logs[leader].last = self.logs.len() as u8 + 1;
        self.leader = Some((leader, voters));
    }

    /// Commits what a quorum has, and numbers the ranks from 0 again.
    fn commit(&mut self) {
        if let Some((leader, voters)) = self.leader
            && voters.is_quorum(self.having(|last| last == self.logs[leader].last))
        {
            self.committed = self.logs[leader];
        }
        let used = self
            .logs
            .iter()
            .fold(1 << self.committed.last, |all, it| all | 1 << it.last);
        for log in self.logs.iter_mut().chain([&mut self.committed]) {
            log.last = u8::count_ones(used & ((1 << log.last) - 1)) as u8;
        }
    }
}

impl Changes {
    fn keeps(self, safeguard: Safeguard) -> bool {
        self.without != Some(safeguard)
    }

    fn members(self) -> std::ops::Range<usize> {
        0..self.voters.iter().fold(0, |all, it| all | it).count_ones() as usize
    }

    /// Group 0's configurations in order. The odd ones are joint.
    fn stage(self, stage: u8) -> Voters {
        let stage = usize::from(stage);
        Voters(self.voters[stage / 2], self.voters[stage.div_ceil(2)])
    }

    fn last_stage(self) -> u8 {
        2 * (self.voters.len() as u8 - 1)
    }

    /// Whether `member` was a voter, and `voters` are without it.
    fn has_left(self, state: &State, voters: Voters, member: usize) -> bool {
        let mut stages = 0..=state.committed_stage;
        !voters.has(member) && stages.any(|it| self.stage(it).0 & 1 << member != 0)
    }

    /// Mirrors `Group::log_end`. No leader tells a member that its removal has committed.
    fn may_campaign(self, state: &State, member: usize) -> bool {
        state.logs[member].voters.is_none_or(|it| {
            it.has(member)
                || (self.has_left(state, it, member)
                    && self.keeps(Safeguard::LeavingMemberCampaigns))
        })
    }

    /// Whether `alive` would elect `member` in group 1, on behalf of a winner with `voters`.
    fn is_electable(state: &State, member: usize, voters: Voters, alive: Set) -> bool {
        let log = state.logs[member];
        let votes = alive & state.having(|last| last <= log.last);
        log.voters.unwrap_or(voters).is_quorum(votes)
    }

    /// Whom a winner of group 0 with `voters` asks to campaign. Mirrors `Group::find_best_log`.
    fn find_best_log(self, state: &State, voters: Voters, alive: Set, able: Set) -> Option<usize> {
        let candidates = self
            .members()
            .filter(|it| able & 1 << it != 0 && voters.has(*it));
        let best = candidates.max_by_key(|it| state.logs[*it].last)?;
        let mut content = state.having(|last| last <= state.logs[best].last);
        if self.keeps(Safeguard::LearnersDoNotObject) {
            content |= !able;
        }
        voters.is_quorum(alive & content).then_some(best)
    }

    /// Checks a winner of group 0 with `voters`, to whom only the quorum `alive` answers.
    fn check_winner(self, state: &State, voters: Voters, alive: Set) -> Option<Violation> {
        let mut current = state
            .logs
            .iter()
            .filter(|it| it.last >= state.committed.last);
        if current.any(|log| log.voters.is_some_and(|it| !it.is_quorum(alive))) {
            return Some(Violation::WinnerWithoutQuorum);
        }
        let able = self.members().filter(|it| self.may_campaign(state, *it));
        let able = alive & able.fold(0, |all, it| all | 1 << it);
        let wins = |member| Self::is_electable(state, member, voters, alive);
        if self
            .find_best_log(state, voters, alive, able)
            .is_some_and(wins)
        {
            return None;
        }
        // A learner with the longest log cannot campaign, and can block a candidate that already
        // counts it as a voter. That is so in any Raft group, and ends when another voter returns.
        let is_learner = |member: usize| {
            let own = state.logs[member].voters;
            own.is_some_and(|it| !it.has(member) && !self.has_left(state, it, member))
        };
        let mut winners = self
            .members()
            .filter(|it| alive & 1 << it != 0 && voters.has(*it));
        winners
            .any(|it| !is_learner(it) && wins(it))
            .then_some(Violation::TakeoverStalls)
    }

    fn check(self, state: &State) -> Option<Violation> {
        let new = self.stage(state.logged_stage).1;
        for stage in state.committed_stage..=state.logged_stage {
            let voters = self.stage(stage);
            for alive in 1..1 << self.members().end {
                if !voters.is_quorum(alive) {
                    if state.is_acknowledged && Voters(new, new).is_quorum(alive) {
                        return Some(Violation::OldVotersNeeded);
                    }
                } else if let Some(violation) = self.check_winner(state, voters, alive) {
                    return Some(violation);
                }
            }
        }
        None
    }

    /// Any member may campaign at any time. If its log names no voters, it has them from a winner
    /// of group 0, however long ago.
    fn election_steps(self, state: &State, member: usize, steps: &mut Vec<Step>) {
        let log = state.logs[member];
        let votes = state.having(|last| last <= log.last);
        let mut offer = |voters: Voters| {
            if voters.is_quorum(votes) {
                steps.push(Step::Elect(member, voters));
            }
        };
        match log.voters {
            Some(voters) if self.may_campaign(state, member) => offer(voters),
            Some(_) => {}
            None => {
                let assumed = (0..=state.logged_stage).map(|stage| self.stage(stage));
                assumed.filter(|it| it.has(member)).for_each(offer);
            }
        }
    }

    /// What a leader of group 1 that has committed its log may do before it has written its fence.
    fn takeover_steps(self, state: &State, leader: usize, now: Voters, steps: &mut Vec<Step>) {
        if state.committed.voters.is_none() && self.keeps(Safeguard::LogAssumedVoters) {
            return steps.push(Step::Configure(now));
        }
        let stages = state.committed_stage..=state.logged_stage;
        steps.extend(
            stages
                .filter(|it| self.stage(*it).has(leader))
                .map(Step::Open),
        );
        if !self.keeps(Safeguard::ChangeInFencedTerm) {
            let goals = (0..state.committed_stage).map(|stage| self.stage(stage).1);
            steps.extend(goals.map(|goal| Step::Configure(now.toward(goal))));
        }
    }

    /// Mirrors `Reconfiguration::make_change` and `Reconfiguration::complete`.
    fn change_steps(self, state: &State, leader: usize, now: Voters, steps: &mut Vec<Step>) {
        let (stage, is_joint) = (state.committed_stage, state.committed_stage % 2 == 1);
        let goal = match self.keeps(Safeguard::JointFirst) {
            true => self.stage(stage).1,
            false => self.stage(state.logged_stage).1,
        };
        // A leader that is being removed hands over.
        if goal & 1 << leader == 0 {
            return;
        }
        let is_idle = state.committed == state.logs[leader];
        let is_done = is_idle && (now == Voters(goal, goal) || state.committed.voters.is_none());
        if is_idle && !is_done {
            steps.push(Step::Configure(now.toward(goal)));
        }
        if state.logged_stage > stage {
            return;
        }
        if is_done && (!is_joint || !self.keeps(Safeguard::AcknowledgeLast)) {
            steps.push(Step::Acknowledge);
        }
        let may_go_on = match is_joint {
            true => is_done || !self.keeps(Safeguard::LeaveLast),
            false => is_done && stage < self.last_stage(),
        };
        if may_go_on && self.stage(stage + 1).1 & 1 << leader != 0 {
            steps.push(Step::LogStage);
        }
    }
}

impl Model for Changes {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if state.violation.is_some() {
            return;
        }
        for member in self.members() {
            self.election_steps(state, member, steps);
        }
        if state.logged_stage > state.committed_stage {
            steps.push(Step::CommitStage);
        }
        let Some((leader, now)) = state.leader else {
            return;
        };
        for member in self.members().filter(|it| *it != leader) {
            let has_left = self.has_left(state, now, member);
            if !has_left || state.is_configuring {
                steps.push(Step::Copy(member));
            }
            if !has_left && state.is_open {
                steps.push(Step::CopyAndCrash(member));
            }
        }
        if state.is_open {
            self.change_steps(state, leader, now, steps);
        } else if state.committed == state.logs[leader] {
            self.takeover_steps(state, leader, now, steps);
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = *before;
        match step {
            Step::Elect(member, voters) => {
                if state.logs[member].last < state.committed.last {
                    state.violation = Some(Violation::CommittedEntryLost);
                }
                state.append(member, voters);
                (state.is_open, state.is_configuring) = (false, false);
            }
            Step::Copy(member) => state.logs[member] = state.logs[state.leader?.0],
            Step::CopyAndCrash(member) => {
                let (leader, voters) = state.leader?;
                state.logs[member] = state.logs[leader];
                state.append(member, voters);
                (state.leader, state.is_open, state.is_configuring) = (None, false, false);
            }
            Step::Configure(voters) => {
                let (leader, _) = state.leader?;
                state.logs[leader].voters = Some(voters);
                state.append(leader, voters);
                state.is_configuring = voters.0 == voters.1;
            }
            Step::Open(stage) => {
                (state.committed_stage, state.logged_stage, state.is_open) = (stage, stage, true);
            }
            Step::LogStage => {
                state.logged_stage += 1;
                state.is_acknowledged = false;
            }
            Step::CommitStage => state.committed_stage += 1,
            Step::Acknowledge => state.is_acknowledged = true,
        }
        state.commit();
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SAFE, |changes: &Self, state: &State| {
                state.violation.or(changes.check(state)).is_none()
            }),
            Property::sometimes("all changes end", |changes: &Self, state: &State| {
                state.is_acknowledged && state.committed_stage == changes.last_stage()
            }),
        ]
    }
}

/// One, two, three, two and one voters. The founder is the first to leave.
const UP_AND_DOWN: &[Set] = &[0b001, 0b011, 0b111, 0b110, 0b100];
/// With four, a quorum of the old voters can depend on the one that leaves.
const FOUR_TO_THREE: &[Set] = &[0b1111, 0b0111];

/// With four, a quorum can depend on the member that joins.
const THREE_TO_FOUR: &[Set] = &[0b0111, 0b1111];

#[test]
#[ignore = "tests/run models"]
fn the_winner_of_group_0_can_take_over_every_group() {
    let mut bounds = vec![UP_AND_DOWN, THREE_TO_FOUR, FOUR_TO_THREE];
    if is_full() {
        bounds.extend([&[0b01111, 0b11111][..], &[0b11111, 0b01111]]);
    }
    for voters in bounds {
        assert_eq!(
            find_violation(Changes {
                without: None,
                voters
            }),
            None
        );
    }
}

#[test]
#[ignore = "tests/run models"]
fn every_safeguard_of_a_change_of_voters_is_needed() {
    use {Safeguard as S, Violation as V};
    for (safeguard, voters, expected) in [
        (S::JointFirst, UP_AND_DOWN, V::WinnerWithoutQuorum),
        (S::LeaveLast, UP_AND_DOWN, V::WinnerWithoutQuorum),
        (S::AcknowledgeLast, UP_AND_DOWN, V::OldVotersNeeded),
        (S::LogAssumedVoters, UP_AND_DOWN, V::CommittedEntryLost),
        (S::ChangeInFencedTerm, UP_AND_DOWN, V::WinnerWithoutQuorum),
        (S::LeavingMemberCampaigns, FOUR_TO_THREE, V::TakeoverStalls),
        (S::LearnersDoNotObject, &UP_AND_DOWN[..2], V::TakeoverStalls),
        (S::LearnersDoNotObject, THREE_TO_FOUR, V::TakeoverStalls),
    ] {
        let changes = Changes {
            without: Some(safeguard),
            voters,
        };
        let found = find_violation(changes).and_then(|it| it.violation.or(changes.check(&it)));
        assert_eq!(found, Some(expected), "without {safeguard:?}");
    }
}
