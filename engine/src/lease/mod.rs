//! Lease grants, deadlines and attached keys. This code is synchronous and takes the time as an
//! argument. `node` calls it to apply committed changes and, on the leader, for renewal and expiry.
//!
//! There is one [`Table`] per node (grants are changes without a revision, in group 0) and one
//! [`Attachments`] per shard.

mod attachments;
mod checkpoint;
mod deadlines;
mod expiry;
mod holders;
mod stripes;
mod table;

#[cfg(test)]
mod tests;

pub use attachments::Attachments;
pub use deadlines::Deadlines;
pub use holders::Holders;
pub use table::{Remaining, Renewal, Table};
