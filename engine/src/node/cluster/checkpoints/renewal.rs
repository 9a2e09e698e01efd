//! Decides which checkpoint a peer gets. A fresh one shortens the log that it needs afterwards, but
//! disturbs another peer's copy, so each request holds the current one for a while. A peer that
//! lacks memory or space asks again, and must still get what a compaction has made smaller.

use crate::node::cores::transfers::Outcome;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Renewal {
    Keep,
    Fresh,
    /// Fresh, and without the versions that compactions have dropped from earlier sections.
    Whole,
}

#[derive(Default)]
pub(super) struct Renewals {
    last_copy: Option<Outcome>,
    /// The compaction revision at the last renewal.
    fresh_at: i64,
    /// The compaction revision at the last whole checkpoint, and the index's memory then. Its sweep
    /// may have gone on.
    whole_at: (i64, u64),
}

impl Renewals {
    pub fn note(&mut self, outcome: Outcome) {
        self.last_copy = Some(outcome);
    }

    pub fn decide(&mut self, is_held: bool, compacted: i64, index_bytes: u64) -> Renewal {
        let may_fit =
            compacted > self.whole_at.0 || index_bytes + index_bytes / 64 < self.whole_at.1;
        let renewal = match self.last_copy.take() {
            Some(Outcome::Failed) if may_fit => {
                self.whole_at = (compacted, index_bytes);
                Renewal::Whole
            }
            Some(_) if compacted > self.fresh_at => Renewal::Fresh,
            _ if is_held => return Renewal::Keep,
            _ => Renewal::Fresh,
        };
        self.fresh_at = compacted;
        renewal
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_checkpoint_is_renewed_once_for_each_step_of_a_compaction() {
        let mut renewals = Renewals::default();
        for (outcome, compacted, bytes, expected) in [
            (Outcome::Needless, -1, 900, Renewal::Keep),
            (Outcome::Needless, 7, 900, Renewal::Fresh),
            (Outcome::Needless, 7, 900, Renewal::Keep),
            (Outcome::Failed, 7, 800, Renewal::Whole),
            (Outcome::Failed, 7, 400, Renewal::Whole),
            (Outcome::Failed, 7, 400, Renewal::Keep),
            (Outcome::Copied, 9, 100, Renewal::Fresh),
            (Outcome::Copied, 9, 100, Renewal::Keep),
        ] {
            renewals.note(outcome);
            assert_eq!(renewals.decide(true, compacted, bytes), expected);
        }
        assert_eq!(renewals.decide(false, 9, 100), Renewal::Fresh);
    }
}
