//! What cores share, and how they talk. They all read what is in [`shared`], such as the revision
//! order. Everything else belongs to one core, which keeps it in its [`context`]. Other cores reach
//! it with a closure (`context/remote.rs`), or on the hot path with a [`message`].

pub mod context;
pub mod message;
pub mod shared;
pub mod transfers;
