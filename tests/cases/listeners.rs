//! Listener configurations on Stoa and etcd: gRPC and HTTP on shared or separate ports,
//! metrics-only ports and Unix sockets.
#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::process::Command;

use testkit::page::page;
use testkit::process::free_port;
use testkit::target::{Kind, Target};
use tests::authority::TestCa;
use tests::snapshots::{LEVEL, command, text, tools};

/// Whether `etcdctl` can put and get at this endpoint.
fn puts(etcdctl: &Path, endpoint: &str, more: &[&str]) -> bool {
    let common = ["--endpoints", endpoint, "--command-timeout", "2s"];
    let run = |words: &[&str]| {
        let mut asked = command(etcdctl, &common);
        asked.args(more).args(words).output().unwrap()
    };
    let put = run(&["put", "k", "v"]);
    put.status.success() && text(&run(&["get", "k"])).contains("k\nv")
}

#[test]
#[ignore = "tests/run compat"]
fn separate_http_and_grpc_listeners() {
    let [etcdctl, ..] = tools(LEVEL);
    for kind in [Kind::Etcd, Kind::Stoa(2)] {
        let [http, metrics] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port().unwrap()));
        let (http_url, metrics_url) = (format!("http://{http}"), format!("http://{metrics}"));
        let flags = [
            "--listen-client-http-urls",
            &http_url,
            "--listen-metrics-urls",
            &metrics_url,
        ];
        let target = Target::start(kind.clone(), &flags).unwrap();
        assert!(puts(&etcdctl, &target.endpoint(), &[]), "{kind:?}");
        assert!(!puts(&etcdctl, &http_url, &[]), "{kind:?}");
        assert!(!puts(&etcdctl, &metrics_url, &[]), "{kind:?}");
        assert!(page(target.addr(), "/version").is_err(), "{kind:?}");
        let [http, metrics] = [http, metrics].map(|addr| addr.parse().unwrap());
        assert_eq!(page(http, "/version").unwrap().0, 200, "{kind:?}");
        assert_eq!(page(metrics, "/metrics").unwrap().0, 200, "{kind:?}");
        for path in ["/version", "/debug/vars", "/v3/kv/range"] {
            assert_eq!(page(metrics, path).unwrap().0, 404, "{kind:?} {path}");
        }
        let mut put = Command::new("curl");
        put.args(["-sS", "-d", r#"{"key": "aw==", "value": "dg=="}"#]);
        let put = put.arg(format!("{http_url}/v3/kv/put")).output().unwrap();
        assert!(text(&put).contains("revision"), "{kind:?}");
    }
}

#[test]
#[ignore = "tests/run compat"]
fn clients_connect_over_unix_sockets() {
    let [etcdctl, ..] = tools(LEVEL);
    let authority = TestCa::new();
    // Clients use the last path component as the TLS server name.
    authority.make("server", 1, &["secured"]);
    for kind in [Kind::Etcd, Kind::Stoa(2)] {
        let mut target = Target::prepare(kind.clone(), &[]).unwrap();
        let [plain, secured] = ["plain", "secured"].map(|name| target.home().join(name));
        let urls = [
            target.endpoint(),
            format!("unix://{}", plain.display()),
            format!("unixs://{}", secured.display()),
        ];
        let [cert, key, ca] = ["server.pem", "server.key", "ca.pem"]
            .map(|file| authority.file(file).display().to_string());
        let all = urls.join(",");
        target.set_extra(&[
            "--listen-client-urls",
            &all,
            "--advertise-client-urls",
            &all,
            "--cert-file",
            &cert,
            "--key-file",
            &key,
        ]);
        target.restart().unwrap();
        assert!(puts(&etcdctl, &urls[1], &[]), "{kind:?}");
        let trusts = ["--cacert", &ca];
        assert!(puts(&etcdctl, &urls[2], &trusts), "{kind:?}");
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--unix-socket"]).arg(&plain);
        let version = curl.arg("http://localhost/version").output().unwrap();
        assert!(text(&version).contains("etcdcluster"), "{kind:?}");
        // Stale socket files from a killed server do not block a restart.
        target.kill();
        target.restart().unwrap();
        assert!(puts(&etcdctl, &urls[1], &[]), "{kind:?}");
    }
}

/// 0.0.0.0 binds all addresses, and one port accepts both TLS and plaintext if the flag lists both.
/// A default advertised URL then becomes the host's own address.
#[test]
#[ignore = "tests/run compat"]
fn wildcard_and_dual_scheme_listeners_match_etcd() {
    let [etcdctl, ..] = tools(LEVEL);
    let authority = TestCa::new();
    authority.make("server", 1, &["127.0.0.1", "::1"]);
    let [cert, key, ca] = ["server.pem", "server.key", "ca.pem"]
        .map(|file| authority.file(file).display().to_string());
    let served = |kind: Kind| {
        let mut target = Target::prepare(kind, &[]).unwrap();
        let port = free_port().unwrap();
        let urls = format!(
            "http://0.0.0.0:{port},https://0.0.0.0:{port},{}",
            target.endpoint()
        );
        target.set_extra(&[
            "--listen-client-urls",
            &urls,
            "--advertise-client-urls",
            "http://localhost:2379",
            "--cert-file",
            &cert,
            "--key-file",
            &key,
        ]);
        target.restart().unwrap();
        let trusts = ["--cacert", &ca];
        let puts = |url: String, more: &[&str]| puts(&etcdctl, &url, more);
        let found = [
            puts(format!("http://127.0.0.1:{port}"), &[]),
            puts(format!("http://[::1]:{port}"), &[]),
            puts(format!("https://127.0.0.1:{port}"), &trusts),
            puts(format!("https://[::1]:{port}"), &trusts),
        ];
        let listed = command(&etcdctl, &["--endpoints", &target.endpoint()])
            .args(["member", "list"])
            .output()
            .unwrap();
        let is_default = text(&listed).contains("http://localhost:2379");
        (found, is_default)
    };
    let etcd = served(Kind::Etcd);
    assert!(etcd.0[0] && etcd.0[2], "{etcd:?}");
    assert_eq!(served(Kind::Stoa(2)), etcd);
}
