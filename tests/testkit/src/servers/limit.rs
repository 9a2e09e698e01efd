//! The timeout for every wait on a server, a tool or an event.

use std::time::Duration;

/// A wait that exceeds this fails the test. It is far longer than even a busy machine needs, so
/// results do not depend on machine speed. Passing tests never wait this long.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
