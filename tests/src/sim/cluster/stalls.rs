//! Holds up an entry of log 0 until its request would time out, at a moment when a leadership
//! transfer has closed the order. The transfer fails, and the same leader then commits the entry.

use std::time::Duration;

use engine::group::message::LogMessage;
use engine::node::cores::message::PeerMessage;

use super::{Cluster, logged_members};
use crate::sim::tasks::spawn_in;

/// The transfer begins this long after the request, whose patience ends after 7 s.
const TRANSFER_AFTER: Duration = Duration::from_millis(6500);

/// Longer than a failing transfer keeps the order closed.
const TRANSFER_TAKES: Duration = Duration::from_secs(2);

impl Cluster {
    /// Removes a voter or promotes a learner across a failing transfer.
    pub(super) fn stall_change_of_voters(&self) -> Result<(), String> {
        let Some((_, cores)) = self.net.choose(true) else {
            return Ok(());
        };
        let members = logged_members(&cores);
        let voters = members.last_voters();
        let own = cores[0].about().member;
        let Some(&last) = voters.iter().rfind(|id| **id != own) else {
            return Ok(());
        };
        self.summary.borrow_mut().stalled += 1;
        self.stall_across_transfer(|| self.change_members(last, members.peers.len() > voters.len()))
    }

    /// Stalls what `begin` asks of the leader. Does nothing unless the leader has a possible
    /// successor.
    pub(super) fn stall_across_transfer(&self, begin: impl FnOnce()) -> Result<(), String> {
        let Some((life, cores)) = self.net.choose(true) else {
            return Ok(());
        };
        let voters = logged_members(&cores).last_voters();
        let own = cores[0].about().member;
        let leader = self.net.members.iter().find(|it| it.id == own);
        let (Some(leader), Some(&target)) = (leader, voters.iter().find(|id| **id != own)) else {
            return Ok(());
        };
        // The target has to get every entry, or the transfer would not close the order.
        self.net
            .drops
            .replace(Some(Box::new(move |to, it| match it {
                PeerMessage::Log(shard, LogMessage::Append { .. }) => shard.0 == 0 && to != target,
                it => matches!(it, PeerMessage::Log(_, LogMessage::TakeOver { .. })),
            })));
        // A leader that has stored the entry would give up when nobody else does.
        let hung = leader.disk_hangs.replace(true);
        begin();
        self.pass(TRANSFER_AFTER)?;
        if leader.life.get() == life {
            drop(spawn_in(life, async move {
                cores[0].cluster.hand_over(Some(target)).await
            }));
        }
        self.pass(TRANSFER_TAKES)?;
        leader.disk_hangs.set(hung);
        self.net.drops.take();
        Ok(())
    }
}
