//! Background work on one shard: sealing staged versions into pages, sweeping after a
//! compaction, rewriting page files full of garbage. All in bounded steps between other work.

pub(crate) mod cache;
pub(crate) mod checkpoint;
pub(crate) mod coverage;
pub(crate) mod dump;
mod garbage;
pub(crate) mod reclaim;
pub(crate) mod refill;
pub(crate) mod repair;
pub(crate) mod sealing;
pub(crate) mod verify;

#[cfg(test)]
mod tests;
