//! Checks the address of a connecting peer or metrics client against the SANs in its certificate,
//! if it has any, as etcd does.

use std::net::IpAddr;

use crypto::x509::AltNames;
use futures::channel::oneshot;
use runtime::background::start;

use crate::resolver::Resolver;

const HOSTS: &str = "/etc/hosts";

/// # Errors
/// `from` matches none of the certificate's IP or DNS SANs.
pub async fn check(names: &AltNames, from: IpAddr) -> Result<(), String> {
    // A dual-stack listener reports IPv4 peers as IPv4-mapped IPv6 addresses.
    let from = from.to_canonical();
    let AltNames { dns, addresses, .. } = names;
    if addresses.is_empty() && dns.is_empty() || names.cover(&from.to_string()) {
        return Ok(());
    }
    if !dns.is_empty() {
        let hosts = dns.clone();
        let (sender, receiver) = oneshot::channel();
        // The system resolver blocks, so run it on a separate thread.
        let started = start(move || {
            let _ = sender.send(belongs_to(from, &hosts));
        });
        started.map_err(|error| format!("cannot look up the names of {from}: {error}"))?;
        if receiver.await == Ok(true) {
            return Ok(());
        }
    }
    Err(format!(
        "the certificate is for {dns:?} and {addresses:?}, but the connection comes from {from}; \
         add that address to it, or give --peer-skip-client-san-verification (for metrics, \
         --client-skip-client-san-verification)"
    ))
}

/// Whether `address` belongs to one of `hosts`, by reverse or forward lookup.
fn belongs_to(address: IpAddr, hosts: &[String]) -> bool {
    let is_ours = |found: &str| hosts.iter().any(|name| matches_name(found, name));
    let listed = std::fs::read_to_string(HOSTS).unwrap_or_default();
    let first = || dns_lookup::lookup_addr(&address).ok();
    // The system resolver returns only the first PTR record.
    let all = || Resolver::from_resolv_conf().names_of(address);
    listed_names(&listed, address).any(is_ours)
        || first().is_some_and(|found| is_ours(found.trim_end_matches('.')))
        || hosts.iter().any(|host| has_address(host, address))
        || all().iter().any(|found| is_ours(found))
}

/// All names of `address` in a hosts file. The system resolver returns only the first.
fn listed_names(listed: &str, address: IpAddr) -> impl Iterator<Item = &str> {
    let lines = listed
        .lines()
        .map(|line| line.split('#').next().unwrap_or_default());
    let names = lines.filter_map(move |line| {
        let mut words = line.split_whitespace();
        let is_match = words.next()?.parse() == Ok(address);
        is_match.then_some(words)
    });
    names.flatten()
}

fn has_address(host: &str, address: IpAddr) -> bool {
    let is_pattern = host.starts_with('*');
    let found = (!is_pattern).then(|| dns_lookup::lookup_host(host).ok());
    let found = found.flatten().into_iter().flatten();
    found
        .map(|one| one.to_canonical())
        .any(|one| one == address)
}

/// As in etcd, `*.` matches any number of labels.
fn matches_name(host: &str, name: &str) -> bool {
    match name.strip_prefix('*') {
        Some(end) if end.starts_with('.') => host.ends_with(end),
        _ => host == name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_name_matches_its_addresses() {
        let hosts = |names: &[&str]| -> Vec<String> {
            names.iter().map(|name| (*name).to_owned()).collect()
        };
        let own: IpAddr = [127, 0, 0, 1].into();
        // A documentation address (RFC 5737), which has no name.
        let unnamed: IpAddr = [192, 0, 2, 1].into();
        assert!(belongs_to(own, &hosts(&["other.invalid", "localhost"])));
        assert!(!belongs_to(unnamed, &hosts(&["localhost", "*.invalid"])));
    }

    #[test]
    fn hosts_file_yields_all_names_of_address() {
        let listed =
            "127.0.0.1 localhost\n10.9.0.11\tnode1 node1.example.com # one\n#10.9.0.11 x\n";
        let names: Vec<&str> = listed_names(listed, [10, 9, 0, 11].into()).collect();
        assert_eq!(names, ["node1", "node1.example.com"]);
    }
}
