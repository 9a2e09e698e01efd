//! Waits for this member's own host name, which DNS may publish only after the host has started.

use std::time::{Duration, Instant};

use crate::config::identity::{self, SelfCheck};
use crate::config::{InitialCluster, Url};
use crate::fatal::{Exit, UNAVAILABLE_AFTER};

const RETRY: Duration = Duration::from_secs(1);

/// Like [`identity::check_self`], but retries while a host name does not resolve.
///
/// # Errors
/// `cluster` does not list this member at `advertised`, or a name still does not resolve.
pub fn check_self(cluster: &InitialCluster, name: &str, advertised: &[Url]) -> Result<(), Exit> {
    let begun = Instant::now();
    loop {
        match identity::try_check_self(cluster, name, advertised).map_err(Exit::BadConfig)? {
            SelfCheck::Passed => return Ok(()),
            SelfCheck::Unresolved(why) if begun.elapsed() > UNAVAILABLE_AFTER => {
                return Err(Exit::Unavailable(why));
            }
            SelfCheck::Unresolved(why) => {
                tracing::warn!(error = why, "waiting for a host name to resolve")
            }
        }
        std::thread::sleep(RETRY);
    }
}
