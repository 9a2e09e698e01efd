//! Follows the members that catch up from the leader's logs, by comparing one poll with the next.

use std::collections::BTreeMap;

use crate::ids::MemberId;

/// Each member's entries in one log. Only its leader knows those of others.
type Lengths = BTreeMap<MemberId, u64>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// A member has advanced, but not to where the logs ended at the last poll.
    Advancing,
    /// Every member has what each log held at the last poll.
    Complete,
    /// A member lags and stands still, or this one does not know.
    Stalled,
}

#[derive(Default)]
pub(super) struct CatchUp {
    /// By log.
    last_poll: Vec<Lengths>,
}

impl CatchUp {
    pub fn poll(&mut self, own: MemberId, logs: Vec<Lengths>) -> Progress {
        let before = std::mem::replace(&mut self.last_poll, logs);
        let now = &self.last_poll;
        let Some(first) = before.first().filter(|_| before.len() == now.len()) else {
            return Progress::Stalled;
        };
        let is_complete = |(before, now): (&Lengths, &Lengths)| {
            now.len() > 1 && now.values().min() >= before.get(&own)
        };
        let total =
            |logs: &[Lengths], member| logs.iter().filter_map(|it| it.get(member)).sum::<u64>();
        let is_advancing = |member| {
            (total(&before, member) + 1..total(&before, &own)).contains(&total(now, member))
        };
        if before.iter().zip(now).all(is_complete) {
            Progress::Complete
        } else if first.keys().any(is_advancing) {
            Progress::Advancing
        } else {
            Progress::Stalled
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(before: [&[u64]; 2], now: [&[u64]; 2]) -> Progress {
        let by_member = |lengths: &[u64]| (0..).map(MemberId).zip(lengths.to_vec()).collect();
        let mut catch_up = CatchUp::default();
        let first = catch_up.poll(MemberId(0), before.map(by_member).into());
        assert_eq!(first, Progress::Stalled);
        catch_up.poll(MemberId(0), now.map(by_member).into())
    }

    #[test]
    fn member_has_caught_up_only_once_it_has_in_every_log() {
        let before: [&[u64]; 2] = [&[10, 5], &[10, 5]];
        assert_eq!(judge(before, [&[90, 5], &[90, 5]]), Progress::Stalled);
        assert_eq!(judge(before, [&[90, 6], &[90, 5]]), Progress::Advancing);
        assert_eq!(judge(before, [&[90, 80], &[90, 5]]), Progress::Stalled);
        assert_eq!(judge(before, [&[90, 80], &[90, 10]]), Progress::Complete);
    }

    #[test]
    fn former_leader_knows_nothing_of_others() {
        assert_eq!(
            judge([&[10, 5], &[10, 5]], [&[90], &[90]]),
            Progress::Stalled
        );
    }
}
