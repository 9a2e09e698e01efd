//! Discovery through DNS SRV records (RFC 2782): `_etcd-server-ssl._tcp` lists TLS peers and
//! `_etcd-server._tcp` plaintext peers.

use std::net::{SocketAddr, ToSocketAddrs};

use super::Failure;
use crate::config::{Config, urls};
use crate::resolver::Resolver;

const SERVICES: [(&str, &str); 2] = [("https", "etcd-server-ssl"), ("http", "etcd-server")];

/// Attempts after which a failure for the service of a scheme that this member does not use is
/// ignored. Some DNS servers fail for every name that they lack, but a cluster may mix schemes.
const UNUSED_ATTEMPTS_MAX: u32 = 2;

/// Returns all members in `--initial-cluster` syntax. Other members are named after their host
/// until they connect and report their real names. An unresolvable target is a retryable error,
/// since skipping it would bootstrap the cluster without that member. `attempt` counts from 1.
pub fn members(
    domain: &str,
    suffix: &str,
    config: &Config,
    attempt: u32,
) -> Result<String, Failure> {
    let servers = Resolver::from_resolv_conf();
    let urls = &config.flags.initial_advertise_peer_urls;
    let own: Vec<SocketAddr> = urls.iter().flat_map(|url| url.addresses()).collect();
    let (mut members, mut has_own) = (Vec::new(), false);
    for (scheme, service) in SERVICES {
        let name = format!("_{service}{suffix}._tcp.{domain}");
        let is_used = urls.iter().any(|url| url.is_tls() == (scheme == "https"));
        let targets = match servers.services(&name) {
            Ok(targets) => targets,
            Err(why) if !is_used && attempt > UNUSED_ATTEMPTS_MAX => {
                tracing::warn!(name, error = why, "SRV lookup failed; ignoring this name");
                continue;
            }
            Err(why) => return Err(Failure::Retry(why)),
        };
        for (host, port) in targets {
            let found = (&*host, port).to_socket_addrs().map_err(|error| {
                Failure::Retry(format!("{name}: cannot resolve {host}: {error}"))
            })?;
            let is_own = found.into_iter().any(|address| own.contains(&address));
            has_own |= is_own;
            let member = match is_own {
                true => config.flags.name.clone(),
                false => format!("{host}:{port}"),
            };
            members.push(format!("{member}={scheme}://{host}:{port}"));
        }
    }
    let (found, urls) = (members.join(","), urls::join(urls));
    if has_own {
        return Ok(found);
    }
    let why = match (found.is_empty(), own.is_empty()) {
        (true, _) => format!(
            "there are no SRV records for _etcd-server{suffix}._tcp or \
             _etcd-server-ssl{suffix}._tcp"
        ),
        (_, true) => format!("--initial-advertise-peer-urls {urls} does not resolve"),
        _ => format!("its SRV records list {found}; add one for this member at {urls}"),
    };
    Err(Failure::Missing(format!("--discovery-srv={domain}: {why}")))
}
