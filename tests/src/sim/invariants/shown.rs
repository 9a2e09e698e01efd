//! No read is behind what was shown before it began, in a response or a watch event: by any member
//! if the read is linearizable, and otherwise by the member that serves it.

use engine::error::Error;
use engine::ids::MemberId;

use crate::sim::model::Model;

/// The least revision that a read has to know.
#[derive(Clone, Copy, Debug)]
pub struct Shown {
    revision: i64,
    member: MemberId,
    is_local: bool,
}

impl Model {
    /// Records that `member` has shown `revision` to a reader or a watcher.
    pub fn member_showed(&mut self, member: MemberId, revision: i64) {
        let shown = self.shown_on.entry(member).or_default();
        *shown = revision.max(*shown);
        self.promise = self.promise.max(revision);
    }

    /// For a read that begins on `member` now. With `is_local`, other members do not count.
    pub fn shown_before(&self, member: MemberId, is_local: bool) -> Shown {
        let revision = match is_local {
            true => self.shown_on.get(&member).copied().unwrap_or(0),
            false => self.promise,
        };
        Shown {
            revision,
            member,
            is_local,
        }
    }
}

impl Shown {
    /// Checks the outcome of a read at the revision `asked`, or at the newest if that is 0.
    pub fn check(self, asked: i64, outcome: Result<i64, &Error>) -> Result<(), String> {
        let (shown, member) = (self.revision, self.member);
        let what = match outcome {
            Ok(revision) if revision < shown => format!("is at revision {revision}"),
            Err(Error::FutureRevision) if asked <= shown => {
                format!("takes {asked} for a future revision")
            }
            _ => return Ok(()),
        };
        let kind = match self.is_local {
            true => "serializable",
            false => "linearizable",
        };
        Err(format!(
            "a {kind} read on node {member} {what}, after {shown} was shown"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::invariants::examples::assert_violation;

    #[test]
    fn a_read_behind_what_was_shown_is_detected() {
        let mut model = Model::new();
        model.member_showed(MemberId(11), 5);
        let future = Err(&Error::FutureRevision);
        for (member, is_local) in [
            (MemberId(11), true),
            (MemberId(11), false),
            (MemberId(12), false),
        ] {
            let shown = model.shown_before(member, is_local);
            shown.check(0, Ok(5)).unwrap();
            shown.check(6, future).unwrap();
            assert_violation(shown.check(0, Ok(4)), "at revision 4, after 5 was shown");
            assert_violation(shown.check(5, future), "takes 5 for a future revision");
        }
        let lagging = model.shown_before(MemberId(12), true);
        lagging.check(0, Ok(4)).unwrap();
        lagging.check(5, future).unwrap();
    }
}
