//! A model of upgrades and downgrades between two releases (protocol.md, rule 13).
//!
//! The other models cover agreement, so all entries here are committed. Log 0 holds memberships and
//! log 1 holds batches. Anything written at the new level uses an encoding that the old release
//! cannot read.
//!
//! Members affect each other only through the logs and checkpoints, so one node is modelled in
//! full. A peer stands for the rest: it may report either level, be replaced by a new member or
//! offer any checkpoint. The level check between peers is left out, because it runs only when they
//! connect and safety must not depend on it.

use stateright::{Model, Property};

use crate::search::{SAFE, find_violation, is_full};

type Level = u8;

const UNKNOWN: Level = 0;
const OLD: Level = 8;
const NEW: Level = 9;

const NODE: usize = 0;
const PEER: usize = 1;

/// Enough for both members to upgrade, a downgrade request, and both to return.
const CHANGES: usize = 5;

/// A part of the rule that can be disabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Clause {
    RaiseWithLastMember,
    LowerOnlyOnRequest,
    HoldUntilAllDowngraded,
    RejectOutdatedReports,
    WriteAtClusterLevel,
    CheckBatches,
    CheckMemberships,
    CheckLogsAtStart,
    CheckCheckpointFormat,
    CountLateBatches,
    CountUncoveredBatches,
    /// The storage level computed at startup includes the level of the checkpoint.
    CountCheckpointAtStart,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Violation {
    AppliedUnreadable,
    /// The cluster uses the new level although a member never ran it, or is on record as old.
    MemberLeftBehind,
    /// The level fell without a request, or a downgrade ended early without being cancelled.
    UnrequestedChange,
    /// The node tells the operator that the old release can start, and it cannot.
    WrongStorageLevel,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Members {
    reported: [Level; 2],
    level: Level,
    is_downgrading: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Node {
    /// The running release, if any.
    release: Option<Level>,
    /// Whether it ever ran the new release. A report of that may arrive at any later time.
    was_upgraded: bool,
    /// For each log, the last entry that is on disk, applied, and covered by the checkpoint.
    stored: [usize; 2],
    applied: [usize; 2],
    covered: [usize; 2],
    /// The membership entry loaded at startup. Replay does not check earlier ones.
    members_from: usize,
    /// The level needed to read the data, as reported to the operator.
    storage: Level,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    members: Members,
    /// The level of each entry, starting with the bootstrap entry.
    logs: [Vec<Level>; 2],
    /// The cluster level as known to the leader's core that writes log 1.
    writer: Level,
    node: Node,
    violation: Option<Violation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Report(usize, Level),
    ReplacePeer,
    EnableDowngrade,
    CancelDowngrade,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Change(Change),
    NotifyWriter,
    Write(Level),
    Receive(usize),
    Apply(usize),
    /// The node writes a checkpoint that covers log 1 up to this entry.
    Checkpoint(usize),
    /// The node fetches a checkpoint that covers the logs up to these entries, and stops.
    Install([usize; 2]),
    Restart(Level),
}

impl State {
    /// The highest level among the entries after the node's checkpoint, up to `last`.
    fn uncovered(&self, log: usize, last: usize) -> Level {
        let entries = &self.logs[log][self.node.covered[log] + 1..=last];
        entries.iter().copied().max().unwrap_or(OLD)
    }

    /// The level of the newest membership and of the entries to replay.
    fn replay_level(&self) -> Level {
        let [members, batches] = self.node.stored;
        let entries = self.uncovered(0, members).max(self.uncovered(1, batches));
        entries.max(self.logs[0][members])
    }

    /// A checkpoint is written at the level of the membership that it holds.
    fn checkpoint_level(&self) -> Level {
        self.logs[0][self.node.covered[0]]
    }

    fn stop(&mut self) {
        let node = &mut self.node;
        (node.release, node.applied) = (None, node.covered);
        (node.members_from, node.storage) = (0, UNKNOWN);
    }

    fn forbid(&mut self, violation: Violation, has_happened: bool) {
        self.violation = self.violation.or(has_happened.then_some(violation));
    }
}

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
struct Releases {
    without: Option<Clause>,
    batches: usize,
}

impl Releases {
    fn keeps(self, clause: Clause) -> bool {
        self.without != Some(clause)
    }

    /// Mirrors the engine's `Members::with_updated_level`.
    fn update_level(self, members: &mut Members) {
        let [one, other] = members.reported;
        if members.is_downgrading {
            members.level = OLD;
            members.is_downgrading =
                members.reported != [OLD; 2] && self.keeps(Clause::HoldUntilAllDowngraded);
            return;
        }
        let supported = match self.keeps(Clause::RaiseWithLastMember) {
            true => one.min(other),
            false => one.max(other),
        };
        members.level = match self.keeps(Clause::LowerOnlyOnRequest) {
            true => supported.max(members.level),
            false => supported.max(OLD),
        };
    }

    /// Mirrors `changed` in the engine's `reconfigure`. `None` if nothing is logged.
    fn change(self, state: &mut State, change: Change) -> Option<()> {
        let (before, mut after) = (state.members, state.members);
        match change {
            Change::Report(_, level)
                if level < before.level && self.keeps(Clause::RejectOutdatedReports) =>
            {
                return None;
            }
            Change::Report(member, level) => after.reported[member] = level,
            Change::ReplacePeer => after.reported[PEER] = UNKNOWN,
            Change::EnableDowngrade if before.level == OLD => return None,
            Change::EnableDowngrade => after.is_downgrading = true,
            Change::CancelDowngrade => after.is_downgrading = false,
        }
        self.update_level(&mut after);
        state.members = after;
        state.logs[0].push(after.level);
        let fell = after.level < before.level && change != Change::EnableDowngrade;
        let rose = after.level > before.level && change != Change::CancelDowngrade;
        let is_upgrade = after.reported != before.reported && !before.is_downgrading;
        state.forbid(Violation::UnrequestedChange, fell || rose && !is_upgrade);
        (after != before).then_some(())
    }

    fn apply(self, state: &mut State, log: usize) -> Option<()> {
        let node = &mut state.node;
        node.applied[log] += 1;
        let level = state.logs[log][node.applied[log]];
        let is_checked = match log {
            0 => node.applied[0] >= node.members_from && self.keeps(Clause::CheckMemberships),
            _ => self.keeps(Clause::CheckBatches),
        };
        if log == 0 || self.keeps(Clause::CountLateBatches) {
            node.storage = node.storage.max(level);
        }
        if level > node.release? {
            state.forbid(Violation::AppliedUnreadable, !is_checked);
            state.stop();
        }
        Some(())
    }

    fn checkpoint(self, state: &mut State, batches: usize) {
        let applied = state.node.applied;
        state.node.covered = [applied[0], batches];
        state.node.storage = match self.keeps(Clause::CountUncoveredBatches) {
            true => state.checkpoint_level().max(state.uncovered(1, applied[1])),
            false => state.checkpoint_level(),
        };
    }

    fn can_start(self, state: &State, release: Level) -> bool {
        (state.replay_level() <= release || !self.keeps(Clause::CheckLogsAtStart))
            && (state.checkpoint_level() <= release || !self.keeps(Clause::CheckCheckpointFormat))
    }

    fn restart(self, state: &mut State, release: Level) {
        state.stop();
        if !self.can_start(state, release) {
            return;
        }
        let checkpoint = state.checkpoint_level();
        state.forbid(Violation::AppliedUnreadable, checkpoint > release);
        state.node.storage = match self.keeps(Clause::CountCheckpointAtStart) {
            true => state.replay_level().max(checkpoint),
            false => state.replay_level(),
        };
        state.node.release = Some(release);
        state.node.was_upgraded |= release == NEW;
        state.node.members_from = state.node.stored[0];
    }

    fn check(self, state: &mut State) {
        let (node, members) = (state.node, state.members);
        let is_early = !node.was_upgraded && state.logs.iter().any(|log| log.contains(&NEW));
        let is_outdated = members.level == NEW && members.reported.contains(&OLD);
        state.forbid(Violation::MemberLeftBehind, is_early || is_outdated);
        // The storage level speaks only for applied entries.
        if node.storage == OLD && node.applied == node.stored {
            state.forbid(Violation::WrongStorageLevel, !self.can_start(state, OLD));
        }
    }

    fn leader_steps(self, state: &State, steps: &mut Vec<Step>) {
        if state.logs[0].len() <= CHANGES {
            let changes = [
                Change::Report(NODE, OLD),
                Change::Report(PEER, OLD),
                Change::Report(PEER, NEW),
                Change::ReplacePeer,
                Change::EnableDowngrade,
                Change::CancelDowngrade,
            ];
            steps.extend(changes.map(Step::Change));
            if state.node.was_upgraded {
                steps.push(Step::Change(Change::Report(NODE, NEW)));
            }
        }
        if state.logs[1].len() <= self.batches {
            steps.extend([Step::NotifyWriter, Step::Write(state.writer)]);
            if state.members.reported.contains(&NEW) && !self.keeps(Clause::WriteAtClusterLevel) {
                steps.push(Step::Write(NEW));
            }
        }
    }
}

/// The steps of a running node.
fn node_steps(State { node, logs, .. }: &State, steps: &mut Vec<Step>) {
    for log in [0, 1] {
        if node.stored[log] + 1 < logs[log].len() {
            steps.push(Step::Receive(log));
        }
        if node.applied[log] < node.stored[log] {
            steps.push(Step::Apply(log));
        }
    }
    // A node writes no checkpoint during replay.
    if node.applied[0] >= node.members_from {
        steps.extend((node.covered[1]..=node.applied[1]).map(Step::Checkpoint));
    }
    for members in node.covered[0]..logs[0].len() {
        for batches in node.covered[1]..logs[1].len() {
            if members > node.stored[0] || batches > node.stored[1] {
                steps.push(Step::Install([members, batches]));
            }
        }
    }
}

impl Model for Releases {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            members: Members {
                reported: [OLD; 2],
                level: OLD,
                is_downgrading: false,
            },
            logs: [vec![OLD], vec![OLD]],
            writer: OLD,
            node: Node::default(),
            violation: None,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if state.violation.is_some() {
            return;
        }
        self.leader_steps(state, steps);
        steps.extend([OLD, NEW].map(Step::Restart));
        if state.node.release.is_some() {
            node_steps(state, steps);
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        match step {
            Step::Change(change) => self.change(&mut state, change)?,
            Step::NotifyWriter => state.writer = state.members.level,
            Step::Write(level) => state.logs[1].push(level),
            Step::Receive(log) => state.node.stored[log] += 1,
            Step::Apply(log) => self.apply(&mut state, log)?,
            Step::Checkpoint(batches) => self.checkpoint(&mut state, batches),
            Step::Install(covered) => {
                state.node.covered = covered;
                state.node.stored = [0, 1].map(|log| before.node.stored[log].max(covered[log]));
                state.stop();
            }
            Step::Restart(release) => self.restart(&mut state, release),
        }
        // Merge states that differ only in where a finished replay ended.
        if state.node.applied[0] >= state.node.members_from {
            state.node.members_from = 0;
        }
        self.check(&mut state);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut all = vec![Property::always(SAFE, |_, state: &State| {
            state.violation.is_none()
        })];
        // Refusing every downgrade would be safe too, so one must be seen to finish.
        if self.without.is_none() {
            all.push(Property::sometimes(
                "downgraded",
                |it: &Self, state: &State| {
                    state.node.release == Some(OLD)
                        && state.members.reported == [OLD; 2]
                        && state.node.applied == [CHANGES, it.batches]
                        && state.logs[1].contains(&NEW)
                },
            ));
        }
        all
    }
}

#[test]
#[ignore = "tests/run models"]
fn no_release_applies_unreadable_data() {
    let batches = if is_full() { 2 } else { 1 };
    let releases = Releases {
        without: None,
        batches,
    };
    assert_eq!(find_violation(releases), None);
}

#[test]
#[ignore = "tests/run models"]
fn every_clause_of_rule_13_is_needed() {
    for (clause, expected) in [
        (Clause::RaiseWithLastMember, Violation::MemberLeftBehind),
        (Clause::LowerOnlyOnRequest, Violation::UnrequestedChange),
        (Clause::HoldUntilAllDowngraded, Violation::UnrequestedChange),
        (Clause::RejectOutdatedReports, Violation::MemberLeftBehind),
        (Clause::WriteAtClusterLevel, Violation::MemberLeftBehind),
        (Clause::CheckBatches, Violation::AppliedUnreadable),
        (Clause::CheckMemberships, Violation::AppliedUnreadable),
        (Clause::CheckLogsAtStart, Violation::AppliedUnreadable),
        (Clause::CheckCheckpointFormat, Violation::AppliedUnreadable),
        (Clause::CountLateBatches, Violation::WrongStorageLevel),
        (Clause::CountUncoveredBatches, Violation::WrongStorageLevel),
        (Clause::CountCheckpointAtStart, Violation::WrongStorageLevel),
    ] {
        let releases = Releases {
            without: Some(clause),
            batches: 1,
        };
        let found = find_violation(releases).and_then(|state| state.violation);
        assert_eq!(found, Some(expected), "{clause:?}");
    }
}
