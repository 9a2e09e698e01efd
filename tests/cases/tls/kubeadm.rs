//! Replaces a kubeadm-installed etcd with Stoa, using the commands and the manifest in
//! `docs/security.md`.

use std::path::Path;
use std::process::Command;

use testkit::client::run;
use testkit::process::free_port;
use testkit::target::{Kind, Target};
use tests::authority::TestCa;
use tests::snapshots::{said, text};

use super::etcdctl;

const DOC: &str = include_str!("../../../docs/security.md");

/// Maps the documented paths, addresses and ports to ones usable on this host.
struct Places(Vec<(&'static str, String)>);

impl Places {
    fn new(authority: &TestCa) -> Self {
        let port = || free_port().unwrap().to_string();
        Self(vec![
            (
                "/etc/kubernetes/pki/etcd",
                authority.dir().display().to_string(),
            ),
            // Another address of this host.
            ("10.0.0.1", "127.0.0.2".to_owned()),
            (":2379", format!(":{}", port())),
            (":2380", format!(":{}", port())),
            (":2381", format!(":{}", port())),
        ])
    }

    fn put_in(&self, text: &str) -> String {
        let text = text.to_owned();
        let places = self.0.iter();
        places.fold(text, |text, (documented, here)| {
            text.replace(documented, here)
        })
    }
}

/// The manifest's flags, except for the data directory.
fn flags(places: &Places, target: &Target) -> Vec<String> {
    let flags = DOC
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- --"));
    let flags = flags.filter(|flag| !flag.starts_with("data-dir"));
    let flags = flags.map(|flag| {
        // The test's client has no certificate.
        let more = match flag.split_once('=').unwrap() {
            ("listen-client-urls", urls) => {
                format!("listen-client-urls={},{urls}", target.endpoint())
            }
            _ => flag.to_owned(),
        };
        format!("--{}", places.put_in(&more))
    });
    flags.collect()
}

/// Builds the documented command that begins with `start`, looking up its executable in `programs`.
fn documented(places: &Places, start: &str, programs: &[(&str, &Path)]) -> Command {
    let text = DOC.replace("\\\n", " ");
    let line = text.lines().find(|line| line.trim().starts_with(start));
    let line = places.put_in(line.unwrap());
    let mut words = line.split_whitespace();
    let name = words.next().unwrap();
    let (_, program) = programs.iter().find(|(known, _)| *known == name).unwrap();
    let mut command = Command::new(program);
    command.args(words);
    command
}

#[test]
fn a_control_plane_of_kubeadm_goes_on_with_stoa() {
    let Some(etcdctl) = etcdctl() else { return };
    let stoa = testkit::node::stoa().unwrap();
    let programs = [("etcdctl", &*etcdctl), ("stoa", &*stoa)];
    let authority = TestCa::new();
    let copy = |from: &str, to: &str| std::fs::copy(authority.file(from), authority.file(to));
    copy("ca.pem", "ca.crt").unwrap();
    let here = ["localhost", "127.0.0.1", "127.0.0.2"];
    for (serial, name) in (1..).zip(["server", "peer", "healthcheck-client"]) {
        authority.make(name, serial, &here);
        copy(&format!("{name}.pem"), &format!("{name}.crt")).unwrap();
    }
    let mut places = Places::new(&authority);
    let Some(mut theirs) = Target::prepare(Kind::Etcd, &[]).unwrap() else {
        return;
    };
    let mut ours = Target::prepare(Kind::StoaByDefault, &[]).unwrap().unwrap();
    places.0.extend([
        ("/var/lib/stoa", ours.data_dir().display().to_string()),
        ("etcd.db", ours.home().join("etcd.db").display().to_string()),
    ]);
    for target in [&mut theirs, &mut ours] {
        let documented = flags(&places, target);
        target.set_extra(&documented.iter().map(String::as_str).collect::<Vec<_>>());
    }
    theirs.restart().unwrap();
    run(async {
        let client = testkit::client::Client::connect(theirs.addr()).await;
        client.unwrap().put_pair("k", "v").await.unwrap();
    });
    said(documented(
        &places,
        "etcdctl --endpoints https://127.0.0.1:2379",
        &programs,
    ))
    .unwrap();
    theirs.stop().unwrap();
    said(documented(&places, "stoa snapshot restore", &programs)).unwrap();
    ours.restart().unwrap();
    for probe in ["livez", "readyz"] {
        let url = places.put_in(&format!("http://127.0.0.1:2381/{probe}"));
        let probed = Command::new("curl").args(["-sSf", &url]).output().unwrap();
        assert!(probed.status.success(), "{}", text(&probed));
    }
    let mut get = Command::new(&etcdctl);
    let file = |name: &str| authority.file(name);
    get.arg("--endpoints")
        .arg(places.put_in("https://10.0.0.1:2379"));
    get.arg("--cacert").arg(file("ca.crt"));
    get.arg("--cert").arg(file("healthcheck-client.crt"));
    get.arg("--key").arg(file("healthcheck-client.key"));
    get.args(["get", "k"]);
    assert_eq!(said(get).unwrap(), "k\nv\n");
}
