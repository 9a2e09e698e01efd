//! A revision is called compacted only if somebody asked for that, and from then on it stays so. No
//! compaction takes a revision that was shown for a future one; `shown` checks that for reads.

use engine::error::Error;
use engine::request::{RangeReply, RangeRequest};

use crate::sim::model::Model;

impl Model {
    /// Checks the outcome of a read, which ends now.
    pub fn check_readable(
        &mut self,
        number: u64,
        read: &RangeRequest,
        outcome: &Result<RangeReply, Error>,
    ) -> Result<(), String> {
        let (asked, oldest) = (read.revision, self.call(number).oldest);
        match outcome {
            Ok(reply) if asked > reply.revision => {
                Err(format!("the future revision {asked} was read"))
            }
            Ok(_) if (1..oldest).contains(&asked) && !read.serializable => {
                Err(format!("{asked} was read after a compaction at {oldest}"))
            }
            Err(Error::Compacted) if !(1..self.compacting).contains(&asked) => Err(format!(
                "a read at {asked} was refused, and nobody compacted that"
            )),
            Err(Error::Compacted) if !read.serializable => {
                self.oldest = self.oldest.max(asked + 1);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Checks and records the outcome of a compaction at `at`.
    pub fn end_compaction(
        &mut self,
        number: u64,
        at: i64,
        outcome: Result<(), &Error>,
    ) -> Result<(), String> {
        let call = self.call(number);
        match outcome {
            Ok(()) if at <= call.oldest => return Err(format!("{at} was compacted again")),
            Ok(()) => self.compacted(number, at),
            Err(Error::Compacted) => {
                self.refused(number);
                if self.compactions.values().all(|other| *other < at) {
                    return Err(format!(
                        "a compaction at {at} was refused, and nobody compacted that"
                    ));
                }
            }
            Err(Error::FutureRevision) if at <= call.shown => {
                return Err(format!("a compaction takes {at} for a future revision"));
            }
            Err(_) => return Ok(()),
        }
        self.oldest = self.oldest.max(at);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use engine::keys::KeyRange;

    use super::*;
    use crate::sim::invariants::examples::{assert_violation, with_deleted_key};
    use crate::sim::workload::Request;

    fn read(model: &mut Model, at: i64, error: Option<Error>) -> Result<(), String> {
        let mut request = RangeRequest::all(KeyRange::One("a".into()));
        request.revision = at;
        let number = model.begin(&Request::Range(request.clone()));
        let reply = RangeReply {
            revision: 3,
            ..RangeReply::default()
        };
        model.check_readable(number, &request, &error.map_or(Ok(reply), Err))
    }

    #[test]
    fn wrong_outcomes_of_reads_are_detected() {
        let model = &mut with_deleted_key();
        assert_violation(read(model, 4, None), "future revision 4");
        assert_violation(read(model, 2, Some(Error::Compacted)), "nobody compacted");
        model.begin_compaction(0, false);
        read(model, 2, None).unwrap();
        read(model, 2, Some(Error::Compacted)).unwrap();
        assert_violation(read(model, 2, None), "after a compaction at 3");
        for at in [0, 3] {
            read(model, at, None).unwrap();
            assert_violation(read(model, at, Some(Error::Compacted)), "nobody compacted");
        }
    }

    #[test]
    fn wrong_outcomes_of_compactions_are_detected() {
        let mut model = with_deleted_key();
        let mut compact = |outcome| {
            let (number, at) = model.begin_compaction(0, false);
            model.end_compaction(number, at, outcome)
        };
        assert_violation(compact(Err(&Error::Compacted)), "nobody compacted");
        assert_violation(compact(Err(&Error::FutureRevision)), "takes 3 for a future");
        compact(Err(&Error::Timeout)).unwrap();
        compact(Err(&Error::Compacted)).unwrap();
        assert_violation(compact(Ok(())), "compacted again");
    }
}
