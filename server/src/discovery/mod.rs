//! Discovers a new cluster's members, as an alternative to `--initial-cluster`. Runs once, before
//! any core starts.
//!
//! The result is persisted before any other state is created, so a member whose first start is
//! interrupted restarts with the same members instead of alone.

mod call;
mod dns;
pub mod names;
mod registry;

use std::fs;
use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use crate::config::discovery::Discovery;
use crate::config::identity::{self, SelfCheck};
use crate::config::{Config, InitialCluster};
use crate::fatal::{Exit, UNAVAILABLE_AFTER};
use crate::whole_file;

/// File in the data directory that stores the discovered members.
const RESULT_FILE: &str = "DISCOVERED";

/// Polling interval while waiting for all members to register.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Initial and maximum retry delay. The delay doubles after each failure.
const RETRY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(32));

/// A failed discovery attempt.
#[derive(Debug)]
enum Failure {
    /// Retryable: DNS or the discovery service is unavailable.
    Retry(String),
    /// DNS answers without this member, whose record may be late. Retried for a limited time.
    Missing(String),
    /// Permanent: the result does not describe a valid cluster.
    Fatal(String),
}

/// Sets the initial members in `config`, blocking until all are known. `is_new` means that the node
/// has no data yet.
///
/// # Errors
/// The result is not a valid cluster containing this member.
pub fn find(config: &mut Config, is_new: bool) -> Result<(), Exit> {
    let Some(discovery) = config.discovery.clone() else {
        let (flags, cluster) = (&config.flags, config.initial_cluster.clone());
        if is_new {
            names::check_self(&cluster, &flags.name, &flags.initial_advertise_peer_urls)?;
        }
        // Keep the peers that a caller has named.
        let others = std::mem::take(&mut config.others);
        config.begin_with(cluster);
        config.others = others;
        return Ok(());
    };
    let dir = config.data_dir.clone();
    let failed =
        |error: io::Error| Exit::of_io(&dir.join(RESULT_FILE).display().to_string(), &error);
    let cluster = match fs::read_to_string(dir.join(RESULT_FILE)) {
        Ok(found) => match read(&found, config, is_new) {
            Ok(cluster) => cluster,
            Err(error) if is_new => return Err(error),
            Err(error) => {
                // The member's peer URLs may have changed since discovery.
                tracing::warn!(%error, "ignoring saved discovery result; using stored membership");
                return Ok(());
            }
        },
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed(error)),
        Err(_) if is_new => {
            let found = discover(&discovery, config)?;
            let cluster = read(&found, config, is_new)?;
            whole_file::write(&dir, RESULT_FILE, &found).map_err(failed)?;
            tracing::info!(members = found, "discovered initial cluster members");
            cluster
        }
        Err(_) => {
            tracing::warn!("skipping discovery; using stored membership");
            return Ok(());
        }
    };
    config.begin_with(cluster);
    Ok(())
}

/// Parses the member list and checks that it includes this member. Waits for DNS if it `is_new`.
fn read(found: &str, config: &Config, is_new: bool) -> Result<InitialCluster, Exit> {
    let (name, urls) = (
        &config.flags.name,
        &config.flags.initial_advertise_peer_urls,
    );
    let bad = |why| Exit::BadConfig(format!("discovery found the members {found}: {why}"));
    let cluster = InitialCluster::parse(found).map_err(bad)?;
    if identity::try_check_self(&cluster, name, urls).map_err(bad)? != SelfCheck::Passed && is_new {
        names::check_self(&cluster, name, urls)?;
    }
    Ok(cluster)
}

fn discover(discovery: &Discovery, config: &Config) -> Result<String, Exit> {
    let mut attempt: Box<dyn FnMut() -> Result<Option<String>, Failure>> = match discovery {
        Discovery::Registry(registry) => {
            let mut own = registry::Registration::new(registry, config);
            Box::new(move || own.poll())
        }
        Discovery::Dns { domain, suffix } => {
            let mut attempts = 0;
            Box::new(move || {
                attempts += 1;
                dns::members(domain, suffix, config, attempts).map(Some)
            })
        }
    };
    let (mut pause, mut missing_since) = (RETRY.0, None);
    loop {
        match attempt() {
            Ok(Some(found)) => return Ok(found),
            Ok(None) => {
                pause = RETRY.0;
                std::thread::sleep(POLL_INTERVAL);
            }
            Err(Failure::Fatal(why)) => return Err(Exit::BadConfig(why)),
            Err(Failure::Missing(why)) => {
                if missing_since.get_or_insert_with(Instant::now).elapsed() > UNAVAILABLE_AFTER {
                    return Err(Exit::Unavailable(why));
                }
                tracing::warn!(error = why, retry_in = ?RETRY.0, "discovery failed; retrying");
                std::thread::sleep(RETRY.0);
            }
            Err(Failure::Retry(why)) => {
                tracing::warn!(error = why, retry_in = ?pause, "discovery failed; retrying");
                std::thread::sleep(pause);
                pause = RETRY.1.min(pause * 2);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    #[test]
    fn duplicate_or_missing_member_is_rejected() {
        let own = config("--discovery-srv d");
        assert!(read("default=http://localhost:2380,b=http://b:2", &own, true).is_ok());
        for found in [
            "default=http://localhost:2380,default=http://b:2",
            "a=http://localhost:2380",
            "default=http://127.0.0.9:1",
        ] {
            assert!(read(found, &own, true).is_err(), "{found}");
        }
    }

    #[test]
    fn saved_discovery_result_is_reused() {
        let dir = tempfile::tempdir().expect("a directory");
        let flags = format!("--discovery-srv d --data-dir {}", dir.path().display());
        let found = "b=http://b:2,default=http://localhost:2380";
        whole_file::write(dir.path(), RESULT_FILE, found).expect("it is written");
        let mut own = config(&flags);
        find(&mut own, false).expect("no lookup is needed");
        assert_eq!(own.initial_cluster.to_string(), found);
        assert_eq!(own.others.len(), 1);
        let mut moved = config(&format!(
            "{flags} --initial-advertise-peer-urls http://127.0.0.9:1"
        ));
        find(&mut moved, false).expect("with data it may have moved");
        assert!(find(&mut moved, true).is_err());
    }
}
