//! Replaces a kubeadm-installed etcd with Stoa, using the commands and the manifest patch in
//! `docs/operate/kubernetes.md`.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use testkit::client::run;
use testkit::process::free_port;
use testkit::target::{Kind, Target};
use tests::authority::TestCa;
use tests::snapshots::{said, text};

use super::etcdctl;

const DOC: &str = include_str!("../../../docs/operate/kubernetes.md");

/// Tells `kubeadm join` where to reach a member.
const ANNOTATION: &str = "kubeadm.kubernetes.io/etcd.advertise-client-urls";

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

/// What kubeadm writes for the node `cp1`, without the probes, resources and security context.
fn kubeadm_manifest() -> Value {
    let pki = "/etc/kubernetes/pki/etcd";
    let command = format!(
        "etcd --name=cp1 --data-dir=/var/lib/etcd --feature-gates=InitialCorruptCheck=true \
         --snapshot-count=10000 --watch-progress-notify-interval=5s \
         --listen-client-urls=https://127.0.0.1:2379,https://10.0.0.1:2379 \
         --advertise-client-urls=https://10.0.0.1:2379 --listen-metrics-urls=http://127.0.0.1:2381 \
         --listen-peer-urls=https://10.0.0.1:2380 --initial-cluster=cp1=https://10.0.0.1:2380 \
         --initial-advertise-peer-urls=https://10.0.0.1:2380 --client-cert-auth=true \
         --cert-file={pki}/server.crt --key-file={pki}/server.key --trusted-ca-file={pki}/ca.crt \
         --peer-cert-file={pki}/peer.crt --peer-key-file={pki}/peer.key \
         --peer-trusted-ca-file={pki}/ca.crt --peer-client-cert-auth=true"
    );
    json!({
        "metadata": {
            "annotations": {ANNOTATION: "https://10.0.0.1:2379"},
            "labels": {"component": "etcd", "tier": "control-plane"},
        },
        "spec": {
            "containers": [{
                "image": "registry.k8s.io/etcd",
                "command": command.split(' ').collect::<Vec<_>>(),
                "volumeMounts": [
                    {"name": "etcd-data", "mountPath": "/var/lib/etcd"},
                    {"name": "etcd-certs", "mountPath": pki},
                ],
            }],
            "volumes": [
                {"name": "etcd-data", "hostPath": {"path": "/var/lib/etcd"}},
                {"name": "etcd-certs", "hostPath": {"path": pki}},
            ],
        },
    })
}

/// Applies the documented JSON patch.
fn patched(mut manifest: Value) -> Value {
    let (_, patch) = DOC.split_once("```json").expect("a patch for the manifest");
    let patch: Vec<Value> = serde_json::from_str(patch.split("```").next().unwrap()).unwrap();
    for step in patch {
        let (path, value) = (step["path"].as_str().unwrap(), step["value"].clone());
        match (step["op"].as_str().unwrap(), path.strip_suffix("/-")) {
            ("replace", None) => *manifest.pointer_mut(path).unwrap() = value,
            ("add", Some(list)) => {
                let list = manifest.pointer_mut(list).unwrap();
                list.as_array_mut().unwrap().push(value);
            }
            _ => panic!("unexpected step {step}"),
        }
    }
    manifest
}

/// The manifest's flags, except for the data directory.
fn flags(manifest: &Value, places: &Places, target: &Target) -> Vec<String> {
    let command = manifest["spec"]["containers"][0]["command"].as_array();
    let flags = command.unwrap()[1..].iter().map(|it| it.as_str().unwrap());
    let flags = flags.filter(|flag| !flag.starts_with("--data-dir"));
    let flags = flags.map(|flag| match flag.split_once('=').unwrap() {
        // The test's client has no certificate.
        (name @ "--listen-client-urls", urls) => {
            format!("{name}={},{}", target.endpoint(), places.put_in(urls))
        }
        _ => places.put_in(flag),
    });
    flags.collect()
}

#[test]
#[ignore = "tests/run compat"]
fn kubeadm_patch_mounts_stoa_and_keeps_metadata() {
    let (before, after) = (kubeadm_manifest(), patched(kubeadm_manifest()));
    assert_eq!(after["metadata"], before["metadata"]);
    let container = &after["spec"]["containers"][0];
    let program = &container["command"][0];
    assert!(program.as_str().unwrap().ends_with("/stoa"));
    let find = |list: &Value, field: &str, value: &Value| {
        let mut list = list.as_array().unwrap().iter();
        list.find(|it| it[field] == *value).unwrap().clone()
    };
    let mount = find(&container["volumeMounts"], "mountPath", program);
    let volume = find(&after["spec"]["volumes"], "name", &mount["name"]);
    assert_eq!(volume["hostPath"]["path"], *program);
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
#[ignore = "tests/run compat"]
fn kubeadm_control_plane_migrates_to_stoa() {
    let etcdctl = etcdctl();
    let programs = [("etcdctl", &*etcdctl)];
    let authority = TestCa::new();
    let copy = |from: &str, to: &str| std::fs::copy(authority.file(from), authority.file(to));
    copy("ca.pem", "ca.crt").unwrap();
    let here = ["localhost", "127.0.0.1", "127.0.0.2"];
    for (serial, name) in (1..).zip(["server", "peer", "healthcheck-client"]) {
        authority.make(name, serial, &here);
        copy(&format!("{name}.pem"), &format!("{name}.crt")).unwrap();
    }
    let mut places = Places::new(&authority);
    let mut server = Target::prepare(Kind::Etcd, &[]).unwrap();
    let backup = server.home().join("etcd.db");
    places.0.push(("etcd.db", backup.display().to_string()));
    let start = |server: &mut Target, manifest: &Value| {
        let flags = flags(manifest, &places, server);
        server.set_extra(&flags.iter().map(String::as_str).collect::<Vec<_>>());
        server.restart().unwrap();
    };
    start(&mut server, &kubeadm_manifest());
    run(async {
        let client = testkit::client::Client::connect(server.addr()).await;
        client.unwrap().put_pair("k", "v").await.unwrap();
    });
    said(documented(
        &places,
        "etcdctl --endpoints https://127.0.0.1:2379",
        &programs,
    ))
    .unwrap();
    server.stop().unwrap();
    server.become_kind(Kind::StoaByDefault).unwrap();
    let manifest = patched(kubeadm_manifest());
    start(&mut server, &manifest);
    for probe in ["livez", "readyz"] {
        let url = places.put_in(&format!("http://127.0.0.1:2381/{probe}"));
        let probed = Command::new("curl").args(["-sSf", &url]).output().unwrap();
        assert!(probed.status.success(), "{}", text(&probed));
    }
    let mut get = Command::new(&etcdctl);
    let file = |name: &str| authority.file(name);
    let annotated = manifest["metadata"]["annotations"][ANNOTATION].as_str();
    get.arg("--endpoints")
        .arg(places.put_in(annotated.unwrap()));
    get.arg("--cacert").arg(file("ca.crt"));
    get.arg("--cert").arg(file("healthcheck-client.crt"));
    get.arg("--key").arg(file("healthcheck-client.key"));
    get.args(["get", "k"]);
    assert_eq!(said(get).unwrap(), "k\nv\n");
}
