//! Passes other members' requests to openraft and sends its answers back. A member with a new data
//! directory is held back here: it answers no leader before it is admitted, and no candidate
//! before it has caught up (protocol.md, rule 12).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use futures::FutureExt;
use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest};

use super::message::{Head, LogMessage, Outcome, VoteKind};
use super::raft::{Ballot, REQUESTS_MAX, Types};
use super::replica::Replica;
use super::stall::Standstill;
use super::storage::MESSAGE_BYTES;
use super::types::{Entry, LogId, Vote};
use super::vacancy::Vacancy;
use crate::env::activity::Activity;
use crate::env::raft_runtime::Instant;
use crate::env::task::{boxed, spawn, spawn_boxed};
use crate::error::Error;
use crate::group::{Commits, Takeover};
use crate::ids::MemberId;

/// openraft keeps its answers to heartbeats until the first entries from their leader are durable.
/// While the disk stands still, it gets this many.
const UNFLUSHED_HEARTBEATS_MAX: u32 = 256;

/// A replica's state as a follower.
pub struct Inbound {
    replica: Rc<Replica>,
    commits: Rc<Commits>,
    takeover: Rc<Takeover>,
    pub vacancy: Rc<Vacancy>,
    unapplied_bytes_max: u64,
    /// Requests that openraft has not answered yet.
    pending: Cell<usize>,
    /// The size of their entries.
    pending_bytes: Cell<usize>,
    /// The first term in which a member that is not whole may follow.
    admitted_from: Cell<Option<u64>>,
    /// When a leader was last heard from.
    heard_at: Cell<Option<Instant>>,
    /// The same for each leader, in group 0 only.
    leaders_heard_at: RefCell<BTreeMap<MemberId, Instant>>,
    /// A leader of group 0 that this member hears but has not stored its vote for, and since when.
    unfollowed: Cell<Option<(Ballot, Instant)>>,
    /// When openraft last saw a heartbeat.
    passed_on_at: Cell<Instant>,
    /// The last commit that openraft was told of that way.
    passed_committed: Cell<Option<LogId>>,
    /// Counts the heartbeats that openraft has seen while the disk has stood still.
    unflushed: Standstill,
    /// The leader that has just asked this node to take over.
    asked_by: Cell<Option<MemberId>>,
}

impl Inbound {
    pub(super) fn new(
        commits: &Rc<Commits>,
        takeover: &Rc<Takeover>,
        unapplied_bytes_max: u64,
    ) -> Self {
        Self {
            replica: commits.replica.clone(),
            commits: commits.clone(),
            takeover: takeover.clone(),
            vacancy: Rc::new(Vacancy::new(&commits.replica)),
            unapplied_bytes_max,
            pending: Cell::default(),
            pending_bytes: Cell::default(),
            admitted_from: Cell::default(),
            heard_at: Cell::default(),
            leaders_heard_at: RefCell::default(),
            unfollowed: Cell::default(),
            passed_on_at: Cell::default(),
            passed_committed: Cell::default(),
            asked_by: Cell::default(),
            unflushed: Standstill::default(),
        }
    }

    /// When a leader was last heard from.
    pub fn heard_at(&self) -> Option<Instant> {
        self.heard_at.get()
    }

    /// Whether a `leader` of group 0 has sent nothing for half an election timeout.
    pub fn is_silent(&self, leader: MemberId) -> bool {
        let heard_at = self.leaders_heard_at.borrow().get(&leader).copied();
        heard_at.is_some_and(|at| at.elapsed() >= self.replica.timing.retry())
    }

    /// The leader that this member has heard for a heartbeat interval without being able to follow
    /// it, as when its disk hangs.
    pub fn unfollowed_leader(&self) -> Option<Vote> {
        let (leader, since) = self.unfollowed.get()?;
        let is_current = leader.leader_id.term >= self.replica.ballot().leader_id.term;
        let is_stuck = since.elapsed() >= self.replica.timing.heartbeat() && !self.follows(leader);
        (is_current && is_stuck).then_some(leader.leader_id)
    }

    fn follows(&self, leader: Ballot) -> bool {
        self.replica.ballot() == leader && !self.replica.is_voting()
    }

    fn note_leader(&self, leader: Ballot, now: Instant) {
        let known = self.unfollowed.get();
        let is_known = |it: &(Ballot, _)| it.0.leader_id.term >= leader.leader_id.term;
        let unfollowed = known.filter(is_known).unwrap_or((leader, now));
        self.unfollowed
            .set(Some(unfollowed).filter(|it| !self.follows(it.0)));
        if self.unfollowed_leader().is_some() {
            self.replica.log.changed().notify();
        }
    }

    /// The leader that asked this node to take over, unless one has been heard from since.
    pub fn asked_by(&self) -> Option<MemberId> {
        self.asked_by.get()
    }

    /// Lets a member with a new data directory follow, and waits until it has `barrier`: an entry
    /// that the others have committed without it since it started.
    pub async fn rejoin(&self, barrier: LogId) {
        self.admitted_from.set(Some(barrier.term));
        let is_committed = || (self.replica.committed_len() > barrier.index).then_some(());
        self.replica.log.advanced().until(is_committed).await;
        self.replica.wait_durable(barrier.index).await;
    }

    /// Has the state machine catch up. Call it before a checkpoint, which can purge no further.
    pub fn flush_commits(&self) {
        let (replica, ballot) = (&self.replica, self.replica.ballot());
        replica.log.release_machine();
        let (term, leader) = (ballot.leader_id.term, ballot.leader_id.member);
        let lags = LogId::len(replica.machine.committed()) < replica.committed_len();
        // openraft takes this for a sign of life, and a dead leader's lease must end in time.
        let is_alive =
            || (self.heard_at()).is_some_and(|at| at.elapsed() < replica.timing.heartbeat());
        if lags && ballot.committed && leader != replica.member && (replica.id.0 > 0 || is_alive())
        {
            let committed = replica.log.entries().id_at(self.replica.committed_index());
            if committed.is_some_and(|last| last.term == term) {
                self.pass_on(
                    leader,
                    Head {
                        term,
                        after: committed,
                        committed,
                    },
                );
            }
        }
    }

    /// Handles a message from this group's replica on member `from`.
    pub fn receive(self: &Rc<Self>, from: MemberId, message: LogMessage) {
        if let Some(token) = message.answers() {
            return self.replica.network.calls.deliver(token, from, message);
        }
        match message {
            LogMessage::Append {
                token,
                number,
                head,
                entries,
            } if self.may_follow(from, head, &entries) => {
                self.on_append(from, (token, number), head, entries)
            }
            LogMessage::Heartbeat { token, head } if self.may_follow(from, head, &[]) => {
                self.on_heartbeat(from, token, head);
            }
            LogMessage::Commit(head) if self.may_follow(from, head, &[]) => {
                self.on_commit(from, head)
            }
            LogMessage::AskHeartbeat => self.replica.send_heartbeats(),
            LogMessage::AskEnd { token } => {
                // A member whose disk hangs can neither vote nor campaign, so it must not count.
                let this = self.clone();
                self.serve(from, async move || {
                    this.replica.log.wait_stored().await;
                    let end = this.takeover.log_end();
                    Some(LogMessage::End { token, end })
                });
            }
            _ if !self.replica.owner.is_whole() => {}
            LogMessage::AskVote {
                token,
                kind,
                term,
                last,
            } => self.on_vote_request(from, token, kind, Ballot::new(term, from), last),
            LogMessage::Campaign {
                reign,
                term,
                members,
            } if reign >= self.replica.owner.node_term() && self.replica.id.0 > 0 => {
                self.takeover.campaign(reign, term, members);
            }
            LogMessage::TakeOver { term, last } => self.on_take_over(from, term, last),
            _ => {}
        }
    }

    /// Whether to process a leader's message. If so, records that the leader is alive.
    fn may_follow(&self, from: MemberId, head: Head, entries: &[Entry]) -> bool {
        let replica = &self.replica;
        let is_admitted = self.admitted_from.get().is_some_and(|it| head.term >= it);
        if !is_admitted && !replica.owner.is_whole() {
            return false;
        }
        if head.term < self.replica.ballot().leader_id.term {
            // openraft refuses it.
            return true;
        }
        let mut named = head.after.into_iter().chain(entries.iter().map(|it| it.id));
        if let Some(id) = named.find(|id| replica.conflicts_with_committed(*id)) {
            replica.owner.fail(Error::diverged(&format!(
                "entry {id} of group {} from member {from:x} conflicts with a committed entry",
                replica.id
            )));
            return false;
        }
        let now = Instant::current();
        let before = self.heard_at.replace(Some(now));
        if replica.id.0 == 0 {
            self.leaders_heard_at.borrow_mut().insert(from, now);
            self.vacancy.close();
            self.note_leader(Ballot::new_committed(head.term, from), now);
            if before.is_none_or(|at| now - at >= replica.timing.election()) {
                replica.log.changed().notify();
            }
        }
        true
    }

    fn on_commit(&self, from: MemberId, head: Head) {
        if !self.commits.take_commit(from, head) {
            self.pass_on(from, head);
        }
    }

    fn on_append(
        self: &Rc<Self>,
        from: MemberId,
        (token, number): (u64, u64),
        mut head: Head,
        entries: Vec<Entry>,
    ) {
        // Backpressure: the leader finds out that the entries were dropped, and sends them again.
        if !entries.is_empty() && self.is_backlog_full(&entries) {
            return;
        }
        if self.commits.take_commit(from, head) {
            head.committed = None;
        }
        let term = head.term;
        let answer = move |outcome| LogMessage::Appended {
            token,
            number,
            term,
            outcome,
        };
        self.append(from, head, entries, answer);
    }

    /// Whether the entries on their way to the disk exceed their memory limit, or the unapplied
    /// ones do while some of them are committed.
    fn is_backlog_full(&self, next: &[Entry]) -> bool {
        let (replica, share) = (&self.replica, self.replica.owner.memory_share());
        let is_large = || next.iter().map(Entry::batch_bytes).sum::<usize>() > MESSAGE_BYTES;
        if self.pending_bytes.get() > share || share == 0 && is_large() {
            return true;
        }
        if replica.owner.is_quorum_full() {
            // The deletes that end this must commit even if they cannot be applied.
            replica.log.evict_unapplied();
            return false;
        }
        let most = self.unapplied_bytes_max.min(share as u64);
        let (applied, entries) = (replica.log.applied_len(), replica.log.entries());
        applied < replica.committed_len()
            && entries.cached_bytes() as u64 > most
            && entries.sizes_from(applied).sum::<usize>() as u64 > most
    }

    /// Answers without openraft, which may wait for the disk. All that a heartbeat asks is whether
    /// the vote still stands, and the log store learns of a new vote before any candidate does.
    fn on_heartbeat(self: &Rc<Self>, from: MemberId, token: u64, head: Head) {
        let replica = &self.replica;
        let (term, is_whole) = (head.term, replica.owner.is_whole());
        let answer = move |outcome| LogMessage::Heard {
            token,
            term,
            outcome,
            is_whole,
        };
        let matches = |at: LogId| {
            Some(at) <= replica.log.purged() || replica.log.entries().id_at(at.index) == Some(at)
        };
        if self.replica.ballot() != Ballot::new_committed(term, from)
            || !head.after.is_none_or(matches)
        {
            return self.append(from, head, Vec::new(), answer);
        }
        self.reply(from, answer(Outcome::Accepted));
        self.asked_by.set(None);
        // openraft still needs some of them, for its lease and for the commit index.
        let (now, committed) = (Instant::current(), head.committed.min(head.after));
        let is_news = LogId::len(committed) > replica.committed_len()
            && !self.commits.take_commit(from, Head { committed, ..head })
            && self.passed_committed.replace(committed) != committed;
        let is_due = now - self.passed_on_at.get() >= replica.timing.heartbeat() / 2;
        if is_news || (is_due && self.count_unflushed_heartbeat()) {
            self.passed_on_at.set(now);
            self.pass_on(from, head);
        }
    }

    /// Returns whether there is room for it.
    fn count_unflushed_heartbeat(&self) -> bool {
        let (log, unflushed) = (&self.replica.log, &self.unflushed);
        let durable = log.entries().durable_len();
        let is_waiting = self.replica.first_unwritten().is_some() || log.is_voting();
        unflushed.tick(durable, is_waiting) < UNFLUSHED_HEARTBEATS_MAX
    }

    /// Gives openraft a request without entries, and ignores its answer.
    fn pass_on(&self, from: MemberId, head: Head) {
        let request = request(from, head, Vec::new());
        self.replica.raft().append_entries(request).now_or_never();
    }

    fn append(
        self: &Rc<Self>,
        from: MemberId,
        head: Head,
        entries: Vec<Entry>,
        answer: impl FnOnce(Outcome) -> LogMessage + 'static,
    ) {
        let (this, bytes) = (
            self.clone(),
            entries.iter().map(Entry::batch_bytes).sum::<usize>(),
        );
        self.serve(from, async move || {
            let pending = &this.pending_bytes;
            pending.update(|all| all + bytes);
            let appended = this
                .replica
                .raft()
                .append_entries(request(from, head, entries))
                .await;
            pending.update(|all| all - bytes);
            let outcome = match appended.ok()? {
                Ok(_) => Outcome::Accepted,
                Err(AppendError::Conflict { .. }) => Outcome::Lacks(head.after?),
                Err(AppendError::HigherVote(ballot)) => Outcome::Refused(ballot),
            };
            Some(answer(outcome))
        });
    }

    fn on_vote_request(
        self: &Rc<Self>,
        from: MemberId,
        token: u64,
        kind: VoteKind,
        vote: Ballot,
        last: Option<LogId>,
    ) {
        // A deposed leader must not take groups away from its successor.
        let is_stale = |reign| self.replica.id.0 > 0 && reign < self.replica.owner.node_term();
        if matches!(kind, VoteKind::Transfer(reign) if is_stale(reign)) {
            return;
        }
        let request = move |leadership_transfer_from| VoteRequest {
            vote,
            last_log_id: last.map(Into::into),
            leadership_transfer_from,
        };
        let (raft, mut own) = (self.replica.raft(), self.replica.ballot());
        let vacancy = self.vacancy.clone();
        self.serve(from, async move || {
            let response = match kind {
                VoteKind::PreVote => {
                    let mut response = raft.pre_vote(request(None)).await.ok()?;
                    if !response.vote_granted {
                        response.vote_granted =
                            vacancy.grants(from, vote.leader_id.term, last).await;
                    }
                    response
                }
                VoteKind::Election => {
                    let waived = vacancy.admits(from).then_some(own);
                    raft.vote(request(waived)).await.ok()?
                }
                // openraft waives only the lease of the leader that the request names, and an
                // earlier request in its queue may bring another.
                VoteKind::Transfer(_) => loop {
                    let response = raft.vote(request(Some(own))).await.ok()?;
                    if response.vote_granted || response.vote == own {
                        break response;
                    }
                    own = response.vote;
                },
            };
            Some(LogMessage::Voted {
                token,
                kind,
                is_granted: response.vote_granted,
                ballot: response.vote,
                last: response.last_log_id.map(Into::into),
            })
        });
    }

    fn on_take_over(&self, from: MemberId, term: u64, last: Option<LogId>) {
        let (raft, leader) = (self.replica.raft(), Ballot::new_committed(term, from));
        if self.replica.ballot() != leader {
            return;
        }
        self.asked_by.set(Some(from));
        self.heard_at.set(Some(Instant::current()));
        let request = TransferLeaderRequest::new(leader, self.replica.member, last.map(Into::into));
        // The leader asks again if nothing comes of it.
        spawn(async move { drop(raft.handle_transfer_leader(request).await) });
    }

    /// Runs a call to openraft and sends the answer to `from`. Drops it if too many are waiting.
    fn serve(
        self: &Rc<Self>,
        from: MemberId,
        call: impl AsyncFnOnce() -> Option<LogMessage> + 'static,
    ) {
        let pending = &self.pending;
        if pending.get() >= REQUESTS_MAX {
            return;
        }
        pending.set(pending.get() + 1);
        let this = self.clone();
        let mut task = boxed(|| async move {
            let answer = call().await;
            this.pending.update(|pending| pending - 1);
            if let Some(answer) = answer {
                this.reply(from, answer);
            }
        });
        // The first poll queues the request, so openraft gets them in the order of arrival.
        if task.as_mut().now_or_never().is_none() {
            spawn_boxed(Activity::Consensus, task);
        }
    }

    /// Sends an answer, unless it would confirm a leader whose successor this node may have elected
    /// in group 0 (protocol.md, rule 9).
    fn reply(&self, to: MemberId, answer: LogMessage) {
        let owner = &self.replica.owner;
        if !answer.confirms_leader() || owner.backs(to) {
            owner.send(to, answer);
        }
    }

    /// The groups above 0 have no regular heartbeats. A follower asks for one after its start, and
    /// when it may have missed the news of a commit.
    pub(super) fn ask_heartbeat_if_behind(&self, leader: Option<MemberId>) {
        let replica = &self.replica;
        let is_behind = self.heard_at().is_none_or(|at| {
            replica.committed_len() < LogId::len(replica.log.last())
                && at.elapsed() >= replica.timing.heartbeat()
        });
        if let Some(leader) = leader.filter(|_| is_behind && replica.id.0 > 0) {
            replica.owner.send(leader, LogMessage::AskHeartbeat);
        }
    }
}

fn request(leader: MemberId, head: Head, entries: Vec<Entry>) -> AppendEntriesRequest<Types> {
    AppendEntriesRequest {
        vote: Ballot::new_committed(head.term, leader),
        prev_log_id: head.after.map(Into::into),
        entries,
        leader_commit: head.committed.map(Into::into),
    }
}
