//! Stoa's storage, consensus and global revision order, independent of the runtime and the wire
//! protocol.
//!
//! A module may import only from lower ranks (enforced by `tests/cases/tidy.rs`):
//!
//! | rank | modules |
//! |---|---|
//! | 0 | `limits` `ids` `keys` `level` `error` `event` `env` `memory` |
//! | 1 | `format` |
//! | 2 | `wal` `mvcc` `lease` `watch` `auth` (these do not import each other) |
//! | 3 | `group` |
//! | 4 | `request` |
//! | 5 | `node` |
//!
//! The server drives the engine: it implements the traits in [`mod@env`] and calls the core handle
//! in `node`.

pub mod auth;
pub mod env;
pub mod error;
pub mod event;
pub mod format;
pub mod group;
pub mod ids;
pub mod keys;
pub mod lease;
pub mod level;
pub mod limits;
pub mod memory;
pub mod mvcc;
pub mod node;
pub mod request;
pub mod wal;
pub mod watch;
