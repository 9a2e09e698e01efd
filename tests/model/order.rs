//! One order from two Raft groups with leaders of their own (protocol.md, rules 3 to 10).
//!
//! A group is taken to be correct: it has one leader at a time and a log with a committed prefix,
//! and a new leader keeps any prefix of the rest. A change of leader is the moment at which the new
//! one's first entry commits, since Stoa proposes nothing earlier. A fence commits at that moment
//! too: one that is lost leaves only the election behind.
//!
//! A *reign* is one node's time as the leader of group 0. It never learns that it is over, so it
//! goes on for as long as a group lets it. Members that lag or restart are left to [`replay`].

mod replay;

use stateright::{Model, Property};

use crate::search::{SAFE, find_violation, is_full};
use replay::{Entry, Log, Record, check_members, replay};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Safeguard {
    /// Rule 3: a revision exists only when all its parts do.
    AllParts,
    /// Rule 4: a write is acknowledged only when all earlier ones are committed too.
    SettledAnswers,
    /// Rule 4: a refusal waits for the last revision that was allocated when it was evaluated.
    SettledRefusals,
    /// Rule 4: a put that finds its lease ended also waits for the revoke's revision, which may not
    /// be allocated yet.
    RefusalsAwaitRevokes,
    /// Rules 4 and 9: a refusal is confirmed like a read.
    ConfirmedRefusals,
    /// Rule 5: a count takes back each part that is staged, also of a revision that lacks others.
    CountsUndoParts,
    /// Rule 7: the keys of void parts leave the counts.
    CountsForgetVoidParts,
    /// Rules 5 and 9: before a read, a quorum of some group confirms the term of the fence.
    ConfirmedReads,
    /// Rule 9: a member that has voted for a successor confirms the former leader in no group.
    VotesEndConfirmations,
    /// Rule 6: no campaign that was asked for earlier commits entries of the last reign.
    NoLateCampaigns,
    /// Rule 6: no revision is allocated before every log has the fence.
    FenceInEveryLog,
    /// Rule 6: a fence counts only if it is applied in its own epoch.
    FenceInOwnEpoch,
    /// Rule 6: batches are proposed only in the term of the group that has the fence.
    ProposeInFencedTerm,
    /// Rule 6: a batch that is not in the log when its reign ends never gets there, although the
    /// node may still lead that group in the same term.
    BatchesEndWithReign,
    /// Rule 6: a leader that has stepped down or restarted does not resume its term of group 0.
    OneReignATerm,
    /// Rule 7: parts that are unsettled at the end of an epoch are dropped.
    DropVoidParts,
    /// Rule 8: a change without a revision waits until the revision of its stamp is settled.
    ChangesWait,
    /// Rule 8: the revision that deletes a lease's keys has a part behind the removal.
    PartBehindRemoval,
    /// Rule 8: a removal whose revision is void is dropped.
    DropVoidRemovals,
    /// Rule 10: a checkpoint records its epoch.
    CheckpointKeepsEpoch,
    /// Rule 10: it covers no entry above its revision.
    CoverOnlySettled,
    /// Rule 10: a merged checkpoint has the later epoch.
    MergeEpochs,
    /// Rule 10: it has the state without a revision from the one that covers more of log 0.
    MergeChanges,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Violation {
    AcknowledgedWriteLost,
    StaleRead,
    /// A confirmed leader has not settled a revision that a member may show to a watcher.
    ReadBehindWatch,
    /// A refusal rests on a state older than a write that was acknowledged before it began.
    StaleRefusal,
    /// A refusal rests on a state that a later read may not see.
    EarlyRefusal,
    WrongCount,
    HalfATransaction,
    /// A member that lags shows something that the whole logs do not.
    MembersDiffer,
    /// A member that starts from a checkpoint ends up with another state than one that does not.
    RestartDiffers,
    /// A change without a revision is visible before the revision that it was decided at.
    ChangeTooEarly,
    /// A lease is gone and its keys are not, or the reverse.
    LeaseAndKeysDiffer,
}

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
struct Order {
    without: Option<Safeguard>,
    reigns: usize,
    revisions: u8,
    /// What may happen once, besides writes to one shard.
    extras: &'static [Request],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Request {
    Put(usize),
    /// A write to both shards.
    Transaction,
    /// A change without a revision.
    Compact,
    /// The removal of a lease whose keys are in shard 1.
    Revoke,
    /// The first step of a revoke, where it has two: puts can no longer use the lease.
    EndLease,
    /// A write that the leader's latest state refuses, for its lease if that has ended.
    Refused,
}

/// A refusal that is evaluated and not yet answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Refusal {
    reign: u8,
    /// The last revision that it saw, or has to wait for.
    revision: u8,
    is_stale: bool,
    lease: Lease,
}

/// The lease as a reign's puts see it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Lease {
    #[default]
    Usable,
    Ending,
    /// Its revoke has a revision.
    Ended,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Group {
    log: Log,
    committed: usize,
    /// As bits, the reigns whose batches the group takes in its present term.
    writers: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Reign {
    epoch: u8,
    /// Whether it allocates revisions.
    is_open: bool,
    settled: u8,
    allocated: u8,
    lease: Lease,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    groups: [Group; 2],
    reigns: Vec<Reign>,
    /// The acknowledged writes, as revision and reign, in order.
    acknowledged: Vec<(u8, u8)>,
    revisions: u8,
    /// As bits, the extras that have happened.
    extras: u8,
    refusal: Option<Refusal>,
    violation: Option<Violation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// A node wins group 0.
    Elect,
    /// The last leader begins anew in the same term.
    Resume,
    /// A reign wins a group, keeps so many entries and commits its fence.
    Fence(u8, usize, usize),
    /// The node of the last reign still leads group 1 from an earlier one, and needs no election.
    FenceInSameTerm,
    /// The node of a reign is elected in group 1 again, to send its entries to a successor.
    Help(u8, usize),
    Serve(u8, Request),
    Commit(usize),
    AnswerRefusal,
}

impl Group {
    fn committed(&self) -> &[Entry] {
        &self.log[..self.committed]
    }

    fn elect(&mut self, kept: usize) {
        self.log.truncate(kept);
        (self.committed, self.writers) = (kept, 0);
    }

    /// The log up to the fence of `reign`, which is its first entry.
    fn fenced(&self, reign: u8) -> Option<&[Entry]> {
        let at = self.log.iter().position(|entry| entry.reign == reign)?;
        Some(&self.log[..=at])
    }
}

impl State {
    fn append(&mut self, reign: u8, group: usize, record: Record) {
        let (epoch, group) = (self.reigns[reign as usize].epoch, &mut self.groups[group]);
        if group.writers & 1 << reign != 0 {
            group.log.push(Entry {
                reign,
                epoch,
                record,
            });
        }
    }

    fn fence(&mut self, reign: u8, group: usize) {
        self.groups[group].writers |= 1 << reign;
        self.append(reign, group, Record::Fence);
        self.groups[group].committed = self.groups[group].log.len();
    }
}

impl Order {
    fn keeps(self, safeguard: Safeguard) -> bool {
        self.without != Some(safeguard)
    }

    /// Either group may confirm a reign, each only in its present term.
    fn confirms(self, state: &State, reign: usize) -> bool {
        let keeps_group_1 = state.groups[1].writers & 1 << reign != 0;
        reign + 1 == state.reigns.len()
            || keeps_group_1 && !self.keeps(Safeguard::VotesEndConfirmations)
    }

    /// Whether a reign would answer a read without `revision`.
    fn reads_below(self, state: &State, revision: u8) -> bool {
        let is_confirmed =
            |reign| self.confirms(state, reign) || !self.keeps(Safeguard::ConfirmedReads);
        let mut reigns = state.reigns.iter().enumerate();
        reigns.any(|(at, it)| is_confirmed(at) && it.is_open && it.settled < revision)
    }

    /// An election commits entries before their author knows, and members then show them.
    fn after_election(self, state: &mut State) -> Result<(), Violation> {
        let shown = replay(self, state.groups.each_ref().map(Group::committed));
        if self.reads_below(state, shown.settled()) {
            return Err(Violation::ReadBehindWatch);
        }
        self.after_commit(state)
    }

    /// Mirrors `Shard::take_lead`: a reign opens with what it has settled at its fences.
    fn open(self, state: &mut State, reign: u8) -> Option<()> {
        let [first, second] = &state.groups;
        let logs = match second.fenced(reign) {
            Some(second) => [first.fenced(reign)?, second],
            None if self.keeps(Safeguard::FenceInEveryLog) => return None,
            None => [first.fenced(reign)?, second.committed()],
        };
        let (shown, own) = (replay(self, logs), &mut state.reigns[reign as usize]);
        let is_in_epoch = shown.epoch == own.epoch && shown.applied == logs.map(<[_]>::len);
        let is_checked = self.keeps(Safeguard::FenceInOwnEpoch) && second.fenced(reign).is_some();
        if !own.is_open && (is_in_epoch || !is_checked) {
            (own.is_open, own.settled, own.allocated) = (true, shown.settled(), shown.settled());
        }
        Some(())
    }

    fn serve(self, state: &mut State, reign: u8, request: Request) {
        if let Some(extra) = self.extras.iter().position(|it| *it == request) {
            state.extras |= 1 << extra;
        }
        let own = &mut state.reigns[reign as usize];
        let (settled, revision) = (own.settled, own.allocated + 1);
        let groups: &[usize] = match request {
            Request::Compact => return state.append(reign, 0, Record::Compact(settled)),
            Request::EndLease => {
                if own.lease == Lease::Usable {
                    own.lease = Lease::Ending;
                }
                return;
            }
            Request::Refused => {
                state.refusal = Some(Refusal {
                    reign,
                    revision: own.allocated,
                    is_stale: state.acknowledged.iter().any(|it| it.1 > reign),
                    lease: own.lease,
                });
                return;
            }
            Request::Put(0) => &[0],
            Request::Put(_) => &[1],
            Request::Revoke if !self.keeps(Safeguard::PartBehindRemoval) => &[1],
            Request::Transaction | Request::Revoke => &[0, 1],
        };
        own.allocated = revision;
        state.revisions += 1;
        let (parts, ends_lease) = (groups.len() as u8, request == Request::Revoke);
        if ends_lease {
            if own.lease == Lease::Ending {
                own.lease = Lease::Ended;
            }
            if let Some(it) = &mut state.refusal
                && (it.reign, it.lease) == (reign, Lease::Ending)
            {
                (it.revision, it.lease) = (revision, Lease::Ended);
            }
            state.append(reign, 0, Record::Removal(revision));
        }
        for group in groups {
            state.append(reign, *group, Record::Part(revision, parts, ends_lease));
        }
    }

    /// A leader counts the parts that it staged itself, and acknowledges as early as it may.
    fn acknowledge(self, state: &mut State, reign: u8) {
        let own = &mut state.reigns[reign as usize];
        for wanted in own.settled + 1..=own.allocated {
            let mut missing = None;
            for entry in state.groups.iter().flat_map(Group::committed) {
                if let Record::Part(revision, parts, _) = entry.record
                    && (revision, entry.reign) == (wanted, reign)
                {
                    *missing.get_or_insert(parts) -= 1;
                }
            }
            let is_next = wanted == own.settled + 1;
            if missing == Some(0) && (is_next || !self.keeps(Safeguard::SettledAnswers)) {
                own.settled += u8::from(is_next);
                if let Err(at) = state.acknowledged.binary_search(&(wanted, reign)) {
                    state.acknowledged.insert(at, (wanted, reign));
                }
            }
        }
    }

    /// Lets the reigns act on what has committed, and looks for a violation.
    fn after_commit(self, state: &mut State) -> Result<(), Violation> {
        for reign in 0..state.reigns.len() as u8 {
            match state.reigns[reign as usize].is_open {
                true => self.acknowledge(state, reign),
                false => _ = self.open(state, reign),
            }
        }
        let shown = check_members(self, state.groups.each_ref().map(Group::committed))?;
        for &(revision, reign) in &state.acknowledged {
            let is_lost = match shown.writes.get(revision as usize - 1) {
                Some(write) => write.reign != reign,
                None => shown.epoch > state.reigns[reign as usize].epoch,
            };
            if is_lost {
                return Err(Violation::AcknowledgedWriteLost);
            }
        }
        let newest = state.acknowledged.last().map_or(0, |it| it.0);
        if self.reads_below(state, newest) {
            return Err(Violation::StaleRead);
        }
        Ok(())
    }

    fn may_answer(self, state: &State, refusal: Refusal) -> bool {
        let reign = refusal.reign as usize;
        let conditions = [
            (
                Safeguard::SettledRefusals,
                refusal.revision <= state.reigns[reign].settled,
            ),
            (
                Safeguard::RefusalsAwaitRevokes,
                refusal.lease != Lease::Ending,
            ),
            (Safeguard::ConfirmedRefusals, self.confirms(state, reign)),
        ];
        conditions
            .into_iter()
            .all(|(safeguard, holds)| holds || !self.keeps(safeguard))
    }

    /// Compares what a refusal saw with what the committed logs show as it is answered.
    fn check_refusal(self, state: &State, refusal: Refusal) -> Result<(), Violation> {
        let shown = check_members(self, state.groups.each_ref().map(Group::committed))?;
        let seen = shown.writes.get(..refusal.revision as usize);
        let exists = seen.is_some_and(|seen| {
            seen.iter().all(|it| it.reign <= refusal.reign)
                && (refusal.lease == Lease::Usable || seen.iter().any(|it| it.ends_lease))
        });
        match (exists, refusal.is_stale) {
            (false, _) => Err(Violation::EarlyRefusal),
            (true, true) => Err(Violation::StaleRefusal),
            (true, false) => Ok(()),
        }
    }

    fn takeover_steps(self, state: &State, reign: u8, steps: &mut Vec<Step>) {
        let is_last = reign as usize + 1 == state.reigns.len();
        for (group, it) in state.groups.iter().enumerate() {
            let is_late = it.fenced(state.reigns.len() as u8 - 1).is_some();
            let choices = if is_late && self.keeps(Safeguard::NoLateCampaigns) {
                it.committed..=it.committed
            } else {
                it.committed..=it.log.len()
            };
            match (group, it.fenced(reign)) {
                (0, None) if !is_last => {}
                (_, None) => steps.extend(choices.map(|kept| Step::Fence(reign, group, kept))),
                (1, Some(_)) if !is_last => {
                    steps.extend(choices.map(|kept| Step::Help(reign, kept)));
                }
                _ => {}
            }
        }
        let second = &state.groups[1];
        if is_last && second.writers != 0 && second.fenced(reign).is_none() {
            steps.push(Step::FenceInSameTerm);
        }
    }

    fn client_steps(self, state: &State, reign: u8, steps: &mut Vec<Step>) {
        let is_left = |(at, _): &(usize, &Request)| state.extras & 1 << at == 0;
        let extras = self.extras.iter().enumerate().filter(is_left);
        let puts = [Request::Put(0), Request::Put(1)];
        let writers = state.groups[0].writers | state.groups[1].writers;
        for request in extras.map(|it| *it.1).chain(puts) {
            let is_possible = match request {
                // It needs no log.
                Request::Refused => true,
                _ if writers & 1 << reign == 0 => false,
                Request::Compact => state.reigns[reign as usize].settled > 0,
                _ => state.revisions < self.revisions,
            };
            if is_possible {
                steps.push(Step::Serve(reign, request));
            }
        }
    }
}

impl Model for Order {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if state.violation.is_some() {
            return;
        }
        if state.reigns.len() < self.reigns {
            steps.push(Step::Elect);
            if !state.reigns.is_empty() && !self.keeps(Safeguard::OneReignATerm) {
                steps.push(Step::Resume);
            }
        }
        if state.refusal.is_some_and(|it| self.may_answer(state, it)) {
            steps.push(Step::AnswerRefusal);
        }
        for (reign, own) in (0..).zip(&state.reigns) {
            self.takeover_steps(state, reign, steps);
            if own.is_open {
                self.client_steps(state, reign, steps);
            }
        }
        for (at, group) in state.groups.iter().enumerate() {
            if group.committed < group.log.len() {
                steps.push(Step::Commit(at));
            }
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        match step {
            Step::Elect | Step::Resume => {
                let last = state.reigns.last().map_or(0, |it| it.epoch);
                let epoch = last + u8::from(step == Step::Elect);
                state.reigns.push(Reign {
                    epoch,
                    ..Reign::default()
                });
                return Some(state);
            }
            Step::Serve(reign, request) => {
                self.serve(&mut state, reign, request);
                return Some(state);
            }
            Step::AnswerRefusal => {
                state.violation = self.check_refusal(before, state.refusal.take()?).err();
                return Some(state);
            }
            Step::Fence(reign, group, kept) => {
                state.groups[group].elect(kept);
                state.fence(reign, group);
            }
            Step::FenceInSameTerm => {
                if self.keeps(Safeguard::BatchesEndWithReign) {
                    state.groups[1].writers = 0;
                }
                state.fence(before.reigns.len() as u8 - 1, 1);
            }
            Step::Help(reign, kept) => {
                state.groups[1].elect(kept);
                if !self.keeps(Safeguard::ProposeInFencedTerm) {
                    state.groups[1].writers = 1 << reign;
                }
            }
            Step::Commit(group) => state.groups[group].committed += 1,
        }
        state.violation = match step {
            Step::Commit(_) => self.after_commit(&mut state).err(),
            _ => self.after_election(&mut state).err(),
        };
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SAFE, |_, state: &State| state.violation.is_none()),
            Property::sometimes("the last reign serves", |order: &Self, state: &State| {
                let mut reigns = state.acknowledged.iter().map(|it| it.1 as usize);
                reigns.any(|reign| reign + 1 == order.reigns)
            }),
            Property::sometimes("a fence comes late", |_, state: &State| {
                !state.groups[1].log.is_sorted_by_key(|entry| entry.epoch)
            }),
        ]
    }
}

#[test]
#[ignore = "tests/run models"]
fn members_agree_on_order_and_keep_acked_writes() {
    use Request::{Compact, EndLease, Refused, Revoke, Transaction};
    let bounds: &[(_, _, &[_])] = match is_full() {
        true => &[
            (3, 4, &[Transaction]),
            (3, 2, &[Transaction, Compact, Revoke]),
            (4, 2, &[Transaction]),
            (3, 2, &[EndLease, Revoke, Refused]),
        ],
        false => &[
            (3, 3, &[Transaction]),
            (2, 3, &[Transaction, Compact, Revoke]),
            (2, 2, &[EndLease, Revoke, Refused]),
        ],
    };
    for &(reigns, revisions, extras) in bounds {
        let order = Order {
            without: None,
            reigns,
            revisions,
            extras,
        };
        assert_eq!(find_violation(order), None);
    }
}

#[test]
#[ignore = "tests/run models"]
fn every_ordering_safeguard_is_needed() {
    use Request::{Compact, EndLease, Refused, Revoke, Transaction};
    use {Safeguard as S, Violation as V};
    let cases: [(_, _, &[_], _); _] = [
        (S::AllParts, 1, &[Transaction], V::HalfATransaction),
        (S::SettledAnswers, 2, &[], V::StaleRead),
        (S::SettledRefusals, 1, &[Refused], V::EarlyRefusal),
        (
            S::RefusalsAwaitRevokes,
            1,
            &[EndLease, Revoke, Refused],
            V::EarlyRefusal,
        ),
        (S::ConfirmedRefusals, 1, &[Refused], V::StaleRefusal),
        (S::CountsUndoParts, 1, &[Transaction], V::WrongCount),
        (S::CountsForgetVoidParts, 2, &[], V::WrongCount),
        (S::ConfirmedReads, 1, &[], V::StaleRead),
        (S::VotesEndConfirmations, 1, &[], V::ReadBehindWatch),
        (S::NoLateCampaigns, 1, &[], V::ReadBehindWatch),
        (S::FenceInEveryLog, 1, &[], V::RestartDiffers),
        (S::FenceInOwnEpoch, 1, &[], V::RestartDiffers),
        (S::ProposeInFencedTerm, 1, &[], V::RestartDiffers),
        (S::BatchesEndWithReign, 1, &[], V::RestartDiffers),
        (S::OneReignATerm, 1, &[], V::StaleRead),
        (S::DropVoidParts, 3, &[], V::RestartDiffers),
        (S::ChangesWait, 1, &[Compact], V::ChangeTooEarly),
        (S::PartBehindRemoval, 1, &[Revoke], V::LeaseAndKeysDiffer),
        (S::DropVoidRemovals, 2, &[Revoke], V::LeaseAndKeysDiffer),
        (S::CheckpointKeepsEpoch, 1, &[], V::RestartDiffers),
        (S::CoverOnlySettled, 2, &[], V::RestartDiffers),
        (S::MergeEpochs, 1, &[], V::RestartDiffers),
        (S::MergeChanges, 1, &[Compact], V::RestartDiffers),
    ];
    for (safeguard, revisions, extras, expected) in cases {
        let order = Order {
            without: Some(safeguard),
            reigns: 2,
            revisions,
            extras,
        };
        let found = find_violation(order).and_then(|state| state.violation);
        assert_eq!(found, Some(expected), "without {safeguard:?}");
    }
}
