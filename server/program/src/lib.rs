//! What `stoa` and `stoa-loadgen` need in order to be packaged (`tuning/package/build`).

pub mod allocator;
pub mod docs;
pub mod resolver;
