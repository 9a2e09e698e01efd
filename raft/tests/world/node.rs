//! A simulated node: the election on core 0, each log's replica on its own core, and a disk that
//! loses pending writes in a crash.

use std::collections::{BTreeMap, VecDeque};

use raft::{
    Ack, Action, Election, Members, NodeId, Offered, Position, Replica, Terms, Timing, Window,
};

use super::change::Change;
use super::{LogMessage, Packet};

/// Maximum entries per message.
const MOST: u64 = 3;

type Sent = Vec<(NodeId, Packet)>;

/// An entry's term and client value. The value is 0 in each leader's first entry.
pub type Entry = (u64, u64);

/// A command from core 0 to a log's core.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Order {
    Seal(u64),
    Follow(u64, NodeId),
    Lead(u64, BTreeMap<NodeId, Position>, Members),
    Members(Members),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Write {
    Keep(usize),
    Push(Entry),
    /// Write barrier queued when the log is sealed for this term.
    Sealed(u64),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Log {
    pub replica: Replica,
    pub entries: Vec<Entry>,
    pub disk: Vec<Entry>,
    pub writes: VecDeque<Write>,
    pub orders: VecDeque<Order>,
    /// Number of entries covered by a checkpoint.
    pub purged: u64,
    /// The last term in which this node wrote the leader's first entry.
    pub led: u64,
    /// The replica's membership version, and the log length just after this leader's first entry
    /// under that version.
    since: (u64, u64),
}

impl Log {
    fn new(me: NodeId, members: &Members, term: u64, disk: Vec<Entry>, purged: u64) -> Self {
        let mut terms = Terms::default();
        disk.iter().for_each(|entry| terms.push(entry.0));
        terms.purge(purged);
        Self {
            replica: Replica::new(me, members.clone(), term, terms, purged),
            entries: disk.clone(),
            disk,
            writes: VecDeque::new(),
            orders: VecDeque::new(),
            purged,
            led: 0,
            since: (0, 0),
        }
    }

    pub fn committed(&self) -> &[Entry] {
        &self.entries[..self.replica.committed() as usize]
    }

    fn push(&mut self, entry: Entry) {
        self.entries.push(entry);
        self.writes.push_back(Write::Push(entry));
    }

    fn propose(&mut self, value: u64) -> bool {
        let end = self.replica.propose();
        if let Some(end) = end {
            self.push((end.term, value));
        }
        end.is_some()
    }

    /// Appends the leader's first entry, which commits all earlier ones.
    fn begin(&mut self) {
        let term = self.replica.term();
        if self.replica.leads() && self.led < term {
            self.led = term;
            self.propose(0);
            self.since.1 = self.entries.len() as u64;
        }
    }

    /// Whether a quorum of membership `version` holds everything committed before that version.
    fn is_taken_over(&self, version: u64) -> bool {
        self.is_open() && self.since.0 == version && self.replica.committed() >= self.since.1
    }

    fn is_open(&self) -> bool {
        let committed = self.committed().last().map_or(0, |entry| entry.0);
        self.replica.leads() && committed == self.replica.term()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Node {
    pub id: NodeId,
    pub logs: Vec<Log>,
    pub election: Election,
    nodes: u64,
    first: Members,
    timing: Timing,
    /// The durable term and vote.
    promised: (u64, Option<NodeId>),
    /// The term and vote being persisted, and the ends of the logs sealed for it so far.
    promise: Option<(u64, Option<NodeId>, BTreeMap<usize, Position>)>,
}

impl Node {
    pub fn new(id: NodeId, members: &Members, logs: usize, timing: Timing, seed: u64) -> Self {
        Self {
            id,
            logs: (0..logs)
                .map(|_| Log::new(id, members, 0, Vec::new(), 0))
                .collect(),
            election: Election::new(id, members.clone(), timing, (0, None), 0, seed ^ id),
            nodes: members.beside(id).count() as u64 + 1,
            first: members.clone(),
            timing,
            promised: (0, None),
            promise: None,
        }
    }

    /// The term in which this node leads.
    pub fn leads(&self) -> Option<u64> {
        (self.election.leader() == Some(self.id)).then(|| self.election.term())
    }

    /// The last membership that `log` puts in force.
    fn found(&self, log: &[Entry]) -> Option<Members> {
        let mut changes = log.iter().rev().filter_map(|entry| Change::read(entry.1));
        let last = changes.find(|change| change.is_in_force);
        last.map(|change| change.members(self.nodes))
    }

    /// Adopts a newer membership from log 0. It stays in force even if the entry is truncated.
    fn look_at_members(&mut self, now: u64, sent: &mut Sent) {
        let found = self.found(&self.logs[0].entries);
        if let Some(members) = found
            && members.version > self.election.members().version
        {
            let mut actions = Vec::new();
            self.election
                .set_members(now, members.clone(), &mut actions);
            self.act(actions, sent);
            self.order_all(|_| Order::Members(members.clone()));
        }
    }

    /// Proposes a voter change, if this node is allowed to.
    pub fn change(&mut self, who: NodeId) {
        let members = self.election.members();
        let version = members.version;
        let is_settled = self.logs.iter().all(|log| log.is_taken_over(version));
        if self.leads().is_some() && is_settled && who != self.id && self.decided().is_none() {
            let change = Change::of(members, who);
            change.map(|change| self.logs[0].propose(change.value()));
        }
    }

    /// A change in log 0 that is not in force yet.
    fn decided(&self) -> Option<(usize, Change)> {
        let entries = self.logs[0].entries.iter().enumerate().rev();
        let mut changes = entries.filter_map(|(at, entry)| Some((at, Change::read(entry.1)?)));
        changes.next().filter(|(_, change)| !change.is_in_force)
    }

    /// Puts the decided change in force once it is committed.
    fn enforce(&mut self) {
        let committed = self.logs[0].replica.committed();
        if let Some((at, change)) = self.decided()
            && (at as u64) < committed
            && self.leads().is_some()
            && self.logs.iter().all(Log::is_open)
        {
            self.logs[0].propose(change.in_force().value());
        }
    }

    fn act(&mut self, actions: Vec<Action>, sent: &mut Sent) {
        for action in actions {
            match action {
                Action::Send(to, message) => sent.push((to, Packet::Election(message))),
                Action::Promise { term, vote } => {
                    self.promise = Some((term, vote, BTreeMap::new()));
                    self.order_all(|_| Order::Seal(term));
                }
                Action::Follow(term, leader) => self.order_all(|_| Order::Follow(term, leader)),
                Action::Lead { term, ends } => {
                    let members = self.election.members().clone();
                    self.order_all(|log| {
                        let ends = ends.iter().map(|(voter, ends)| (*voter, ends[log]));
                        Order::Lead(term, ends.collect(), members.clone())
                    });
                }
                Action::Inform(to) => {
                    let members = self.election.members().clone();
                    sent.push((to, Packet::Members(members)));
                }
                Action::Rest | Action::Confirmed(_) => {}
            }
        }
    }

    fn order_all(&mut self, order: impl Fn(usize) -> Order) {
        for (at, log) in self.logs.iter_mut().enumerate() {
            log.orders.push_back(order(at));
        }
    }

    pub fn tick(&mut self, now: u64, sent: &mut Sent) {
        let mut actions = Vec::new();
        self.election.tick(now, 0, &mut actions);
        self.act(actions, sent);
    }

    pub fn order(&mut self, at: usize, sent: &mut Sent) {
        let log = &mut self.logs[at];
        match log.orders.pop_front() {
            Some(Order::Seal(term)) => {
                log.replica.seal(term);
                log.writes.push_back(Write::Sealed(term));
            }
            Some(Order::Follow(term, leader)) => {
                log.replica.follow(term, leader);
                let (after, retry) = (0, log.replica.log().end());
                let message = LogMessage::Apart { term, after, retry };
                sent.push((leader, Packet::Log(at, message)));
            }
            Some(Order::Members(members)) => {
                log.since.0 = members.version;
                log.replica.set_members(members);
                if log.replica.leads() {
                    log.propose(0);
                    log.since.1 = log.entries.len() as u64;
                }
            }
            Some(Order::Lead(term, ends, members)) => {
                log.since.0 = members.version;
                log.replica.set_members(members);
                log.replica.lead(term, ends);
                log.begin();
                self.fetch(at, sent);
            }
            None => {}
        }
        self.look_open();
    }

    fn fetch(&self, at: usize, sent: &mut Sent) {
        let replica = &self.logs[at].replica;
        if let Some((source, end)) = replica.fetches() {
            let term = replica.term();
            sent.push((source, Packet::Log(at, LogMessage::Fetch { term, end })));
        }
    }

    fn look_open(&mut self) {
        if let Some(term) = self.leads()
            && self
                .logs
                .iter()
                .all(|log| log.replica.leads() && log.replica.term() == term)
        {
            self.election.opened(term);
        }
    }

    /// The next write of a log reaches the disk.
    pub fn write(&mut self, now: u64, at: usize, sent: &mut Sent) {
        let log = &mut self.logs[at];
        match log.writes.pop_front() {
            Some(Write::Keep(len)) => log.disk.truncate(len),
            Some(Write::Push(entry)) => {
                log.disk.push(entry);
                let (term, len) = (entry.0, log.disk.len() as u64);
                log.replica.flushed(Position { term, len });
                self.acknowledge(at, sent);
            }
            Some(Write::Sealed(term)) => {
                let end = log.replica.log().end();
                self.sealed(now, at, term, end, sent);
            }
            None => {}
        }
        self.look_open();
    }

    fn sealed(&mut self, now: u64, at: usize, term: u64, end: Position, sent: &mut Sent) {
        let Some((promised, vote, ends)) = &mut self.promise else {
            return;
        };
        if *promised != term {
            return;
        }
        ends.insert(at, end);
        if ends.len() < self.logs.len() {
            return;
        }
        self.promised = (term, *vote);
        let ends = std::mem::take(ends).into_values().collect();
        self.promise = None;
        let mut actions = Vec::new();
        self.election.promised(now, term, ends, &mut actions);
        self.act(actions, sent);
    }

    fn acknowledge(&self, at: usize, sent: &mut Sent) {
        let replica = &self.logs[at].replica;
        if let Some(to) = replica.sender() {
            let term = replica.term();
            let had = Ack {
                len: replica.acknowledges(),
                committed: replica.committed(),
                counts: true,
            };
            sent.push((to, Packet::Log(at, LogMessage::Has { term, had })));
        }
    }

    pub fn propose(&mut self, at: usize, value: u64) -> bool {
        // Accept requests only after an entry of this term is committed.
        self.logs[at].is_open() && self.logs[at].propose(value)
    }

    fn send_windows(&mut self, sent: &mut Sent) {
        for (at, log) in self.logs.iter_mut().enumerate() {
            for to in log.replica.receivers() {
                while let Ok(Some(window)) = log.replica.window(to, MOST) {
                    let range = window.after.len as usize..window.end as usize;
                    let entries = log.entries[range].to_vec();
                    let message = LogMessage::entries(log.replica.term(), window, entries);
                    sent.push((to, Packet::Log(at, message)));
                }
            }
        }
    }

    /// Runs after every step on this node.
    pub fn finish(&mut self, now: u64, sent: &mut Sent) {
        self.enforce();
        self.look_at_members(now, sent);
        self.send_windows(sent);
    }

    /// Replaces up to `len` committed entries of a log with a checkpoint.
    pub fn purge(&mut self, at: usize, len: usize) {
        let log = &mut self.logs[at];
        let len = (len as u64).min(log.replica.committed());
        if len > log.purged {
            log.purged = len;
            log.replica.purge(len);
        }
    }

    pub fn remind(&mut self, sent: &mut Sent) {
        for at in 0..self.logs.len() {
            let log = &mut self.logs[at].replica;
            for to in log.receivers() {
                log.remind(to);
            }
            self.fetch(at, sent);
        }
    }

    /// Crashes and restarts. Only the first `kept` pending writes of each log survive.
    pub fn crash(&mut self, now: u64, kept: usize) {
        for log in &mut self.logs {
            for write in log.writes.iter().take(kept) {
                match write {
                    Write::Keep(len) => log.disk.truncate(*len),
                    Write::Push(entry) => log.disk.push(*entry),
                    Write::Sealed(_) => {}
                }
            }
        }
        let (term, vote) = self.promised;
        let members = self.found(&self.logs[0].disk).unwrap_or(self.first.clone());
        let logs = std::mem::take(&mut self.logs).into_iter();
        self.logs = logs
            .map(|log| Log::new(self.id, &members, term, log.disk, log.purged))
            .collect();
        self.promise = None;
        self.election = Election::new(
            self.id,
            members,
            self.timing,
            (term, vote),
            now,
            self.id ^ now,
        );
    }

    pub fn receive(
        &mut self,
        now: u64,
        from: NodeId,
        packet: Packet,
        sent: &mut Sent,
    ) -> Result<(), String> {
        match packet {
            Packet::Election(message) => {
                let mut actions = Vec::new();
                self.election.receive(now, from, message, &mut actions);
                self.act(actions, sent);
            }
            Packet::Log(at, message) => self.receive_log(at, from, message, sent)?,
            Packet::Members(members) => {
                if members.version > self.election.members().version {
                    let mut actions = Vec::new();
                    self.election.set_members(now, members, &mut actions);
                    self.act(actions, sent);
                }
            }
        }
        self.look_open();
        Ok(())
    }

    fn receive_log(
        &mut self,
        at: usize,
        from: NodeId,
        message: LogMessage,
        sent: &mut Sent,
    ) -> Result<(), String> {
        let log = &mut self.logs[at];
        match message {
            LogMessage::Fetch { term, end } => log.replica.serve(term, from, end),
            LogMessage::Has { term, had } => {
                log.replica.acknowledged(from, term, had);
            }
            LogMessage::Apart { term, after, retry } => {
                log.replica.apart(from, term, after, retry);
            }
            LogMessage::Entries {
                term,
                after,
                committed,
                entries,
            } => {
                let terms: Vec<u64> = entries.iter().map(|entry| entry.0).collect();
                let end = after.len + terms.len() as u64;
                let window = Window {
                    after,
                    end,
                    committed,
                };
                let offered = log.replica.offer(from, term, window, &terms);
                match offered.map_err(|why| format!("node {}, log {at}: {why:?}", self.id))? {
                    Offered::Taken { keep, known } => {
                        if let Some(keep) = keep {
                            log.entries.truncate(keep as usize);
                            log.writes.push_back(Write::Keep(keep as usize));
                        }
                        entries[known..].iter().for_each(|entry| log.push(*entry));
                        log.begin();
                        if known == entries.len() {
                            self.acknowledge(at, sent);
                        }
                    }
                    Offered::Apart(retry) => {
                        let after = after.len;
                        let message = LogMessage::Apart { term, after, retry };
                        sent.push((from, Packet::Log(at, message)));
                    }
                    Offered::Ignored => {}
                }
            }
        }
        Ok(())
    }
}
