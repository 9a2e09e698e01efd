//! Counts the passwords that wait for bcrypt, and decides which are refused.
//!
//! The queue is long, so that all clients can log in at once after a restart. It is cut short while
//! passwords are being guessed, or a real login would wait behind minutes of guesses. A password is
//! part of a *flood* if several of its connection or user are waiting already. Floods never cause
//! the refusal of the others.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use engine::error::Limit;
use engine::request::connection::ConnectionId;

/// Maximum number of waiting passwords in floods, and again of all others.
pub(super) const WAITING_MAX: usize = 16 << 10;

/// The same while passwords are guessed. About 3 s of work on two CPUs.
const GUESSES_MAX: usize = 128;

/// After this many wrong passwords in a row, they are taken for guesses.
const WRONG_MAX: usize = 16;

/// A source's waiting passwords beyond this many are a flood.
const FEW: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    Connection(Option<ConnectionId>),
    /// A digest of the name, which may be long.
    User([u8; 32]),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Backlog(Arc<Mutex<Counts>>);

#[derive(Debug, Default)]
struct Counts {
    by_source: BTreeMap<Source, usize>,
    /// Counts of queued password checks: ordinary ones, then those of flooding sources.
    waiting: [usize; 2],
    /// Wrong passwords since bcrypt last found a right one.
    wrong: usize,
}

impl Backlog {
    /// # Errors
    /// The queue is full.
    pub fn enter(&self, sources: Vec<Source>) -> Result<Place, Limit> {
        let mut counts = self.counts();
        let is_flood = sources
            .iter()
            .any(|it| counts.by_source.get(it) >= Some(&FEW));
        let waiting = &mut counts.waiting[usize::from(is_flood)];
        if *waiting == WAITING_MAX {
            return Err(Limit::Passwords);
        }
        *waiting += 1;
        for source in &sources {
            *counts.by_source.entry(*source).or_default() += 1;
        }
        Ok(Place {
            backlog: self.clone(),
            sources,
            is_flood,
        })
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A waiting password, counted until dropped.
pub(super) struct Place {
    backlog: Backlog,
    sources: Vec<Source>,
    is_flood: bool,
}

impl Place {
    /// Returns what `is_right` finds.
    ///
    /// # Errors
    /// The queue is being cut short.
    pub fn verify(&self, is_right: impl FnOnce() -> bool) -> Result<bool, Limit> {
        let counts = self.backlog.counts();
        if counts.wrong >= WRONG_MAX && counts.waiting[usize::from(self.is_flood)] > GUESSES_MAX {
            return Err(Limit::Passwords);
        }
        drop(counts);
        let is_right = is_right();
        let mut counts = self.backlog.counts();
        counts.wrong = if is_right { 0 } else { counts.wrong + 1 };
        Ok(is_right)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut counts = self.backlog.counts();
        counts.waiting[usize::from(self.is_flood)] -= 1;
        for source in &self.sources {
            let count = counts.by_source.get_mut(source).expect("it was counted");
            *count -= 1;
            if *count == 0 {
                counts.by_source.remove(source);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guesses_of_one_connection_or_for_one_user_keep_nobody_else_out() {
        for guesser in [Source::Connection(None), Source::User([0; 32])] {
            let backlog = Backlog::default();
            let guesses = Vec::from_iter(std::iter::from_fn(|| backlog.enter(vec![guesser]).ok()));
            let other = backlog
                .enter(vec![Source::User([1; 32])])
                .expect("there is room");
            let checked = guesses.iter().filter(|it| it.verify(|| false).is_ok());
            assert_eq!(checked.count(), WRONG_MAX);
            assert_eq!(other.verify(|| true), Ok(true));
            drop((guesses, other));
            assert!(backlog.counts().by_source.is_empty());
        }
    }
}
