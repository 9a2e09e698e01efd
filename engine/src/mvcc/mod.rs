//! Multi-version storage of one shard: index, pages, compaction, checkpoints.

pub mod by_page;
pub mod checkpoint;
pub mod directories;
pub mod dump;
pub mod hash;
mod history;
pub mod index;
mod key_lifetimes;
mod list_place;
mod merged;
pub mod packed;
pub(crate) mod page_cache;
mod page_hasher;
pub mod pages;
pub mod read;
pub mod usage_report;
pub mod version;

pub use index::{Builder, Index, IndexStats, Saver, Unsealed};
pub use version::{Key, PageId, PageSlot, Value, Version};
