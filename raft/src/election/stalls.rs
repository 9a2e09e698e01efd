//! Compensation for local stalls. When a tick runs late, messages from peers may still be queued,
//! so their absence does not show that a peer has failed.

use super::{Election, Role};

impl Election {
    /// How late this tick is, if by more than a heartbeat interval.
    fn stall_length(&self, now: u64) -> Option<u64> {
        Some(now.saturating_sub(self.due)).filter(|late| *late > self.timing.heartbeat)
    }

    /// Gives a stalled follower one more heartbeat interval to process its leader's messages, and
    /// returns whether it did. Only once per timeout, so a node that is always late still
    /// campaigns.
    pub(super) fn extend_after_stall(&mut self, now: u64) -> bool {
        let is_led = matches!(
            self.role,
            Role::Follower {
                leader: Some(_),
                ..
            }
        );
        if !is_led || self.has_waited || self.stall_length(now).is_none() {
            return false;
        }
        self.due = now + self.timing.heartbeat;
        self.has_waited = true;
        true
    }

    /// Extends the leader's timeouts by the length of its own stall.
    pub(super) fn discount_stall(&mut self, now: u64) {
        let late = self.stall_length(now);
        if let (Some(late), Role::Leader(leader)) = (late, &mut self.role) {
            leader.began = now.min(leader.began + late);
            let peers = leader.peers.values_mut();
            peers.for_each(|peer| peer.0 = now.min(peer.0 + late));
        }
    }
}
