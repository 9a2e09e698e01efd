//! A list in a report, which takes bounded memory however much is lost.

/// A report names this many items of a kind, and counts the rest.
const LISTED_MAX: usize = 10_000;

/// The first items of a kind, and the number of all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listed<T> {
    pub first: Vec<T>,
    pub count: u64,
}

impl<T> Listed<T> {
    pub(super) fn push(&mut self, item: impl FnOnce() -> T) {
        self.first
            .extend((self.first.len() < LISTED_MAX).then(item));
        self.count += 1;
    }
}
