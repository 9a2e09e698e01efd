//! What rations memory, disk space and time. Nothing here knows a shard or sends a message.
//!
//! | module | rations | when that runs out |
//! |---|---|---|
//! | `in_flight` | a core's requests, by number and size | a request is refused |
//! | `heavy_permits` | the node's long reads | the read waits in a queue |
//! | `heavy_steps` | a core's turns among long work | the step waits for a later turn |
//! | `background_budget`, `pacer` | the time of background work | the task rests |
//! | `memory_pressure` | free memory | caches shrink; large work waits, then fails |
//! | `index_memory` | memory for indexes and leases | puts are refused |
//! | `space` | the quota and the disk | puts are refused, and NOSPACE is raised |

pub(crate) mod background_budget;
pub(crate) mod heavy_permits;
pub(crate) mod heavy_steps;
pub mod in_flight;
pub mod index_memory;
pub(crate) mod memory_pressure;
pub(crate) mod pacer;
pub mod space;
