//! Lease grants and deadlines. This code is synchronous and takes the time as an
//! argument. `node` calls it to apply committed changes and, on the leader, for renewal and expiry.
//!
//! There is one [`Table`] per node (grants are changes without a revision, in group 0). The keys
//! of a lease are known to the shards' indexes.

mod checkpoint;
mod deadlines;
mod expiry;
mod holders;
mod stripes;
mod table;

#[cfg(test)]
mod tests;

pub use deadlines::Deadlines;
pub use holders::Holders;
pub use table::{Remaining, Renewal, Table};
