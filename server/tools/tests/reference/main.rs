//! Keeps the tables of `docs/reference/flags.md` and `docs/reference/metrics.md` as the program
//! describes itself. To rewrite them: `STOA_RECORD=1 cargo test --workspace --test reference`.
#![allow(clippy::unwrap_used)]

mod flags;
mod metrics;
mod page;
