//! A simulated cluster with disks, cores and a network. Possible transitions are listed as
//! [`Step`]s, so random runs and exhaustive search can share it.

mod change;
mod node;

use std::collections::BTreeMap;

use raft::{Ack, Members, Message, NodeId, Position, Timing, Window};

pub use node::{Entry, Node};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Packet {
    Election(Message),
    Log(usize, LogMessage),
    /// The membership in force, sent to a node with an outdated version.
    Members(Members),
}

/// Messages about one log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LogMessage {
    Fetch {
        term: u64,
        end: Position,
    },
    Entries {
        term: u64,
        after: Position,
        committed: u64,
        entries: Vec<Entry>,
    },
    Has {
        term: u64,
        had: Ack,
    },
    Apart {
        term: u64,
        after: u64,
        retry: Position,
    },
}

impl LogMessage {
    pub fn entries(term: u64, window: Window, entries: Vec<Entry>) -> Self {
        let Window {
            after, committed, ..
        } = window;
        Self::Entries {
            term,
            after,
            committed,
            entries,
        }
    }
}

/// A state transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// Delivers the message at this index.
    Deliver(usize),
    /// Delivers the message and keeps a duplicate in flight.
    Repeat(usize),
    /// Drops the message.
    Lose(usize),
    /// Fires a node's election timer.
    Tick(NodeId),
    /// A core handles its next command from core 0.
    Order(NodeId, usize),
    /// Completes the next disk write.
    Write(NodeId, usize),
    /// A client writes to a log.
    Propose(NodeId, usize),
    /// Asks the first node to promote or demote the second.
    Change(NodeId, NodeId),
    /// Crashes and restarts the node. Only the given number of pending writes survive.
    Crash(NodeId, usize),
    /// The node takes a checkpoint and retransmits unacknowledged entries.
    Remind(NodeId),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    pub now: u64,
    pub nodes: Vec<Node>,
    pub network: Vec<(NodeId, NodeId, Packet)>,
    /// The committed entries of each log, as reported by the first node to commit them.
    pub committed: Vec<Vec<Entry>>,
    /// The winner of each term.
    pub leaders: BTreeMap<u64, NodeId>,
    pub written: u64,
    pub timing: Timing,
}

impl World {
    /// The first `voters` nodes start as voters, the rest as learners.
    pub fn new(nodes: u64, voters: u64, logs: usize, timing: Timing, seed: u64) -> Self {
        let (voters, learners) = (1..=nodes).partition(|id| *id <= voters);
        let members = Members {
            version: 0,
            voters,
            learners,
        };
        let node = |id| Node::new(id, &members, logs, timing, seed);
        Self {
            now: 0,
            nodes: (1..=nodes).map(node).collect(),
            network: Vec::new(),
            committed: vec![Vec::new(); logs],
            leaders: BTreeMap::new(),
            written: 0,
            timing,
        }
    }

    /// The enabled steps, excluding client requests, faults and timers.
    pub fn due(&self) -> Vec<Step> {
        let mut steps: Vec<Step> = (0..self.network.len()).map(Step::Deliver).collect();
        for node in &self.nodes {
            for log in 0..node.logs.len() {
                if !node.logs[log].orders.is_empty() {
                    steps.push(Step::Order(node.id, log));
                }
                if !node.logs[log].writes.is_empty() {
                    steps.push(Step::Write(node.id, log));
                }
            }
        }
        steps
    }

    /// Executes `step`. Returns an error if it violates an invariant.
    pub fn apply(&mut self, step: Step) -> Result<(), String> {
        let now = self.now;
        let mut sent = Vec::new();
        let mut touched = None;
        let mut touch = |id: NodeId| {
            touched = Some(id);
            id as usize - 1
        };
        match step {
            Step::Deliver(at) | Step::Repeat(at) => {
                let (from, to, packet) = match step {
                    Step::Repeat(_) => self.network[at].clone(),
                    _ => self.network.swap_remove(at),
                };
                let to = touch(to);
                self.nodes[to].receive(now, from, packet, &mut sent)?;
            }
            Step::Lose(at) => {
                self.network.swap_remove(at);
            }
            Step::Tick(id) => self.nodes[touch(id)].tick(now, &mut sent),
            Step::Order(id, log) => self.nodes[touch(id)].order(log, &mut sent),
            Step::Write(id, log) => self.nodes[touch(id)].write(now, log, &mut sent),
            Step::Propose(id, log) => {
                let at = touch(id);
                if self.nodes[at].propose(log, self.written + 1) {
                    self.written += 1;
                }
            }
            Step::Change(id, who) => self.nodes[touch(id)].change(who),
            Step::Crash(id, kept) => {
                let at = touch(id);
                self.nodes[at].crash(now, kept);
            }
            Step::Remind(id) => {
                let at = touch(id);
                for log in 0..self.committed.len() {
                    let kept = self.on_all_disks(log).saturating_sub(3 * at);
                    self.nodes[at].purge(log, kept);
                }
                self.nodes[at].remind(&mut sent);
            }
        }
        if let Some(id) = touched {
            self.nodes[id as usize - 1].finish(now, &mut sent);
            self.network
                .extend(sent.into_iter().map(|(to, packet)| (id, to, packet)));
            self.check(id)?;
        }
        Ok(())
    }

    /// Number of committed entries on every disk. Purging them forces no checkpoint transfer.
    fn on_all_disks(&self, log: usize) -> usize {
        let committed = &self.committed[log];
        let same = |node: &Node| {
            let pairs = node.logs[log].disk.iter().zip(committed);
            pairs.take_while(|(own, entry)| own == entry).count()
        };
        self.nodes.iter().map(same).min().unwrap_or(0)
    }

    /// Checks the election and log invariants after a step on node `id`.
    fn check(&mut self, id: NodeId) -> Result<(), String> {
        let node = &self.nodes[id as usize - 1];
        if let Some(term) = node.leads() {
            let leader = *self.leaders.entry(term).or_insert(id);
            if leader != id {
                return Err(format!("{leader} and {id} both lead in term {term}"));
            }
        }
        for (log, committed) in self.committed.iter_mut().enumerate() {
            let own = node.logs[log].committed();
            let both = own.len().min(committed.len());
            if own[..both] != committed[..both] {
                return Err(format!(
                    "log {log} of {id} has {own:?}, others {committed:?}"
                ));
            }
            committed.extend_from_slice(&own[both..]);
        }
        Ok(())
    }
}
