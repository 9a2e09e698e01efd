//! Whole-system tests: the simulator, the program that compares answers with etcd's, and the checks
//! on what clients saw, as the cases in `tests/cases` and the benches use them. `testkit` starts
//! the servers and talks to them.

pub mod authority;
pub mod clients;
pub mod damage;
pub mod differ;
pub mod history;
pub mod linear;
pub mod migration;
pub mod partitions;
pub mod rivals;
pub mod sim;
pub mod snapshots;
pub mod tls_client;
pub mod users;
