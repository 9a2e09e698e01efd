//! Mutual TLS between members, as in etcd.
#![allow(clippy::unwrap_used)]

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use rcgen::{BasicConstraints, ExtendedKeyUsagePurpose, IsCa};
use testkit::client::run;
use testkit::target::{Kind, Launch, Target};
use tests::authority::TestCa;
use tests::clients::Clients;

use super::members::{add, finds_successors, relocate, start};
use super::{TIMEOUT, WRITERS, connect, put};

pub(super) fn secured() -> Launch {
    Launch {
        peers_secured: true,
        ..Launch::default()
    }
}

pub(super) fn flags(authority: &TestCa, name: &str, more: &str) -> Vec<String> {
    let dir = authority.dir().display();
    let flags = format!(
        "--peer-cert-file {dir}/{name}.pem --peer-key-file {dir}/{name}.key \
         --peer-trusted-ca-file {dir}/ca.pem --peer-client-cert-auth {more}"
    );
    flags.split_whitespace().map(str::to_owned).collect()
}

pub(super) fn words(flags: &[String]) -> Vec<&str> {
    flags.iter().map(String::as_str).collect()
}

/// Starts a cluster, kills its leader under load and checks that nothing is lost.
fn goes_on(kind: &Kind, flags: &[&str]) -> Vec<Target> {
    let mut targets = Target::cluster_as(kind, 3, flags, &secured()).unwrap();
    let clients = Clients::start(&targets, WRITERS, TIMEOUT);
    clients.more(50).unwrap();
    let leads = run(Target::leader(&targets));
    targets[leads].kill();
    clients.more(50).unwrap();
    targets[leads].restart().unwrap();
    let told = clients.end().unwrap();
    run(told.check(&targets)).unwrap();
    targets
}

#[test]
#[ignore = "tests/run release"]
fn peer_tls_rejects_untrusted_members() {
    let authority = TestCa::new();
    authority.make("member", 1, &["127.0.0.1"]);
    authority.make("other", 2, &["127.0.0.1"]);
    let named = flags(&authority, "member", "--peer-cert-allowed-cn member");
    for kind in Kind::Stoa(2).and_etcd() {
        let mut targets = goes_on(&kind, &words(&named));
        // A new member joins the same way.
        let mut newcomer = Target::newcomer(&targets[0]).unwrap();
        let existing = ["--initial-cluster-state", "existing"];
        let there: Vec<&str> = words(&named).into_iter().chain(existing).collect();
        newcomer.set_extra(&there);
        targets.push(newcomer);
        run(async { add(&connect(&targets[0]).await, &targets[3], false).await }).unwrap();
        start(&mut targets, 3);
        run(async { put(&connect(&targets[3]).await, "k", "v").await });
        // A member whose certificate has the wrong name or no trusted CA cannot reach a quorum.
        if kind == Kind::Etcd {
            continue;
        }
        for wrong in [
            flags(&authority, "other", ""),
            vec!["--peer-auto-tls".to_owned()],
        ] {
            let leads = run(Target::leader(&targets));
            let away = (leads + 1) % 3;
            targets[away].stop().unwrap();
            targets[away].set_extra(&words(&wrong));
            let mut command = targets[away].command();
            let mut process = command.stderr(Stdio::piped()).spawn().unwrap();
            let log = BufReader::new(process.stderr.take().unwrap());
            let mut lines = log.lines().map(Result::unwrap);
            assert!(lines.any(|line| line.contains("no connection to a member")));
            assert!(lines.any(|line| line.contains("waiting for a quorum")));
            process.kill().unwrap();
            process.wait().unwrap();
            targets[away].set_extra(&words(&named));
            targets[away].restart().unwrap();
        }
    }
}

#[test]
#[ignore = "tests/run compat"]
fn peer_auto_tls_forms_cluster() {
    for kind in Kind::Stoa(1).and_etcd() {
        goes_on(&kind, &["--peer-auto-tls"]);
    }
}

#[test]
#[ignore = "tests/run release"]
fn offline_member_finds_replaced_peers_over_tls() {
    let authority = TestCa::new();
    authority.make("member", 1, &["127.0.0.1"]);
    finds_successors(&words(&flags(&authority, "member", "")), &secured());
}

/// Every member needs its certificate before its own listener switches to TLS.
#[test]
#[ignore = "tests/run release"]
fn rolling_switch_to_peer_tls() {
    let authority = TestCa::new();
    authority.make("member", 1, &["127.0.0.1"]);
    let flags = flags(&authority, "member", "");
    for kind in Kind::Stoa(1).and_etcd() {
        let mut targets = Target::cluster(&kind, 3, &words(&flags)).unwrap();
        let clients = Clients::start(&targets, WRITERS, TIMEOUT);
        for at in 0..3 {
            clients.more(20).unwrap();
            relocate(&mut targets, at, Target::secure_peers);
        }
        clients.more(20).unwrap();
        let told = clients.end().unwrap();
        run(told.check(&targets)).unwrap();
    }
}

/// Separate server and client certificates, both marked as CAs, as short openssl recipes produce
/// them.
#[test]
#[ignore = "tests/run compat"]
fn separate_peer_client_certificate() {
    let authority = TestCa::new();
    for (serial, name, usage) in [
        (1, "server", ExtendedKeyUsagePurpose::ServerAuth),
        (2, "client", ExtendedKeyUsagePurpose::ClientAuth),
    ] {
        authority.make_as(name, serial, &["127.0.0.1"], |params| {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.extended_key_usages = vec![usage];
        });
    }
    let dir = authority.dir().display();
    let client =
        format!("--peer-client-cert-file {dir}/client.pem --peer-client-key-file {dir}/client.key");
    let flags = flags(&authority, "server", &client);
    for kind in Kind::Stoa(1).and_etcd() {
        let targets = Target::cluster_as(&kind, 3, &words(&flags), &secured()).unwrap();
        run(async { put(&connect(&targets[2]).await, "k", "v").await });
    }
}
