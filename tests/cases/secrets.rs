//! Pages and logs show no secret, log files are private, and auto TLS switches no check off.
#![allow(clippy::unwrap_used)]

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use testkit::page::page;
use testkit::target::{Kind, Target};
use tests::authority::{TestCa, TlsServer};

const SECRET: &str = "0123";
const BAD_CONFIG: i32 = 10;

#[test]
#[ignore = "tests/run system"]
fn pages_and_the_log_show_no_secret() {
    let flags = "--discovery-password s3cret -discovery-user=ann:s3cret \
                 --initial-cluster-token=s3cret --discovery-proxy ann:s3cret@proxy.test \
                 --distributed-tracing-address=http://ann:s3cret@tracer.test:1";
    let target = Target::start(Kind::Stoa(1), &Vec::from_iter(flags.split(' '))).unwrap();
    for path in ["/debug/vars", "/metrics", "/stoa/"] {
        let (status, text) = page(target.addr(), path).unwrap();
        assert!(status == 200 && !text.contains("s3cret"), "{text}");
    }
    let log = target.process().log_text();
    assert!(
        log.contains("tracer.test") && !log.contains("s3cret"),
        "{log}"
    );
}

#[test]
#[ignore = "tests/run system"]
fn errors_about_settings_show_no_secret() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("stoa.yaml");
    fs::write(&file, format!("discovery-password: {SECRET}")).unwrap();
    let url = format!("http://ann:{SECRET}@127.0.0.1:1");
    for (arguments, urls) in [
        (vec![], &*url),
        (vec!["--discovery-password", "a", SECRET], ""),
        (vec!["--config-file", file.to_str().unwrap()], ""),
    ] {
        let mut stoa = Command::new(testkit::node::stoa().unwrap());
        stoa.current_dir(&dir).env("ETCD_LISTEN_PEER_URLS", urls);
        let output = stoa.args(arguments).output().unwrap();
        let text = String::from_utf8_lossy(&output.stderr).replace(file.to_str().unwrap(), "");
        assert_eq!(output.status.code(), Some(BAD_CONFIG), "{text}");
        assert!(!text.contains(SECRET), "{text}");
    }
}

#[test]
#[ignore = "tests/run system"]
fn log_files_are_private_unless_shared_with_a_group() {
    let mut target = Target::prepare(Kind::Stoa(1), &[]).unwrap();
    let [new, open, shared] = ["new", "open", "shared"].map(|it| target.home().join(it));
    for (path, mode) in [(&open, 0o644), (&shared, 0o640)] {
        fs::write(path, "").unwrap();
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }
    let files = [new, open, shared];
    let outputs = files.each_ref().map(|it| it.to_str().unwrap()).join(",");
    target.set_extra(&[&format!("--log-outputs=stderr,{outputs}")]);
    target.restart().unwrap();
    let modes = files.map(|it| fs::metadata(it).unwrap().permissions().mode() & 0o777);
    assert_eq!(modes, [0o600, 0o600, 0o640]);
}

#[test]
#[ignore = "tests/run system"]
fn auto_tls_still_requires_client_certificates() {
    let authority = TestCa::new();
    authority.make("client", 2, &[]);
    let flags = "--auto-tls --client-cert-auth --trusted-ca-file DIR/ca.pem";
    let server = TlsServer::start(&Kind::Stoa(1), &authority, flags);
    let is_let_in = |options: &[&str]| {
        let mut curl = Command::new("curl");
        curl.current_dir(authority.dir()).args(options);
        curl.args(["-sfk", "--noproxy", "*", &format!("{}/version", server.url)]);
        curl.output().expect("install curl").status.success()
    };
    assert!(is_let_in(&["--cert", "client.pem", "--key", "client.key"]));
    assert!(!is_let_in(&[]));
}
