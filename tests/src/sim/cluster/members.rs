//! Membership changes in a simulated cluster.

use std::rc::Rc;
use std::time::Duration;

use engine::error::Error;
use engine::group::types::Members;
use engine::ids::MemberId;
use engine::request::ChangeMembers;

use super::{Cluster, logged_members};
use crate::sim::member::Member;
use crate::sim::network::OUTSIDE;
use crate::sim::node::SimCore;
use crate::sim::tasks::{JoinHandle, spawn_in};

impl Cluster {
    /// Asks the leader to add a spare, promote a learner or remove `member`.
    pub(super) fn change_members(&self, member: MemberId, adds: bool) {
        let Some(leader) = self.net.choose(true) else {
            return;
        };
        let spare = self
            .net
            .members
            .iter()
            .find(|it| !it.is_member.get() && !it.joins.get());
        let known = leader.1[0].context().members();
        let learner = known.peers.keys().find(|id| known.is_learner(**id));
        let change = match (learner, spare) {
            (Some(learner), _) if adds => ChangeMembers::Promote(*learner),
            (None, Some(spare)) if adds => ChangeMembers::Add {
                member: spare.id,
                peer_urls: vec![spare.id.to_string()],
                is_learner: self.learners.get(),
            },
            _ if self.members().count() > 1 => ChangeMembers::Remove(member),
            _ => return,
        };
        self.begin_change(leader, change);
    }

    /// Asks the leader to give `member` another peer URL. Simulated messages find it by its ID.
    pub(super) fn update_member(&self, member: MemberId) {
        let peer_urls = vec![format!("{member} at step {}", self.executor.steps())];
        if let Some(leader) = self.net.choose(true) {
            self.begin_change(leader, ChangeMembers::Move { member, peer_urls });
        }
    }

    /// Asks the leader to hand over to a random voter. If that is the leader itself, it picks its
    /// own successor, as on shutdown.
    pub(super) fn move_leader(&self) {
        let Some((life, cores)) = self.net.choose(true) else {
            return;
        };
        let voters = Vec::from_iter(logged_members(&cores).last_voters());
        let to = self.fate.borrow_mut().pick(&voters);
        let to = (to != cores[0].about().member).then_some(to);
        self.summary.borrow_mut().transfers += 1;
        drop(spawn_in(life, async move {
            cores[0].cluster.hand_over(to).await
        }));
    }

    /// Starts a transfer from `leader`, which has to serve, to `to`.
    pub(super) fn transfer(&self, leader: &Member, to: &Member) -> JoinHandle<Result<(), Error>> {
        let (cores, to) = (self.net.serving(leader.id).expect("it serves"), to.id);
        self.summary.borrow_mut().transfers += 1;
        spawn_in(leader.life.get(), async move {
            cores[0].cluster.hand_over(Some(to)).await
        })
    }

    pub(super) fn begin_change(
        &self,
        (life, cores): (u64, Rc<Vec<SimCore>>),
        change: ChangeMembers,
    ) {
        let asked = change.clone();
        // If the node crashes meanwhile, the outcome is unknown.
        let told = spawn_in(
            life,
            async move { cores[0].cluster.change_members(asked).await },
        );
        let told = async move { (change, told.await.unwrap_or(Err(Error::Stopped))) };
        *self.changing.borrow_mut() = Some(spawn_in(OUTSIDE, told));
    }

    /// Handles the result of the pending change, if it has finished.
    pub(super) fn end_change(&self) {
        let ended = self.changing.borrow().as_ref().and_then(JoinHandle::take);
        let Some((change, told)) = ended else { return };
        *self.changing.borrow_mut() = None;
        match (change, told) {
            (ChangeMembers::Add { member: id, .. }, Ok(members)) => {
                let added = self.net.members.iter().find(|member| member.id == id);
                self.start_added(added.expect("it is a spare"), &members);
            }
            (ChangeMembers::Promote(_), Ok(_)) => self.summary.borrow_mut().promoted += 1,
            _ => {}
        }
    }

    /// Starts a newly added member, unless it was found in the member list before the response to
    /// its addition came.
    pub(super) fn start_added(&self, member: &Member, members: &Members) {
        if member.is_member.get() {
            return;
        }
        *member.named.borrow_mut() = Some(members.peers.keys().copied().collect());
        self.summary.borrow_mut().joined += 1;
        member.is_member.set(true);
        member.joins.set(true);
        self.start(member);
    }

    /// After healing, waits for stable membership. Starts members whose addition was never
    /// acknowledged.
    pub(super) fn settle_members(&self) -> Result<(), String> {
        let deadline = self.deadline();
        loop {
            if deadline.check(&self.executor).is_err() {
                return Err(format!("the members do not settle\n{}", self.describe()));
            }
            self.pass(Duration::from_secs(1))?;
            self.end_change();
            let Some((life, cores)) = self.net.choose(true) else {
                continue;
            };
            let found = spawn_in(life, async move {
                cores[0].cluster.linearizable_members().await
            });
            let found = spawn_in(OUTSIDE, async move { found.await.ok()?.ok() });
            let Some(members) = self.drive("the members", found)? else {
                continue;
            };
            let lacks = |member: &&Member| {
                members.peers.contains_key(&member.id) && !member.is_member.get()
            };
            // A member that was removed while down has to be started to find that out.
            let goes = |member: &Member| !members.peers.contains_key(&member.id);
            if let Some(member) = self.net.members.iter().find(lacks) {
                self.start_added(member, &members);
            } else if self.members().any(goes) {
                self.start_all();
                // Nobody can tell one whose peers have all left too, so the operator stops it.
                let is_lost = |member: &&Member| goes(member) && knows_none_of(member, &members);
                self.members()
                    .filter(is_lost)
                    .for_each(|it| self.retire(it));
            } else if members.voters.len() == 1
                && members.pending_voters.is_empty()
                && self.changing.borrow().is_none()
            {
                return Ok(());
            }
        }
    }

    /// Shuts down removed members.
    pub(super) fn end_removed(&self) {
        for member in &self.net.members {
            if member.stopped().contains(&Error::Removed) {
                self.retire(member);
            }
        }
    }

    /// Stops a member for good.
    pub(super) fn retire(&self, member: &Member) {
        self.end(member, false);
        self.summary.borrow_mut().left += 1;
        member.is_member.set(false);
        member.joins.set(true);
    }
}

/// Whether a running member has none of `members` for a peer.
fn knows_none_of(member: &Member, members: &Members) -> bool {
    member.cores.borrow().as_ref().is_some_and(|cores| {
        let known = cores[0].context().members();
        !known.peers.keys().any(|id| members.peers.contains_key(id))
    })
}
