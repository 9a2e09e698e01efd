//! A short run of each benchmark.

mod fail_over;
mod idle;
mod large_store;
mod neighbours;
mod prove;
mod scaling;
mod side_by_side;
mod sizes;
mod soak;
