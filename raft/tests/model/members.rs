//! A model of membership changes (docs/design.md, rule 11) for three nodes with two logs. It starts
//! from one, two or three voters; the other nodes are learners.
//!
//! Fences and barriers stand in for writes. A node's knowledge of the voters is modelled at its
//! worst: a candidate may use any set that was ever activated and is not older than its log's,
//! while a voter remembers only what its log says.
//!
//! Any node may lose its disk at any point of a change (rule 12). A learner that does so also
//! stands for a new member. The leader may promote it at any time, since its view of a learner's
//! progress can date from before the loss.

use stateright::{Checker, Model, Property};

const NODES: usize = 3;

/// A set of nodes, one bit each.
type Nodes = u8;

const ALL: Nodes = (1 << NODES) - 1;

fn each(nodes: Nodes) -> impl Iterator<Item = usize> {
    (0..NODES).filter(move |node| nodes & 1 << node != 0)
}

fn is_quorum(nodes: Nodes, voters: Nodes) -> bool {
    2 * (nodes & voters).count_ones() > voters.count_ones()
}

/// A part of rule 11 or 12 that can be disabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Clause {
    OneVoterAtATime,
    CommitBeforeActivating,
    DenyStaleCandidates,
    BarrierInEveryLog,
    LearnersDoNotCount,
    NoVoteWhileRecovering,
    NoAckWhileRecovering,
    RecoverFromConfirmedLeader,
    /// Without it, recovery ends at log 1's fence: a barrier has no revision to wait for.
    RecoverEveryLog,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Payload {
    Barrier,
    /// The voters of the next version.
    Decide(Nodes),
    Activate,
}

/// Terms and payloads.
type Log = Vec<(u8, Payload)>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Node {
    term: u8,
    logs: [Log; 2],
    lead: Option<Lead>,
    /// True from a disk loss until the node has caught up.
    recovers: bool,
}

impl Node {
    /// The version of the voter set that log 0 has activated.
    fn version(&self) -> usize {
        self.logs[0]
            .iter()
            .filter(|entry| entry.1 == Payload::Activate)
            .count()
    }

    /// A change in log 0 that is decided and not yet activated.
    fn pending(&self) -> Option<Nodes> {
        match self.logs[0]
            .iter()
            .rfind(|entry| entry.1 != Payload::Barrier)
        {
            Some((_, Payload::Decide(voters))) => Some(*voters),
            _ => None,
        }
    }

    fn append(&mut self, log: usize, payload: Payload) {
        self.logs[log].push((self.term, payload));
        if let Some(lead) = &mut self.lead {
            lead.acked[log] = 0;
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Lead {
    /// The voter set in use.
    version: usize,
    /// For each log, the other nodes that have acknowledged its last entry.
    acked: [Nodes; 2],
    /// For each log, the commit count; 0 until this leader's fence is committed.
    committed: [u8; 2],
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    nodes: [Node; NODES],
    /// Every voter set that was ever activated, by version.
    voters: Vec<Nodes>,
    committed: [Log; 2],
    /// The terms that had a leader, one bit each.
    led: u8,
    losses: u8,
    violation: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Elect {
        by: Nodes,
        version: usize,
        term: u8,
    },
    Replicate {
        to: usize,
        log: usize,
    },
    Decide(Nodes),
    Activate(Nodes),
    /// The voter that a decision leaves of two activates it without a leader.
    ActivateAlone,
    LoseDisk,
    /// The leader brings this node up to date after a disk loss.
    Recover(usize),
}

#[derive(Clone, Copy, Debug)]
struct Bounds {
    terms: u8,
    changes: usize,
    losses: u8,
    without: Option<Clause>,
}

impl Bounds {
    fn keeps(&self, clause: Clause) -> bool {
        self.without != Some(clause)
    }

    /// Whether `leader` may consider all of a log committed.
    fn has_committed(&self, state: &State, leader: usize, log: usize) -> bool {
        state.nodes[leader].lead.is_some_and(|lead| {
            let acked = lead.acked[log] | 1 << leader;
            is_quorum(acked, state.voters[lead.version])
                || !self.keeps(Clause::LearnersDoNotCount) && is_quorum(acked, ALL)
        })
    }

    fn elections(&self, state: &State, at: usize, add: &mut impl FnMut(Step)) {
        let known = state
            .voters
            .iter()
            .enumerate()
            .skip(state.nodes[at].version());
        for (version, &voters) in known {
            for by in (1..=ALL).filter(|by| by & !voters == 0 && by & 1 << at != 0) {
                let denies = |voter: usize| state.nodes[voter].version() > version;
                let is_denied = self.keeps(Clause::DenyStaleCandidates) && each(by).any(denies);
                let abstains = self.keeps(Clause::NoVoteWhileRecovering)
                    && each(by).any(|voter| state.nodes[voter].recovers);
                if is_quorum(by, voters) && !is_denied && !abstains {
                    let last = each(by).map(|voter| state.nodes[voter].term).max().unwrap();
                    (last + 1..=self.terms).for_each(|term| add(Step::Elect { by, version, term }));
                }
            }
        }
    }

    fn leader_steps(&self, state: &State, at: usize, add: &mut impl FnMut(Step)) {
        let node = &state.nodes[at];
        let Some(lead) = node.lead else { return };
        for log in [0, 1] {
            let lacking = each(!(lead.acked[log] | 1 << at));
            for to in lacking.filter(|to| state.nodes[*to].term <= node.term) {
                if !state.nodes[to].recovers || !self.keeps(Clause::NoAckWhileRecovering) {
                    add(Step::Replicate { to, log });
                }
            }
        }
        let is_committed = |log| self.has_committed(state, at, log);
        if let Some(voters) = node.pending() {
            if is_committed(0) || !self.keeps(Clause::CommitBeforeActivating) {
                add(Step::Activate(voters));
            }
        } else if lead.version < self.changes
            && is_committed(0)
            && (is_committed(1) || !self.keeps(Clause::BarrierInEveryLog))
        {
            for next in 1..=ALL {
                let changed = (next ^ state.voters[lead.version]).count_ones();
                if changed == 1 || !self.keeps(Clause::OneVoterAtATime) {
                    add(Step::Decide(next));
                }
            }
        }
    }

    fn disk_steps(&self, state: &State, at: usize, add: &mut impl FnMut(Step)) {
        let Some(lost) = state.nodes.iter().position(|node| node.recovers) else {
            if state.losses < self.losses {
                add(Step::LoseDisk);
            }
            return;
        };
        let leader = &state.nodes[at];
        let Some(lead) = leader.lead else { return };
        let heard = each(!(1 << lost)).filter(|node| state.nodes[*node].term <= leader.term);
        let is_confirmed = is_quorum(
            heard.map(|node| 1 << node).sum(),
            state.voters[lead.version],
        );
        if !lead.committed.contains(&0)
            && (is_confirmed || !self.keeps(Clause::RecoverFromConfirmedLeader))
        {
            add(Step::Recover(lost));
        }
    }

    /// Gives `lost` the least that ends its recovery. One step is enough, because no other node
    /// relies on it until then.
    fn recover(&self, state: &mut State, at: usize, lost: usize) -> Option<()> {
        let leader = &mut state.nodes[at];
        let (term, mut logs, lead) = (leader.term, leader.logs.clone(), leader.lead.as_mut()?);
        for log in [0, 1] {
            lead.acked[log] &= !(1 << lost);
            logs[log].truncate(lead.committed[log].into());
        }
        if !self.keeps(Clause::RecoverEveryLog) {
            let fence = logs[1].iter().position(|entry| entry.0 == term)?;
            logs[1].truncate(fence + 1);
        }
        state.nodes[lost] = Node {
            term,
            logs,
            ..Node::default()
        };
        Some(())
    }
}

impl State {
    fn elect(&mut self, at: usize, by: Nodes, version: usize, term: u8) {
        if self.led & 1 << term != 0 {
            self.violation = Some("two leaders in one term");
        }
        self.led |= 1 << term;
        for voter in each(by) {
            (self.nodes[voter].term, self.nodes[voter].lead) = (term, None);
        }
        for log in [0, 1] {
            let logs = each(by).map(|voter| &self.nodes[voter].logs[log]);
            let best = logs.max_by_key(|log| (log.last().map(|entry| entry.0), log.len()));
            self.nodes[at].logs[log] = best.unwrap().clone();
            self.nodes[at].append(log, Payload::Barrier);
        }
        self.nodes[at].lead = Some(Lead {
            version,
            acked: [0; 2],
            committed: [0; 2],
        });
    }

    fn activate(&mut self, at: usize, voters: Nodes) {
        let node = &mut self.nodes[at];
        node.append(0, Payload::Activate);
        node.append(1, Payload::Barrier);
        let version = node.version();
        node.lead = node.lead.map(|lead| Lead { version, ..lead });
        self.note_voters(version, voters);
    }

    fn note_voters(&mut self, version: usize, voters: Nodes) {
        match self.voters.get(version) {
            None => self.voters.push(voters),
            Some(known) if *known == voters => {}
            Some(_) => self.violation = Some("a voter set has two successors"),
        }
    }
}

impl Model for Bounds {
    type State = State;
    type Action = (usize, Step);

    fn init_states(&self) -> Vec<State> {
        let start = |voters| State {
            voters: vec![voters],
            ..State::default()
        };
        [0b1, 0b11, 0b111].map(start).into()
    }

    fn actions(&self, state: &State, steps: &mut Vec<Self::Action>) {
        for at in each(ALL).filter(|_| state.violation.is_none()) {
            let mut add = |step| steps.push((at, step));
            self.elections(state, at, &mut add);
            if state.nodes[at].pending() == Some(1 << at) && !state.nodes[at].recovers {
                add(Step::ActivateAlone);
            }
            self.leader_steps(state, at, &mut add);
            self.disk_steps(state, at, &mut add);
        }
    }

    fn next_state(&self, before: &State, (at, step): Self::Action) -> Option<State> {
        let mut state = before.clone();
        match step {
            Step::Elect { by, version, term } => state.elect(at, by, version, term),
            Step::Replicate { to, log } => {
                let (leader, node) = (&before.nodes[at], &mut state.nodes[to]);
                (node.term, node.lead) = (leader.term, None);
                node.logs[log].clone_from(&leader.logs[log]);
                state.nodes[at].lead.as_mut()?.acked[log] |= 1 << to;
            }
            Step::Decide(voters) => state.nodes[at].append(0, Payload::Decide(voters)),
            Step::Activate(voters) => state.activate(at, voters),
            Step::ActivateAlone => state.note_voters(before.nodes[at].version() + 1, 1 << at),
            Step::LoseDisk => {
                state.nodes[at] = Node {
                    recovers: true,
                    ..Node::default()
                };
                state.losses += 1;
            }
            Step::Recover(lost) => self.recover(&mut state, at, lost)?,
        }
        for log in [0, 1] {
            if self.has_committed(&state, at, log) {
                let (own, committed) = (&state.nodes[at].logs[log], &mut state.committed[log]);
                if own.starts_with(committed) {
                    committed.clone_from(own);
                } else if !committed.starts_with(own) {
                    state.violation = Some("a committed entry was replaced");
                }
                state.nodes[at].lead.as_mut()?.committed[log] = own.len() as u8;
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("safe", |_, state: &State| {
            state.violation.is_none()
        })]
    }
}

/// Returns a counterexample, if there is one within the bounds.
fn search(terms: u8, changes: usize, losses: u8, without: Option<Clause>) -> Option<String> {
    let bounds = Bounds {
        terms,
        changes,
        losses,
        without,
    };
    let checker = bounds.checker().spawn_bfs().join();
    let violation = checker.discovery("safe").map(|path| {
        let violation = path.last_state().violation;
        format!("{violation:?} after {:?}", path.into_actions())
    });
    println!(
        "{} states, {bounds:?}: {violation:?}",
        checker.unique_state_count()
    );
    violation
}

#[test]
fn membership_changes_keep_one_leader_and_every_committed_entry() {
    assert_eq!(search(2, 2, 0, None), None);
}

#[test]
fn every_clause_of_rule_11_is_needed() {
    for clause in [
        Clause::OneVoterAtATime,
        Clause::CommitBeforeActivating,
        Clause::DenyStaleCandidates,
        Clause::BarrierInEveryLog,
        Clause::LearnersDoNotCount,
    ] {
        assert!(search(2, 2, 0, Some(clause)).is_some(), "{clause:?}");
    }
}

#[test]
fn disk_loss_during_a_change_keeps_one_leader_and_every_committed_entry() {
    let is_full = std::env::var("STOA_MODEL").is_ok_and(|size| size == "full");
    assert_eq!(search(2, if is_full { 2 } else { 1 }, 1, None), None);
}

#[test]
fn every_safeguard_against_disk_loss_is_needed() {
    for clause in [
        Clause::NoVoteWhileRecovering,
        Clause::NoAckWhileRecovering,
        Clause::RecoverFromConfirmedLeader,
        Clause::RecoverEveryLog,
    ] {
        assert!(search(2, 1, 1, Some(clause)).is_some(), "{clause:?}");
    }
}
