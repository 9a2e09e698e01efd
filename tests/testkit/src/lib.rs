//! Shared test and benchmark support: seeded random numbers and input mutation. The `servers`
//! feature adds a gRPC client and code to find, start and monitor servers.
//!
//! It depends on no Stoa crate except the API messages, so every crate can use it in unit tests.

pub mod mutate;
pub mod random;
#[cfg(feature = "servers")]
mod servers;

#[cfg(feature = "servers")]
pub use servers::*;
