//! The processes of other members that this one has met, and which of them it refuses to hear
//! (protocol.md, rule 14). What has to outlast this process is in the witness.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::format::runs::Sighting;
use crate::format::standing::{Reach, Standing};
use crate::group::types::LogId;
use crate::ids::{MemberId, ShardId};

/// A core may read what a process has sent after another core has met its successors.
const PROCESSES_MAX: usize = 8;

/// Why a process takes no part in this member's elections and logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The process with this number runs on an earlier state of its member's store.
    WentBack(u64),
    /// It is of another founding, or its history has forked from this member's.
    Diverged,
    /// This member went back itself.
    Withdrawn,
}

#[derive(Debug, Default)]
#[repr(align(128))]
pub struct Acquaintances {
    /// Spares each message the lock while nobody is refused.
    has_refusals: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    members: BTreeMap<MemberId, Acquaintance>,
    /// The parts of this member's own standing that the witness does not have.
    lineage: u64,
    reaches: Vec<Reach>,
    is_withdrawn: bool,
}

#[derive(Debug, Default)]
struct Acquaintance {
    /// The member's processes. The last is the one that has spoken last.
    processes: VecDeque<(u64, Option<Refusal>)>,
    /// For each log, how far the member has acknowledged this one's entries.
    acknowledged: BTreeMap<ShardId, Reach>,
}

/// How far a log reaches that has the entry `id`.
pub(crate) fn reach_of(id: LogId) -> Reach {
    Reach {
        term: id.term,
        len: id.index + 1,
    }
}

impl Acquaintances {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Why the messages of `member` are to be dropped, if they are.
    #[inline]
    pub fn refusal(&self, member: MemberId) -> Option<Refusal> {
        if !self.has_refusals.load(Acquire) {
            return None;
        }
        let state = self.state();
        let withdrawn = state.is_withdrawn.then_some(Refusal::Withdrawn);
        withdrawn.or(state.members.get(&member).and_then(Acquaintance::refusal))
    }

    /// Refuses every member from now on. Returns whether that is new.
    pub(crate) fn withdraw(&self) -> bool {
        let mut state = self.state();
        self.has_refusals.store(true, Release);
        !std::mem::replace(&mut state.is_withdrawn, true)
    }

    pub(crate) fn set_lineage(&self, lineage: u64) {
        self.state().lineage = lineage;
    }

    pub(crate) fn set_reaches(&self, reaches: Vec<Reach>) {
        self.state().reaches = reaches;
    }

    /// This member's lineage, and the reaches of its logs when it became whole.
    pub(crate) fn own(&self) -> (u64, Vec<Reach>) {
        let state = self.state();
        (state.lineage, state.reaches.clone())
    }

    /// Records that `member` has durably stored the entry `id` of `shard`.
    pub(crate) fn note_acknowledged(&self, member: MemberId, shard: ShardId, id: LogId) {
        let mut state = self.state();
        let acknowledged = &mut state.members.entry(member).or_default().acknowledged;
        let known = acknowledged.entry(shard).or_insert(reach_of(id));
        *known = reach_of(id).max(*known);
    }

    /// Forgets the members for which `stays` is false.
    pub(crate) fn retain(&self, stays: impl Fn(MemberId) -> bool) {
        self.state().members.retain(|member, _| stays(*member));
    }

    /// Judges the process of `member` that has sent `theirs`, by this member's `own` standing and
    /// by what its witness has `seen` of `member`. Returns any refusal, and whether that is new.
    pub(crate) fn judge(
        &self,
        member: MemberId,
        theirs: &Standing,
        own: &Standing,
        seen: Option<Sighting>,
    ) -> Option<(Refusal, bool)> {
        let mut state = self.state();
        let known = state.members.entry(member).or_default();
        let at = known.processes.iter().position(|it| it.0 == theirs.process);
        let before = at.and_then(|at| known.processes.remove(at)).map(|it| it.1);
        // Only before a process is first heard are all acknowledgements those of earlier ones.
        let went_back = before.is_none() && known.has_acknowledged_beyond(&theirs.reaches)
            || seen.is_some_and(|seen| lacks(theirs, &seen));
        let went_back = (went_back && theirs.is_whole).then_some(Refusal::WentBack(theirs.process));
        let diverged = have_diverged(own, theirs).then_some(Refusal::Diverged);
        let refusal = diverged.or(before.flatten()).or(went_back);
        if known.processes.len() == PROCESSES_MAX {
            known.processes.pop_front();
        }
        known.processes.push_back((theirs.process, refusal));
        let has_refusals = state.members.values().any(|it| it.refusal().is_some());
        (self.has_refusals).store(has_refusals || state.is_withdrawn, Release);
        refusal.map(|it| (it, before.flatten() != refusal))
    }
}

impl Acquaintance {
    fn refusal(&self) -> Option<Refusal> {
        self.processes.back()?.1
    }

    fn has_acknowledged_beyond(&self, reaches: &[Reach]) -> bool {
        let reach = |shard: ShardId| reaches.get(usize::from(shard.0));
        (self.acknowledged.iter()).any(|(shard, known)| reach(*shard).is_some_and(|it| it < known))
    }
}

fn have_diverged(own: &Standing, theirs: &Standing) -> bool {
    let are_marked = own.lineage != 0 && theirs.lineage != 0;
    (are_marked && own.lineage != theirs.lineage) || own.timeline.contradicts(&theirs.timeline)
}

/// Whether the store behind `theirs` lacks what this member has `seen` of its member.
fn lacks(theirs: &Standing, seen: &Sighting) -> bool {
    let lacks = match &theirs.runs {
        Some(runs) => runs.lacks(seen),
        // A store without a witness needs the later entry of a downgrade, or of a barrier.
        None => theirs
            .reaches
            .first()
            .is_some_and(|it| it.len <= seen.birth),
    };
    // The standings of one process may overtake each other.
    lacks && theirs.process != seen.process
}

#[cfg(test)]
mod tests;
