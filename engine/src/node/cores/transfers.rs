//! Counts checkpoint transfers per peer, for the server's metrics.

use std::collections::BTreeMap;

use crate::ids::MemberId;

/// etcd's buckets for snapshot transfers: 0.1 s doubled up to 51.2 s.
pub fn bounds_ns() -> [u64; 10] {
    std::array::from_fn(|at| 100_000_000_u64 << at)
}

/// How a transfer ended. The numbers are sent between members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Failed = 0,
    Copied = 1,
    /// The manifest showed that the receiver lacks nothing. Neither a success nor a failure.
    Needless = 2,
}

/// The transfers to one peer, or from it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// When the current transfer began, and when it was last active.
    pub running_ns: Option<(u64, u64)>,
    pub failures: u64,
    /// Successes by duration: one count for each of [`bounds_ns`], and one for longer transfers.
    pub successes: [u64; 11],
    /// Total duration of the successes.
    pub took_ns: u64,
}

/// The transfers in one direction, by peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transfers(pub BTreeMap<MemberId, Tally>);

impl Transfers {
    /// Begins a transfer with `peer`, or notes that the current one continues.
    pub(crate) fn note_activity(&mut self, peer: MemberId, now_ns: u64) {
        let tally = self.0.entry(peer).or_default();
        tally.running_ns.get_or_insert((now_ns, now_ns)).1 = now_ns;
    }

    pub(crate) fn end(&mut self, peer: MemberId, outcome: Outcome, now_ns: u64) {
        let tally = self.0.entry(peer).or_default();
        let Some((begun_ns, _)) = tally.running_ns.take() else {
            return;
        };
        match outcome {
            Outcome::Failed => tally.failures += 1,
            Outcome::Copied => {
                let took_ns = now_ns.saturating_sub(begun_ns);
                tally.successes[bounds_ns().partition_point(|bound| *bound < took_ns)] += 1;
                tally.took_ns += took_ns;
            }
            Outcome::Needless => {}
        }
    }

    /// Fails the transfers that were last active before `since_ns`.
    pub(crate) fn fail_idle(&mut self, since_ns: u64) {
        for tally in self.0.values_mut() {
            if tally.running_ns.is_some_and(|(_, last)| last < since_ns) {
                tally.running_ns = None;
                tally.failures += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_is_counted_once() {
        let mut all = Transfers::default();
        for outcome in [Outcome::Copied, Outcome::Failed, Outcome::Needless] {
            all.note_activity(MemberId(7), 0);
            all.note_activity(MemberId(7), 10);
            all.fail_idle(10);
            all.end(MemberId(7), outcome, 200_000_000);
            all.end(MemberId(7), outcome, 300_000_000);
        }
        all.note_activity(MemberId(7), 0);
        all.fail_idle(1);
        let expected = Tally {
            running_ns: None,
            failures: 2,
            successes: [0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0],
            took_ns: 200_000_000,
        };
        assert_eq!(all.0[&MemberId(7)], expected);
    }
}
