//! Tracks the cause and duration of leader changes for logs and metrics. `leadership` reports sent
//! and received election messages here. Times are milliseconds on this node's clock.

use std::cell::Cell;

use raft::Message;

/// This node's view of the current leader change.
#[derive(Debug, Default)]
pub(super) struct LeaderChange {
    /// When a leader was last heard from.
    heard_at: Cell<Option<u64>>,
    /// The leader that is transferring leadership to this node.
    asked_by: Cell<Option<u64>>,
    /// The target of this node's leadership transfer.
    asked: Cell<Option<u64>>,
    /// The current election step was triggered by a timer rather than a message.
    pub is_due: Cell<bool>,
}

impl LeaderChange {
    pub fn received(&self, now: u64, from: u64, message: &Message) {
        match message {
            Message::Heartbeat { .. } => self.asked_by.set(None),
            Message::TakeOver { .. } => self.asked_by.set(Some(from)),
            _ => return,
        }
        self.heard_at.set(Some(now));
    }

    pub fn sent(&self, to: u64, message: &Message) {
        if matches!(message, Message::TakeOver { .. }) {
            self.asked.set(Some(to));
        }
    }

    /// Records that the leadership transfer failed.
    pub fn keeps_lead(&self) {
        self.asked.set(None);
    }

    /// Describes why this node became leader.
    pub fn election_reason(&self, now: u64) -> String {
        self.asked.set(None);
        match (self.asked_by.get(), self.silence(now)) {
            (Some(leader), _) => format!("the leader {leader:x} asked it to"),
            (None, Some(ms)) => format!("no leader was heard for {ms} ms"),
            (None, None) => "it has heard of no leader since it was started".to_owned(),
        }
    }

    /// Describes why this node stepped down. `was_open` is whether it was assigning revisions.
    pub fn step_down_reason(&self, now: u64, was_open: bool) -> String {
        self.heard_at.set(Some(now));
        self.asked_by.set(None);
        match (self.asked.take(), self.is_due.get(), was_open) {
            (Some(member), _, _) => format!("it asked the member {member:x} to"),
            (None, true, true) => "no majority of the members answered in time".to_owned(),
            (None, true, false) => "it could not complete its logs in time".to_owned(),
            (None, false, _) => "another member stands for a later term".to_owned(),
        }
    }

    /// Time since a leader was last heard from, or `None` if none ever was.
    pub fn silence(&self, now: u64) -> Option<u64> {
        self.heard_at.get().map(|at| now.saturating_sub(at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_says_why_a_leader_came_or_went() {
        let change = LeaderChange::default();
        assert!(
            change
                .election_reason(5)
                .contains("no leader since it was started")
        );
        let beat = Message::Heartbeat { term: 1, round: 1 };
        change.received(10, 7, &beat);
        assert_eq!(
            change.election_reason(1_500),
            "no leader was heard for 1490 ms"
        );
        change.received(1_600, 0xa, &Message::TakeOver { term: 1 });
        assert_eq!(change.election_reason(1_601), "the leader a asked it to");
        change.sent(0xb, &Message::TakeOver { term: 2 });
        assert_eq!(
            change.step_down_reason(1_700, false),
            "it asked the member b to"
        );
        assert!(change.step_down_reason(1_800, true).contains("later term"));
        change.is_due.set(true);
        assert!(change.step_down_reason(1_900, true).contains("no majority"));
        assert_eq!(change.silence(2_000), Some(100));
    }
}
