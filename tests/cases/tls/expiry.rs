//! Certificate expiry, and the advance warnings that operators get.

use std::time::Instant;

use rcgen::DnType;
use testkit::client::run;
use testkit::limit::WAIT_TIMEOUT;
use testkit::page::page;
use testkit::target::Kind;
use tests::authority::{TestCa, TlsServer};
use time::{Duration, OffsetDateTime};

use super::{etcdctl, gets, put};

#[test]
#[ignore = "tests/run compat"]
fn expiring_certificates_appear_in_metrics_and_log() {
    let etcdctl = etcdctl();
    let authority = TestCa::new();
    let now = OffsetDateTime::now_utc();
    let make = |name, serial, hosts, hours| {
        authority.make_as(name, serial, hosts, |params| {
            params.not_after = now + Duration::hours(hours);
        });
    };
    make("server", 1, &["127.0.0.1"], 24 * 3 + 12);
    make("ann", 2, &[], 24 * 5 + 12);
    let flags = "--cert-file DIR/server.pem --key-file DIR/server.key --trusted-ca-file DIR/ca.pem";
    let server = TlsServer::start(&Kind::Stoa(1), &authority, flags);
    run(put(&server));
    assert!(gets(&etcdctl, &server, &authority, Some("ann")));
    let file = |name: &str| format!("file=\"{}\"", authority.file(name).display());
    let (own, ca) = (file("server.pem"), file("ca.pem"));
    let begun = Instant::now();
    loop {
        let (_, text) = page(server.target.addr(), "/metrics").unwrap();
        let left = |label: &str| {
            let line = format!("stoa_certificate_days_left{{{label}}} ");
            let found = text.lines().find_map(|one| one.strip_prefix(&line));
            found.map(|days| days.parse::<i64>().unwrap())
        };
        let log = server.target.process().log_text();
        let warned = |name: &str| {
            let mut lines = log.lines().filter(|line| line.contains("expires soon"));
            lines.any(|line| line.contains(name))
        };
        let is_told = left(&own) == Some(3)
            && left(&ca).is_some_and(|days| days > 1000)
            && left("shown_by=\"clients\"") == Some(5)
            && warned("server.pem")
            && warned("\"ann\"");
        if is_told {
            // Metrics must not expose user names.
            assert!(!text.contains("\"ann\"") && !warned("ca.pem"), "{text}");
            return;
        }
        assert!(begun.elapsed() < WAIT_TIMEOUT, "{text}\n{log}");
    }
}

/// An expired CA validates nothing that it signed.
#[test]
#[ignore = "tests/run compat"]
fn expired_ca_is_rejected() {
    let etcdctl = etcdctl();
    let authority = TestCa::new();
    authority.make("server", 1, &["127.0.0.1"]);
    authority.make("client", 2, &[]);
    let over = TestCa::new_as(|params| {
        params.distinguished_name.push(DnType::CommonName, "former");
        params.not_after = OffsetDateTime::now_utc() - Duration::hours(1);
    });
    over.make("client", 2, &[]);
    for end in ["pem", "key"] {
        let former = authority.file(&format!("former.{end}"));
        std::fs::copy(over.file(&format!("client.{end}")), former).unwrap();
    }
    let both = [&authority, &over].into_iter();
    let both = both.map(|one| std::fs::read_to_string(one.file("ca.pem")).unwrap());
    std::fs::write(authority.file("both.pem"), both.collect::<String>()).unwrap();
    let own = "--cert-file DIR/server.pem --key-file DIR/server.key";
    let flags = format!("{own} --trusted-ca-file DIR/both.pem");
    for kind in [Kind::Etcd, Kind::Stoa(1)] {
        let server = TlsServer::start(&kind, &authority, &flags);
        run(put(&server));
        let lets_in = |name| gets(&etcdctl, &server, &authority, Some(name));
        assert!(lets_in("client"), "{kind:?}");
        assert!(!lets_in("former"), "{kind:?}");
    }
}
