//! Rule 3 on one leader: writes that run side by side on several cores.
//!
//! Each core has one shard with one key, and all keys are in one directory. A step is what one
//! thread does between two accesses to shared memory, so a core's turn may take several.

use std::collections::BTreeMap;

use stateright::{Model, Property};

use crate::search::{SAFE, find_violation, is_full};

const CORES: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Clause {
    /// A write queues its claims on all its cores in one step.
    ClaimAtOnce,
    WaitForClaims,
    /// A write sends its parts in the step in which it takes its revision.
    SendWithRevision,
    StageEarlierPartsFirst,
    ListBeforeRevision,
    RecheckDirectory,
    RecheckLease,
    /// A write that is refused, or changes nothing, looks at the directory again too.
    RecheckRefusal,
    RecheckNoOp,
    /// A write that has missed a lease evaluates again, now that it holds all its claims.
    RepeatMissedLease,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Violation {
    /// A write has read something other than the state before its revision.
    NotSerial,
    StagedOutOfOrder,
    KeyOutlivesLease,
    Deadlock,
    /// No state between a write's start and its end would have refused it.
    GroundlessRefusal,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Kind {
    /// Puts this core's key with the lease, in one turn.
    Put(usize),
    /// Reads the directory and puts this core's key, as a lock does.
    Lock(usize),
    /// Reads and puts all keys.
    Swap,
    Revoke,
    /// Reads the directory, and is refused if that has key 0 alone. It changes nothing.
    IfAlone,
    /// Reads all keys, and is refused if key 1 exists before the bystander's lease does. Core 0
    /// looks that up. It changes nothing.
    IfUngranted,
}

impl Kind {
    fn is_refused(self, keys: [Pair; CORES], lacks_lease: bool) -> bool {
        match self {
            Self::IfAlone => keys[0].0 > 0 && keys[1].0 == 0,
            Self::IfUngranted => keys[1].0 > 0 && lacks_lease,
            _ => false,
        }
    }
}

const WRITERS: [Kind; 6] = {
    use Kind::{Lock, Put, Revoke, Swap};
    [Put(0), Put(1), Lock(0), Lock(1), Swap, Revoke]
};

const WITH_REFUSALS: [Kind; 5] = {
    use Kind::{IfAlone, IfUngranted, Put, Swap};
    [Put(0), Put(1), Swap, IfAlone, IfUngranted]
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    New,
    Claiming,
    Evaluating,
    Sending,
    Releasing,
    Done,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Write {
    phase: Phase,
    is_outrun: bool,
    visits: [bool; CORES],
    read: [Option<Pair>; CORES],
    revision: Option<u8>,
    has_missed_lease: bool,
    is_repeated: bool,
    /// Some state since this attempt began would have refused it.
    may_be_refused: bool,
    is_refused: bool,
}

/// A key's mod revision, and whether it has the lease.
type Pair = (u8, bool);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Core {
    staged: Pair,
    last_staged: u8,
    /// By revision.
    sent: BTreeMap<u8, Pair>,
    claims: Vec<usize>,
    /// The put whose turn it is.
    running: Option<usize>,
    is_listed: bool,
    holds_lease: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    writes: Vec<(Kind, Write)>,
    cores: [Core; CORES],
    last: u8,
    is_revoked: bool,
    /// A put of an unrelated key is still to come on core 0, and with it the grant of a lease.
    has_bystander: bool,
    /// The keys as they would be if each write ran alone at its revision.
    serial: [Pair; CORES],
    violation: Option<Violation>,
}

impl State {
    fn check(&mut self, holds: bool, violation: Violation) {
        self.violation = self.violation.or((!holds).then_some(violation));
    }

    fn take_revision(&mut self) -> u8 {
        self.last += 1;
        self.last
    }

    fn stage(&mut self, at: usize, revision: u8, pair: Option<Pair>) {
        self.check(
            self.cores[at].last_staged < revision,
            Violation::StagedOutOfOrder,
        );
        let core = &mut self.cores[at];
        (core.last_staged, core.staged) = (revision, pair.unwrap_or(core.staged));
        core.is_listed |= pair.is_some();
    }

    fn stage_sent(&mut self, at: usize, below: u8) {
        let later = self.cores[at].sent.split_off(&below);
        for (revision, pair) in std::mem::replace(&mut self.cores[at].sent, later) {
            self.stage(at, revision, Some(pair));
        }
    }

    /// Whether a claim on core `at` that is ahead of write `id` conflicts with it.
    fn is_blocked(&self, id: usize, at: usize) -> bool {
        let writes = |id: usize| !matches!(self.writes[id].0, Kind::Lock(own) if own != at);
        let mut earlier = self.cores[at].claims.iter().take_while(|it| **it != id);
        earlier.any(|other| writes(*other) || writes(id))
    }
}

#[derive(Debug)]
struct Leader {
    without: Option<Clause>,
    kinds: &'static [Kind],
    writes: usize,
}

impl Leader {
    fn has(&self, clause: Clause) -> bool {
        self.without != Some(clause)
    }

    fn stage_own(&self, state: &mut State, at: usize, revision: u8, pair: Option<Pair>) {
        if self.has(Clause::StageEarlierPartsFirst) {
            state.stage_sent(at, revision);
        }
        state.stage(at, revision, pair);
    }

    fn put(&self, state: &mut State, id: usize, write: &mut Write, at: usize) -> Option<Phase> {
        Some(match write.phase {
            Phase::New if state.cores[at].running.is_some() => return None,
            Phase::New if self.has(Clause::WaitForClaims) && state.is_blocked(id, at) => {
                return None;
            }
            Phase::New if state.is_revoked => Phase::Done,
            Phase::New => {
                let core = &mut state.cores[at];
                (core.running, core.holds_lease) = (Some(id), true);
                core.is_listed |= self.has(Clause::ListBeforeRevision);
                Phase::Evaluating
            }
            Phase::Evaluating => {
                state.check(
                    state.cores[at].staged == state.serial[at],
                    Violation::NotSerial,
                );
                write.revision = Some(state.take_revision());
                state.serial[at] = (state.last, true);
                Phase::Sending
            }
            Phase::Sending => {
                self.stage_own(state, at, write.revision?, Some((write.revision?, true)));
                state.cores[at].running = None;
                Phase::Done
            }
            _ => return None,
        })
    }

    /// The next step of a write that takes claims, as far as it concerns core `at`.
    fn across(&self, state: &mut State, id: usize, write: &mut Write, at: usize) -> Option<Phase> {
        let kind = state.writes[id].0;
        let has_claim = |state: &State, at: usize| state.cores[at].claims.contains(&id);
        let is_free = state.cores[at].running.is_none();
        match write.phase {
            Phase::New => {
                write.visits = std::array::from_fn(|at| write.is_outrun || needs(state, kind, at));
                return Some(Phase::Claiming);
            }
            Phase::Claiming => {
                for at in (0..CORES).filter(|it| *it == at || self.has(Clause::ClaimAtOnce)) {
                    if write.visits[at] && !has_claim(state, at) {
                        state.cores[at].claims.push(id);
                    }
                }
                if (0..CORES).all(|at| write.visits[at] == has_claim(state, at)) {
                    return Some(Phase::Evaluating);
                }
            }
            Phase::Evaluating if write.visits == write.read.map(|it| it.is_some()) => {
                return Some(self.commit(state, kind, write));
            }
            Phase::Evaluating if write.visits[at] && is_free && !state.is_blocked(id, at) => {
                if (kind, at, write.read[at]) == (Kind::IfUngranted, 0, None) {
                    write.has_missed_lease = state.has_bystander;
                }
                write.read[at].get_or_insert(state.cores[at].staged);
                state.cores[at].is_listed |=
                    changes(kind, write, at) && self.has(Clause::ListBeforeRevision);
            }
            Phase::Sending => return Some(send(state, kind, write)),
            Phase::Releasing if (0..CORES).all(|at| !has_claim(state, at)) => {
                let is_outrun = write.revision.is_none();
                *write = Write {
                    is_outrun,
                    ..Write::default()
                };
                return Some(if is_outrun { Phase::New } else { Phase::Done });
            }
            Phase::Releasing if is_free && has_claim(state, at) => {
                state.stage_sent(at, u8::MAX);
                state.cores[at].claims.retain(|it| *it != id);
            }
            _ => return None,
        }
        Some(write.phase)
    }

    fn commit(&self, state: &mut State, kind: Kind, write: &mut Write) -> Phase {
        let keys = write.read.map(Option::unwrap_or_default);
        let is_refused = kind.is_refused(keys, write.has_missed_lease);
        let is_in_doubt = is_refused && write.has_missed_lease && !write.is_repeated;
        if is_in_doubt && self.has(Clause::RepeatMissedLease) {
            (write.read, write.is_repeated) = ([None; CORES], true);
            return Phase::Evaluating;
        }
        let recheck = match kind {
            _ if is_refused => Clause::RecheckRefusal,
            Kind::IfAlone | Kind::IfUngranted => Clause::RecheckNoOp,
            Kind::Revoke => Clause::RecheckLease,
            _ => Clause::RecheckDirectory,
        };
        if self.has(recheck) && (0..CORES).any(|at| needs(state, kind, at) && !write.visits[at]) {
            return Phase::Releasing;
        }
        if let Kind::IfAlone | Kind::IfUngranted = kind {
            (write.revision, write.is_refused) = (Some(state.last), is_refused);
            match is_refused {
                true => state.check(write.may_be_refused, Violation::GroundlessRefusal),
                false => state.check(keys == state.serial, Violation::NotSerial),
            }
            return Phase::Releasing;
        }
        state.is_revoked |= kind == Kind::Revoke;
        write.revision = Some(state.take_revision());
        for at in 0..CORES {
            let is_current = write.read[at].unwrap_or_default() == state.serial[at];
            state.check(is_current || kind == Kind::Revoke, Violation::NotSerial);
            if changes(kind, write, at) {
                state.serial[at] = (state.last, false);
            }
        }
        match self.has(Clause::SendWithRevision) {
            true => send(state, kind, write),
            false => Phase::Sending,
        }
    }

    fn step(&self, before: &State, (id, at): (usize, usize)) -> Option<State> {
        let mut state = before.clone();
        if let Some((kind, mut write)) = state.writes.get(id).cloned() {
            write.phase = match kind {
                Kind::Put(own) => self.put(&mut state, id, &mut write, own)?,
                _ => self.across(&mut state, id, &mut write, at)?,
            };
            state.writes[id].1 = write;
        } else if state.cores[0].running.is_none() && std::mem::take(&mut state.has_bystander) {
            let revision = state.take_revision();
            self.stage_own(&mut state, 0, revision, None);
        }
        for (kind, write) in &mut state.writes {
            if let Phase::Claiming | Phase::Evaluating = write.phase {
                write.may_be_refused |= kind.is_refused(state.serial, state.has_bystander);
            }
        }
        Some(state).filter(|state| state != before)
    }

    fn steps(&self) -> impl Iterator<Item = (usize, usize)> {
        (0..=self.writes).flat_map(|id| (0..CORES).map(move |at| (id, at)))
    }
}

fn needs(state: &State, kind: Kind, at: usize) -> bool {
    match kind {
        Kind::Put(own) | Kind::Lock(own) => own == at || state.cores[at].is_listed,
        Kind::IfAlone => at == 0 || state.cores[at].is_listed,
        Kind::Swap | Kind::IfUngranted => true,
        Kind::Revoke => state.cores[at].holds_lease,
    }
}

fn changes(kind: Kind, write: &Write, at: usize) -> bool {
    match kind {
        Kind::Put(own) | Kind::Lock(own) => own == at,
        Kind::Swap => true,
        Kind::IfAlone | Kind::IfUngranted => false,
        Kind::Revoke => write.read[at].is_some_and(|pair| pair.1),
    }
}

fn send(state: &mut State, kind: Kind, write: &Write) -> Phase {
    let revision = write.revision.expect("it is taken");
    for at in (0..CORES).filter(|at| changes(kind, write, *at)) {
        state.cores[at].sent.insert(revision, (revision, false));
    }
    Phase::Releasing
}

impl Model for Leader {
    type State = State;
    /// A write, or the bystander after the last, and a core.
    type Action = (usize, usize);

    /// Every choice of so many different writes.
    fn init_states(&self) -> Vec<State> {
        let kinds = self.kinds;
        let choices =
            (0..1_u32 << kinds.len()).filter(|it| it.count_ones() as usize == self.writes);
        let state = |choice: u32| {
            let chosen = (0..kinds.len()).filter(|at| choice >> at & 1 == 1);
            let writes = chosen.map(|at| (kinds[at], Write::default())).collect();
            State {
                writes,
                has_bystander: true,
                ..State::default()
            }
        };
        choices.map(state).collect()
    }

    fn actions(&self, _: &State, actions: &mut Vec<Self::Action>) {
        actions.extend(self.steps());
    }

    fn next_state(&self, before: &State, action: Self::Action) -> Option<State> {
        let mut state = self.step(before, action)?;
        let has_leased = state.serial.iter().any(|pair| pair.1);
        state.check(
            !(state.is_revoked && has_leased),
            Violation::KeyOutlivesLease,
        );
        let is_done = state.writes.iter().all(|it| it.1.phase == Phase::Done);
        let goes_on = is_done || self.steps().any(|it| self.step(&state, it).is_some());
        state.check(goes_on, Violation::Deadlock);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SAFE, |_, state: &State| state.violation.is_none()),
            Property::sometimes("refused", |model: &Self, state: &State| {
                model.kinds == WRITERS || state.writes.iter().any(|it| it.1.is_refused)
            }),
            Property::sometimes("outrun", |_, state: &State| {
                state.writes.iter().any(|it| it.1.is_outrun)
            }),
        ]
    }
}

#[test]
#[ignore = "tests/run models"]
fn concurrent_writes_are_serial_in_revision_order() {
    let writes = if is_full() { 4 } else { 3 };
    assert_eq!(
        find_violation(Leader {
            without: None,
            kinds: &WRITERS,
            writes
        }),
        None
    );
}

#[test]
#[ignore = "tests/run models"]
fn every_clause_of_rule_3_is_needed() {
    for (clause, expected) in [
        (Clause::ClaimAtOnce, Violation::Deadlock),
        (Clause::WaitForClaims, Violation::NotSerial),
        (Clause::SendWithRevision, Violation::StagedOutOfOrder),
        (Clause::StageEarlierPartsFirst, Violation::StagedOutOfOrder),
        (Clause::ListBeforeRevision, Violation::NotSerial),
        (Clause::RecheckDirectory, Violation::NotSerial),
        (Clause::RecheckLease, Violation::KeyOutlivesLease),
    ] {
        let found = find_violation(Leader {
            without: Some(clause),
            kinds: &WRITERS,
            writes: 2,
        });
        assert_eq!(
            found.and_then(|state| state.violation),
            Some(expected),
            "{clause:?}"
        );
    }
}

#[test]
#[ignore = "tests/run models"]
fn refusal_or_no_op_rests_on_one_state_and_needs_its_clauses() {
    for (without, writes, expected) in [
        (None, if is_full() { 4 } else { 3 }, None),
        (
            Some(Clause::RecheckRefusal),
            2,
            Some(Violation::GroundlessRefusal),
        ),
        (
            Some(Clause::RepeatMissedLease),
            2,
            Some(Violation::GroundlessRefusal),
        ),
        (Some(Clause::RecheckNoOp), 2, Some(Violation::NotSerial)),
    ] {
        let found = find_violation(Leader {
            without,
            kinds: &WITH_REFUSALS,
            writes,
        });
        assert_eq!(
            found.and_then(|state| state.violation),
            expected,
            "{without:?}"
        );
    }
}
