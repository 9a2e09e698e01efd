//! How a node catches up: by installing another node's checkpoint (docs/design.md, rule 10), and
//! after losing its data (rule 12).
//!
//! A checkpoint is represented by the entries that it covers, so logs are never purged here.
//! `is_one_order` checks that starting from the checkpoint equals replaying those entries.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};

use super::{BOTH, Cluster, Fault, Node, State, Step, end, same};
use crate::rules::Rule;
use crate::shown::{Log, checkpoints, show};

thread_local! {
    /// Memoizes what checkpoints can cover, since many states have the same committed logs.
    static COVERED: RefCell<HashMap<[Log; 2], BTreeSet<[usize; 2]>>> = RefCell::default();
}

impl Cluster {
    /// Offers every checkpoint that any node could ever have written to each node that lacks some
    /// of it. The source need not be the leader, and a transfer can outlast a term.
    pub(super) fn offer_checkpoints(&self, state: &State, steps: &mut Vec<Step>) {
        let find = |logs: &[Log; 2]| checkpoints(self.rules, logs).map(|it| it.applied).collect();
        COVERED.with_borrow_mut(|known| {
            let all = known
                .entry(state.committed.clone())
                .or_insert_with_key(find);
            for (at, node) in state.nodes.iter().enumerate() {
                let has = BOTH.map(|log| same(&node.logs[log], &state.committed[log]));
                let ahead = all.iter().filter(|it| it[0] > has[0] || it[1] > has[1]);
                steps.extend(ahead.map(|covered| Step::Install(at, *covered)));
            }
        });
    }

    /// Restarts a node with a checkpoint. Mirrors the engine's `GroupLog::join`.
    pub(super) fn install(&self, state: &mut State, at: usize, covered: [usize; 2]) {
        let node = &mut state.nodes[at];
        node.leads = None;
        node.is_whole |= !self.rules.keeps(Rule::CatchUpAfterInstall);
        if !self.rules.keeps(Rule::InstallKeepsVote) {
            node.term = 0;
        }
        for log in BOTH {
            let (own, prefix) = (&mut node.logs[log], &state.committed[log][..covered[log]]);
            let keeps_rest = match own.starts_with(prefix) {
                true => self.rules.keeps(Rule::InstallKeepsLog),
                false => !self.rules.keeps(Rule::InstallDropsConflicts),
            };
            let rest = own.get(prefix.len()..).filter(|_| keeps_rest);
            *own = [prefix, rest.unwrap_or_default()].concat();
            node.term = node.term.max(end(own).0);
            // Elections compare logs by their last entry, which must have the highest term.
            if !own.is_sorted_by_key(|entry| entry.term) {
                state.fault = Some(Fault::TermsOutOfOrder);
            }
        }
    }

    /// Whether `node`, which lost its data, has caught up with a leader that a quorum confirms.
    pub(super) fn can_rejoin(&self, state: &State, leader: &Node, node: &Node) -> bool {
        let Some(lead) = leader.leads.filter(|lead| lead.next > 0) else {
            return false;
        };
        let committed = leader.applied(lead.committed);
        let has = BOTH.map(|log| same(committed[log], &node.logs[log]) as u8);
        let is_caught_up = match self.rules.keeps(Rule::CatchUpInEveryLog) {
            true => has == lead.committed,
            // What a linearizable read waits for: the settled revision and all of group 0's log.
            // The logs are symmetric here, so either may be group 0's.
            false => {
                let shown = show(self.rules, node.applied(has));
                shown.epoch == leader.term
                    && shown.values.len() >= usize::from(lead.settled)
                    && BOTH.into_iter().any(|log| has[log] == lead.committed[log])
            }
        };
        let follows = |other: &&Node| other.is_whole && other.term <= leader.term;
        node.term == leader.term && is_caught_up && state.nodes.iter().filter(follows).count() >= 2
    }
}
