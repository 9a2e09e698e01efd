//! The open file limit. `node` raises it at startup, before budgeting descriptors for clients.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors reserved for internal use, as in etcd. Startup requires at least this many.
pub const RESERVED_FDS: u64 = 150;

/// Raises the soft limit on open files to the hard limit and returns the result. The low default
/// only protects programs that use `select`, which Stoa does not.
pub fn raise() -> u64 {
    let before = getrlimit(Resource::Nofile);
    if before.current != before.maximum {
        let raised = Rlimit {
            current: before.maximum,
            maximum: before.maximum,
        };
        // On failure the old limit remains and is returned below.
        let _ = setrlimit(Resource::Nofile, raised);
    }
    limit()
}

pub fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}
