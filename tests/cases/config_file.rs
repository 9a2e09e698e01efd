//! Gives the same configuration files to etcd and Stoa, and compares whether each starts, under
//! which name, in which directory, and whom it lets in.
#![allow(clippy::unwrap_used)]

mod files;

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use testkit::client::{Client, pb, run};
use testkit::limit::WAIT_TIMEOUT;
use testkit::process::{Process, READY, free_port};
use testkit::target::{Kind, Target, disk_dir};
use testkit::{node, peer};
use tests::authority::TestCa;
use tests::tls_client;

use files::Case;

const REFUSED: &str = "refused";

/// Settings that every file needs. The last two are Stoa's own and make it start quickly.
const COMMON: &str = "\
listen-client-urls: http://$PLAIN,https://$CLIENT
advertise-client-urls: http://$PLAIN
listen-peer-urls: https://$PEER
initial-advertise-peer-urls: https://$PEER
heartbeat-interval: 20
cores: 1
tuning-profile: virtio";

/// `s` serves, and `ann` and `ben` call. Only `ann` has the host name `ann.test`, and `crl.der`
/// revokes `ben`.
fn authority() -> TestCa {
    let authority = TestCa::new();
    authority.make("s", 1, &["127.0.0.1"]);
    authority.make("ann", 2, &["127.0.0.1", "ann.test"]);
    authority.make("ben", 3, &["127.0.0.1"]);
    authority.revoke(&[3]);
    authority
}

/// Runs `program` on the file. Returns `NAME DIRECTORY CLIENTS PEERS` or [`REFUSED`], and the log.
fn outcome(program: &Path, case: &Case, authority: &TestCa) -> (String, String) {
    let home = tempfile::tempdir_in(disk_dir()).unwrap();
    let home = home.path();
    for file in ["ca.pem", "s.pem", "s.key", "crl.der"] {
        std::fs::copy(authority.file(file), home.join(file)).unwrap();
    }
    let [plain, client, peer] =
        [(); 3].map(|()| SocketAddr::from((Ipv4Addr::LOCALHOST, free_port().unwrap())));
    let text = (case.text)
        .replace("$OPEN", "$CLIENTS\n$PEERS\n$COMMON")
        .replace("$CLIENTS", "client-transport-security: {$PAIR}")
        .replace("$PEERS", "peer-transport-security: {$PAIR}")
        .replace("$PAIR", "cert-file: s.pem, key-file: s.key")
        .replace("$COMMON", COMMON)
        .replace("$PLAIN", &plain.to_string())
        .replace("$CLIENT", &client.to_string())
        .replace("$PEER", &peer.to_string());
    std::fs::write(home.join("etcd.yml"), (case.save)(&text)).unwrap();
    let mut command = Command::new(program);
    command.arg("--config-file=etcd.yml").current_dir(home);
    let mut process = Process::spawn(&mut command, &home.join("log")).unwrap();
    if let Err(error) = process.wait_for_line(READY, 0, WAIT_TIMEOUT) {
        assert!(process.try_wait().unwrap().is_some(), "{error}");
        let log = process.log_text();
        return match log.contains("in use") {
            true => outcome(program, case, authority),
            false => (REFUSED.to_owned(), log),
        };
    }
    let [clients, peers] = [client, peer].map(|address| admitted(authority, address));
    let found = format!("{} {} {clients} {peers}", name(plain), directory(home));
    (found, process.log_text())
}

fn name(address: SocketAddr) -> String {
    run(async {
        let client = Client::connect(address).await.unwrap();
        let request = pb::MemberListRequest::default();
        let listed = client.unary("/etcdserverpb.Cluster/MemberList", &request);
        let listed: pb::MemberListResponse = listed.await.unwrap();
        listed.members[0].name.clone()
    })
}

/// The data directory, with Stoa's default suffix replaced by etcd's.
fn directory(home: &Path) -> String {
    let mut entries = std::fs::read_dir(home).unwrap().map(Result::unwrap);
    let found = entries.find(|entry| entry.path().is_dir()).unwrap();
    found
        .file_name()
        .to_str()
        .unwrap()
        .replace(".stoa", ".etcd")
}

/// Who gets an answer: `all`, even without a certificate, or `none`, or the certificates' names.
fn admitted(authority: &TestCa, address: SocketAddr) -> String {
    let gets_in = |name: Option<&str>| {
        let config = Arc::new(tls_client::config(authority, name));
        let tls = rustls::ClientConnection::new(config, address.ip().into()).unwrap();
        let tcp = TcpStream::connect(address).unwrap();
        tcp.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        let mut stream = rustls::StreamOwned::new(tls, tcp);
        let mut status = [0; 12];
        let asked = stream.write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n");
        asked.and_then(|()| stream.read_exact(&mut status)).is_ok() && status.ends_with(b"200")
    };
    let names = ["ann", "ben"].into_iter().filter(|it| gets_in(Some(it)));
    match names.collect::<Vec<_>>() {
        _ if gets_in(None) => "all".to_owned(),
        names if names.is_empty() => "none".to_owned(),
        names => names.join("+"),
    }
}

fn compare(cases: &[Case]) {
    let etcd = peer::reference("etcd").path;
    let (stoa, authority) = (node::stoa().unwrap(), authority());
    let mut wrong = Vec::new();
    for case in cases {
        for (program, expected) in [(&stoa, case.stoa), (&etcd, case.etcd)] {
            let (found, log) = outcome(program, case, &authority);
            if found != expected {
                let last = log.lines().last().unwrap_or_default();
                let file = case.text;
                wrong.push(format!(
                    "{program:?}: {found}, not {expected}\n{file}\n{last}"
                ));
            }
        }
    }
    let count = wrong.len();
    assert!(wrong.is_empty(), "{count} differ:\n{}", wrong.join("\n\n"));
}

#[test]
#[ignore = "tests/run compat"]
fn security_settings_match_etcd() {
    compare(files::PROTECTED);
}

#[test]
#[ignore = "tests/run compat"]
fn encodings_and_yaml_variants_match_etcd() {
    compare(files::SAVED);
}

#[test]
#[ignore = "tests/run compat"]
fn a_file_that_etcd_cannot_read_is_refused() {
    compare(files::BROKEN);
}

/// The first reason to differ from etcd, which ignores such a setting and stays open.
#[test]
#[ignore = "tests/run compat"]
fn misplaced_security_setting_fails_startup() {
    compare(files::MISPLACED);
}

/// The second reason: a value with one possible meaning is taken, whatever its YAML type, and so is
/// the name of any flag.
#[test]
#[ignore = "tests/run compat"]
fn unambiguous_settings_are_accepted_unlike_in_etcd() {
    compare(files::LENIENT);
}

#[test]
#[ignore = "tests/run system"]
fn tuning_profile_is_read_as_windows_saves_it() {
    let mut target = Target::prepare(Kind::StoaByDefault, &[]).unwrap();
    let file = target.home().join("own.toml");
    let text = include_str!("../testkit/spread.toml").replace('\n', "\r\n");
    let text = [0xfeff].into_iter().chain(text.encode_utf16());
    std::fs::write(&file, Vec::from_iter(text.flat_map(u16::to_le_bytes))).unwrap();
    target.set_extra(&["--tuning-profile", file.to_str().unwrap()]);
    target.restart().unwrap();
    assert!(
        target
            .process()
            .log_text()
            .contains(r#""profile":"spread""#)
    );
}
