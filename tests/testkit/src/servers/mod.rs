//! Finds, starts, throttles, calls and monitors servers for system tests.

pub mod call;
pub mod cgroup;
pub mod client;
pub mod cpu_quota;
pub mod env;
pub mod hosts;
pub mod limit;
pub mod node;
pub mod page;
pub mod peer;
pub mod process;
pub mod proxy;
pub mod raw;
pub mod seccomp;
pub mod target;
pub mod target_dir;
pub mod throttle;
pub mod volume;
pub mod wait;
pub mod watchdog;
