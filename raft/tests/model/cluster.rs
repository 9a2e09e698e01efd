//! A model of three nodes with two logs, and every step that nodes, disks and clients can take.
//!
//! Steps are as coarse as possible without hiding behaviour: a whole election, or replicating one
//! entry to one node. Lost, late and duplicate messages are modelled as steps that happen later or
//! never, since nodes reject earlier terms. A crash loses only unacknowledged data, so it is
//! modelled only where it interrupts an operation.

mod catch_up;

use std::cell::RefCell;
use std::collections::HashMap;

use stateright::{Model, Property};

use crate::rules::{Rule, Rules};
use crate::shown::{Entry, Log, What, is_one_order, show};

/// Bounds of the search.
#[derive(Clone, Copy, Debug)]
pub struct Cluster {
    pub rules: Rules,
    pub terms: u8,
    /// Number of revisions to assign; `pairs` of them may have a part in both logs.
    pub writes: u8,
    pub pairs: u8,
    pub metas: u8,
    /// Number of times a member may lose its data.
    pub losses: u8,
    /// Whether nodes may install each other's checkpoints.
    pub installs: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Node {
    term: u8,
    /// False from a data loss until the node has caught up.
    is_whole: bool,
    leads: Option<Lead>,
    logs: [Log; 2],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lead {
    /// The leader's commit count for each log.
    committed: [u8; 2],
    settled: u8,
    /// The next revision to assign; 0 until the leader starts assigning.
    next: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct State {
    nodes: [Node; 3],
    /// The globally committed prefix of each log, independent of any node's state.
    committed: [Log; 2],
    /// By revision, the term of the write acknowledged to a client; 0 for none.
    answered: Vec<u8>,
    writes: u8,
    pairs: u8,
    metas: u8,
    losses: u8,
    pub fault: Option<Fault>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Fault {
    CommittedEntryReplaced,
    NodesShowDifferentThings,
    AnsweredWriteLost,
    StaleRead,
    TermsOutOfOrder,
}

/// A transition. The `usize` fields are node indexes, followed by a log index where needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Elect(usize, usize, Until),
    /// The leader's next entry of a log reaches another node.
    Copy(usize, usize, usize),
    Write(usize, usize),
    /// A write to both logs.
    WritePair(usize),
    /// The leader crashes after appending only one of a write's two parts.
    WriteHalf(usize, usize),
    WriteMeta(usize, usize),
    LoseData(usize),
    /// A node that lost its data has caught up with the leader.
    Rejoin(usize, usize),
    /// A node restarts with another's checkpoint, which covers this many entries of each log.
    Install(usize, [usize; 2]),
}

/// How far an election gets before the winner crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    Voted,
    /// One log is complete.
    Completed(usize),
    /// One log has the fence.
    Fenced(usize),
    Leads,
}

const BOTH: [usize; 2] = [0, 1];
const OUTCOMES: [Until; 6] = [
    Until::Voted,
    Until::Completed(0),
    Until::Completed(1),
    Until::Fenced(0),
    Until::Fenced(1),
    Until::Leads,
];

thread_local! {
    /// Memoizes the check, since many states have the same committed logs.
    static CHECKED: RefCell<HashMap<[Log; 2], bool>> = RefCell::default();
}

fn end(log: &[Entry]) -> (u8, usize) {
    (log.last().map_or(0, |entry| entry.term), log.len())
}

/// Length of the common prefix of two logs.
fn same(a: &[Entry], b: &[Entry]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

impl Node {
    fn applied(&self, committed: [u8; 2]) -> [&[Entry]; 2] {
        BOTH.map(|log| &self.logs[log][..usize::from(committed[log])])
    }

    /// Whether all parts of a revision that this leader assigned are committed.
    fn is_committed(&self, rules: Rules, committed: [u8; 2], wanted: u8) -> bool {
        let mut missing = None;
        for entry in self.applied(committed).concat() {
            if let What::Part { revision, parts } = entry.what
                && (revision, entry.term) == (wanted, self.term)
            {
                *missing.get_or_insert(parts) -= 1;
            }
        }
        missing.is_some_and(|missing| missing == 0 || !rules.keeps(Rule::WholeTransactions))
    }
}

impl Cluster {
    /// Symmetry reduction: puts nodes and logs in a canonical order.
    fn canonicalize(mut state: State) -> State {
        state.nodes.sort_unstable();
        let mut other = state.clone();
        other.committed.swap(0, 1);
        for node in &mut other.nodes {
            node.logs.swap(0, 1);
            if let Some(lead) = &mut node.leads {
                lead.committed.swap(0, 1);
            }
        }
        other.nodes.sort_unstable();
        state.min(other)
    }

    fn elect(&self, state: &mut State, winner: usize, voter: usize, until: Until) {
        let before = state.nodes[winner].term.max(state.nodes[voter].term);
        let term = match self.rules.keeps(Rule::OneLeaderATerm) {
            true => before + 1,
            false => before.max(1),
        };
        for node in [winner, voter] {
            (state.nodes[node].term, state.nodes[node].leads) = (term, None);
        }
        let fence = Entry {
            term,
            what: What::Fence,
        };
        for log in BOTH {
            let other = &state.nodes[voter].logs[log];
            let is_behind = end(other) > end(&state.nodes[winner].logs[log]);
            let other = other.clone();
            let own = &mut state.nodes[winner].logs[log];
            let is_reached = match until {
                Until::Voted => false,
                Until::Completed(only) => only == log,
                Until::Fenced(_) | Until::Leads => true,
            };
            if is_reached && is_behind && self.rules.keeps(Rule::CompleteLogs) {
                *own = other;
            }
            if until == Until::Leads || until == Until::Fenced(log) {
                own.push(fence);
            }
        }
        if until == Until::Leads {
            let mut lead = Lead::default();
            if !self.rules.keeps(Rule::Fences) {
                let logs = [&state.committed[0][..], &state.committed[1][..]];
                let shown = show(self.rules, logs);
                lead.settled = shown.values.len() as u8;
                lead.next = lead.settled + 1;
            }
            state.nodes[winner].leads = Some(lead);
        }
    }

    fn copy(&self, state: &mut State, leader: usize, to: usize, log: usize) {
        let (term, entries) = (
            state.nodes[leader].term,
            state.nodes[leader].logs[log].clone(),
        );
        let node = &mut state.nodes[to];
        if node.term < term {
            (node.term, node.leads) = (term, None);
        }
        let joins = same(&entries, &node.logs[log]);
        if joins < entries.len() {
            node.logs[log].truncate(joins);
            node.logs[log].push(entries[joins]);
        }
        if node.is_whole {
            let has = same(&entries, &node.logs[log]);
            self.count(state, leader, log, has);
        }
    }

    /// Advances the commit count, given that a quorum holds the first `has` entries of `log`.
    fn count(&self, state: &mut State, leader: usize, log: usize, has: usize) {
        let node = &mut state.nodes[leader];
        let Some(mut lead) = node.leads else { return };
        let is_own = |at: usize| at > 0 && node.logs[log][at - 1].term == node.term;
        if has <= usize::from(lead.committed[log])
            || (self.rules.keeps(Rule::OwnTerm) && !is_own(has))
        {
            return;
        }
        lead.committed[log] = has as u8;
        node.leads = Some(lead);
        let (own, committed) = (&node.logs[log][..has], &mut state.committed[log]);
        if same(own, committed) < own.len().min(committed.len()) {
            state.fault = Some(Fault::CommittedEntryReplaced);
            return;
        }
        if own.len() > committed.len() {
            *committed = own.to_vec();
        }
        self.answer(state, leader);
        self.check(state);
    }

    /// Lets the leader start assigning revisions or acknowledge settled writes.
    fn answer(&self, state: &mut State, leader: usize) {
        let node = &state.nodes[leader];
        let Some(mut lead) = node.leads else { return };
        let is_fenced = |log: &[Entry]| {
            let fence = |entry: &Entry| entry.term == node.term && entry.what == What::Fence;
            log.iter().any(fence)
        };
        if lead.next == 0 && node.applied(lead.committed).into_iter().all(is_fenced) {
            let logs = node.applied(lead.committed);
            let shown = show(self.rules, logs);
            lead.settled = shown.values.len() as u8;
            lead.next = lead.settled + 1;
            let kept = |(at, term): (usize, &u8)| {
                *term == 0 || shown.values.get(at).is_some_and(|value| value.0 == *term)
            };
            if !state.answered.iter().enumerate().all(kept) {
                state.fault = Some(Fault::AnsweredWriteLost);
            }
        }
        for revision in lead.settled + 1..lead.next {
            if node.is_committed(self.rules, lead.committed, revision) {
                let is_next = revision == lead.settled + 1;
                lead.settled += u8::from(is_next);
                if is_next || !self.rules.keeps(Rule::SettledAnswers) {
                    let at = usize::from(revision) - 1;
                    state.answered.resize(state.answered.len().max(at + 1), 0);
                    if !matches!(state.answered[at], 0) && state.answered[at] != node.term {
                        state.fault = Some(Fault::AnsweredWriteLost);
                    }
                    state.answered[at] = node.term;
                }
            }
        }
        state.nodes[leader].leads = Some(lead);
    }

    /// Checks the invariants after each commit.
    fn check(&self, state: &mut State) {
        let is_one = CHECKED.with_borrow_mut(|checked| {
            if let Some(known) = checked.get(&state.committed) {
                return *known;
            }
            let found = is_one_order(self.rules, &state.committed);
            checked.insert(state.committed.clone(), found);
            found
        });
        if !is_one {
            state.fault = Some(Fault::NodesShowDifferentThings);
            return;
        }
        let logs = [&state.committed[0][..], &state.committed[1][..]];
        let shown = show(self.rules, logs).values;
        let mut both = state.answered.iter().zip(&shown);
        if both.any(|(term, value)| *term != 0 && *term != value.0) {
            state.fault = Some(Fault::AnsweredWriteLost);
        }
    }

    /// Whether any node would serve a read that misses an acknowledged write.
    fn reads_stale(&self, state: &State) -> bool {
        state.nodes.iter().any(|node| {
            let follows = |other: &&Node| other.is_whole && other.term <= node.term;
            let is_confirmed = state.nodes.iter().filter(follows).count() >= 2;
            node.leads.is_some_and(|lead| {
                lead.next > 0
                    && usize::from(lead.settled) < state.answered.len()
                    && (is_confirmed || !self.rules.keeps(Rule::ConfirmedReads))
            })
        })
    }

    fn write(&self, state: &mut State, leader: usize, logs: &[usize], parts: u8) {
        let node = &mut state.nodes[leader];
        let Some(lead) = &mut node.leads else { return };
        let what = What::Part {
            revision: lead.next,
            parts,
        };
        lead.next += 1;
        let term = node.term;
        for log in logs {
            node.logs[*log].push(Entry { term, what });
        }
        state.writes -= 1;
    }

    fn write_meta(&self, state: &mut State, leader: usize, log: usize) {
        let node = &mut state.nodes[leader];
        let Some(lead) = node.leads else { return };
        let after = match self.rules.keeps(Rule::SettledMeta) {
            true => lead.settled,
            false => lead.next - 1,
        };
        let term = node.term;
        let is_it = |entry: &Entry| {
            matches!(entry.what, What::Part { revision, .. } if revision == after)
                && entry.term == term
        };
        let of = match node.logs.iter().flatten().any(is_it) {
            true => term,
            false => {
                let logs = node.applied(lead.committed);
                show(self.rules, logs).values[usize::from(after) - 1].0
            }
        };
        let what = What::Meta { after, of };
        node.logs[log].push(Entry { term, what });
        state.metas -= 1;
    }
}

impl Model for Cluster {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let node = Node {
            term: 0,
            is_whole: true,
            leads: None,
            logs: Default::default(),
        };
        vec![State {
            nodes: [node.clone(), node.clone(), node],
            committed: Default::default(),
            answered: Vec::new(),
            writes: self.writes,
            pairs: self.pairs,
            metas: self.metas,
            losses: self.losses,
            fault: None,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if state.fault.is_some() {
            return;
        }
        if self.installs {
            self.offer_checkpoints(state, steps);
        }
        let pairs = (0..3).flat_map(|a| (0..3).map(move |b| (a, b)));
        for (one, other) in pairs.filter(|(a, b)| a != b) {
            let (node, peer) = (&state.nodes[one], &state.nodes[other]);
            if node.is_whole && peer.is_whole && node.term.max(peer.term) < self.terms {
                steps.extend(OUTCOMES.map(|until| Step::Elect(one, other, until)));
            }
            let follows = peer.term < node.term || (peer.term == node.term && peer.leads.is_none());
            if node.leads.is_some() && follows {
                let lacks =
                    |log: &usize| same(&node.logs[*log], &peer.logs[*log]) < node.logs[*log].len();
                let logs = BOTH.into_iter().filter(lacks);
                steps.extend(logs.map(|log| Step::Copy(one, other, log)));
            }
            if !peer.is_whole && self.can_rejoin(state, node, peer) {
                steps.push(Step::Rejoin(one, other));
            }
        }
        for (at, node) in state.nodes.iter().enumerate() {
            if let Some(lead) = node.leads.filter(|lead| lead.next > 0) {
                if state.writes > 0 {
                    steps.extend(BOTH.map(|log| Step::Write(at, log)));
                    if state.pairs > 0 {
                        steps.push(Step::WritePair(at));
                        steps.extend(BOTH.map(|log| Step::WriteHalf(at, log)));
                    }
                }
                if state.metas > 0 && lead.settled > 0 {
                    steps.extend(BOTH.map(|log| Step::WriteMeta(at, log)));
                }
            }
            // Only a minority may be without its data at any time.
            if state.losses > 0 && state.nodes.iter().all(|node| node.is_whole) {
                steps.push(Step::LoseData(at));
            }
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        match step {
            Step::Elect(winner, voter, until) => self.elect(&mut state, winner, voter, until),
            Step::Copy(leader, to, log) => self.copy(&mut state, leader, to, log),
            Step::Write(leader, log) => self.write(&mut state, leader, &[log], 1),
            Step::WritePair(leader) => {
                self.write(&mut state, leader, &BOTH, 2);
                state.pairs -= 1;
            }
            Step::WriteHalf(leader, log) => {
                self.write(&mut state, leader, &[log], 2);
                state.nodes[leader].leads = None;
                state.pairs -= 1;
            }
            Step::WriteMeta(leader, log) => self.write_meta(&mut state, leader, log),
            Step::LoseData(node) => {
                state.nodes[node] = Node {
                    term: 0,
                    is_whole: !self.rules.keeps(Rule::LostMemory),
                    leads: None,
                    logs: Default::default(),
                };
                state.losses -= 1;
            }
            Step::Rejoin(_, node) => state.nodes[node].is_whole = true,
            Step::Install(node, covered) => self.install(&mut state, node, covered),
        }
        if state.fault.is_none() && self.reads_stale(&state) {
            state.fault = Some(Fault::StaleRead);
        }
        Some(Self::canonicalize(state))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always(
            "all promises are kept",
            |_, state: &State| state.fault.is_none(),
        )]
    }
}
