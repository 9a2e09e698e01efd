//! This member's standing in the cluster: who leads, and whether it has caught up and keeps up.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};

use crate::group::types::Vote;
use crate::ids::MemberId;

/// Written by core 0, except for the backpressure count.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct MemberStatus {
    is_ready: AtomicBool,
    is_recovered: AtomicBool,
    term: AtomicU64,
    leader: AtomicU64,
    silent_leader: AtomicU64,
    vote_term: AtomicU64,
    voted_for: AtomicU64,
    leader_changes: AtomicU64,
    fail_over_ms: AtomicU64,
    /// The term in which this node acts as the leader, or 0.
    reign: AtomicU64,
    led_term: AtomicU64,
    beats: AtomicU64,
    last_meta: AtomicU64,
}

impl MemberStatus {
    /// Whether this node has caught up with the cluster since its start.
    pub fn is_ready(&self) -> bool {
        self.is_ready.load(SeqCst)
    }

    pub(crate) fn set_ready(&self) {
        self.is_ready.store(true, SeqCst);
    }

    /// Whether this node has all the entries that other members rely on it for.
    pub fn is_recovered(&self) -> bool {
        self.is_recovered.load(SeqCst)
    }

    pub(crate) fn set_recovered(&self) {
        self.is_recovered.store(true, SeqCst);
    }

    /// Term of group 0.
    pub fn term(&self) -> u64 {
        self.term.load(SeqCst)
    }

    /// The term of the latest vote in group 0. Unlike [`MemberStatus::term`], it rises before that
    /// vote is durable, and so before any candidate can count it.
    pub(crate) fn vote_term(&self) -> u64 {
        self.vote_term.load(SeqCst)
    }

    /// The candidate or leader of that vote.
    pub(crate) fn voted_for(&self) -> MemberId {
        MemberId(self.voted_for.load(SeqCst))
    }

    pub(crate) fn set_vote(&self, vote: Vote) {
        self.vote_term.store(vote.term, SeqCst);
        self.voted_for.store(vote.member.0, SeqCst);
    }

    /// The leader of the current term, if one is known.
    pub fn leader(&self) -> Option<MemberId> {
        let id = self.leader.load(SeqCst);
        (id != 0).then_some(MemberId(id))
    }

    /// Publishes the current term and leader.
    pub(crate) fn set_leader(&self, term: u64, leader: Option<MemberId>) {
        let leader = leader.map_or(0, |id| id.0);
        self.term.store(term, SeqCst);
        let before = self.leader.swap(leader, SeqCst);
        if leader != 0 && leader != before {
            self.leader_changes.fetch_add(1, SeqCst);
        }
    }

    /// Whether `member` is the leader that was lost last, and had fallen silent before.
    pub(crate) fn was_silent(&self, member: MemberId) -> bool {
        self.silent_leader.load(SeqCst) == member.0
    }

    pub(crate) fn set_silent_leader(&self, leader: Option<MemberId>) {
        self.silent_leader
            .store(leader.map_or(0, |id| id.0), SeqCst);
    }

    /// Number of leader changes seen, counted as in etcd.
    pub fn leader_changes(&self) -> u64 {
        self.leader_changes.load(SeqCst)
    }

    /// The term of group 0 in which this node acts as the leader, whether or not the order is open.
    pub fn reign(&self) -> Option<u64> {
        Some(self.reign.load(SeqCst)).filter(|term| *term != 0)
    }

    pub(crate) fn set_reign(&self, term: Option<u64>) {
        self.reign.store(term.unwrap_or(0), SeqCst);
    }

    /// Returns the term this node leads in (0 if none) and the number of election steps core 0 has
    /// run. The term is a single atomic because separate loads of leader and term could see
    /// different elections.
    pub fn pulse(&self) -> (u64, u64) {
        (self.led_term.load(SeqCst), self.beats.load(SeqCst))
    }

    /// Records a heartbeat of core 0 and the term this node leads in (0 if none).
    pub fn beat(&self, led_term: u64) {
        self.led_term.store(led_term, SeqCst);
        self.beats.fetch_add(1, SeqCst);
    }

    /// Time from the last contact with the previous leader until this node started assigning
    /// revisions, or 0 if there was no previous leader.
    pub fn fail_over_ms(&self) -> u64 {
        self.fail_over_ms.load(SeqCst)
    }

    pub(crate) fn set_fail_over_ms(&self, ms: u64) {
        self.fail_over_ms.store(ms, SeqCst);
    }

    /// On the leader, an entry of log 0 after which no change without a revision is committed.
    pub fn last_meta(&self) -> u64 {
        self.last_meta.load(SeqCst)
    }

    pub(crate) fn set_last_meta(&self, index: u64) {
        self.last_meta.store(index, SeqCst);
    }
}
