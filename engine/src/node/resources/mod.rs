//! What rations memory and disk space. Nothing here knows a shard or sends a message.
//!
//! | module | rations | when that runs out |
//! |---|---|---|
//! | `in_flight` | a core's requests, by number and size | a request is refused |
//! | `memory_pressure` | free memory | caches shrink; large work waits, then fails |
//! | `index_memory` | memory for indexes and leases | puts are refused |
//! | `space` | the quota and the disk | puts are refused, and NOSPACE is raised |

pub mod in_flight;
pub mod index_memory;
pub(crate) mod memory_pressure;
pub mod space;
