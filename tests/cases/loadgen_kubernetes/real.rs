//! Compares the requests of the played apiserver with those of the real one.

use std::process::Command;

use testkit::limit::WAIT_TIMEOUT;
use testkit::process::{Process, free_port};
use testkit::target::{Kind, Target};

use super::recorder::{self, Requests};
use super::{Run, SMALL, expect, play, wait_until};

pub const APISERVER: &str = r#"openssl genrsa -out key; echo admin,admin,1,system:masters > tokens
    exec "$APISERVER" --etcd-servers $ETCD --etcd-compaction-interval 5s --cert-dir . \
    --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --secure-port $PORT \
    --endpoint-reconciler-type none --token-auth-file tokens --service-account-issuer test \
    --service-account-key-file key --service-account-signing-key-file key"#;
const CONTROLLERS: &str = r#"url=https://127.0.0.1:$PORT
    until curl -fks --noproxy '*' --oauth2-bearer admin $url/readyz; do sleep 0.2; done
    printf '%s\n' 'clusters: [{name: a, cluster: {insecure-skip-tls-verify: true}}]' \
        'users: [{name: a, user: {token: admin}}]' 'current-context: a' \
        'contexts: [{name: a, context: {cluster: a, user: a}}]' > config
    exec "$BIN/kube-controller-manager" --kubeconfig config --secure-port 0 --leader-elect=false \
    --master $url --controllers deployment,replicaset,endpointslice,serviceaccount"#;

pub const PEERS: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/../peer");

/// The requests of the kube-apiserver in the `folder` of peers, under conda-forge's controllers.
fn real(runtime: &tokio::runtime::Runtime, folder: &str) -> Requests {
    let bin = format!("{PEERS}/kubernetes/bin");
    assert!(
        std::fs::exists(&bin).unwrap(),
        "tests/peer/fetch kubernetes"
    );
    let program = format!("{PEERS}/{folder}/kube-apiserver");
    assert!(
        std::fs::exists(&program).unwrap(),
        "tests/peer/build kubernetes"
    );
    let target = Target::start(Kind::Stoa(4), &[]).unwrap();
    let (endpoint, requests) = recorder::start(runtime, target.addr());
    let port = free_port().unwrap().to_string();
    let start = |script, log| {
        let mut bash = Command::new("bash");
        bash.args(["-c", script]).current_dir(target.home());
        bash.envs([
            ("BIN", &bin),
            ("APISERVER", &program),
            ("ETCD", &endpoint),
            ("PORT", &port),
        ]);
        Process::spawn(&mut bash, &target.home().join(log)).unwrap()
    };
    let mut apiserver = start(APISERVER, "apiserver.log");
    let _controllers = start(CONTROLLERS, "controllers.log");
    let mut user = start(include_str!("deploy.sh"), "user.log");
    let status = user.wait_exit(WAIT_TIMEOUT).unwrap();
    assert!(status.success(), "{}", user.log_text());
    let now = || requests.lock().unwrap().clone();
    let has_compacted = || now().shapes.contains_key("Compact revision:");
    wait_until(&mut apiserver, has_compacted);
    let refused = play(&target, "--wipe").end();
    expect(&refused, serde_json::json!({"exit": 1}), "did not write");
    now()
}

#[test]
#[ignore = "tests/run compat"]
fn played_requests_match_those_of_kube_apiserver() {
    assert_play_matches("1.34", "kubernetes/bin");
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn played_requests_match_those_of_kube_apiserver_1_38() {
    assert_play_matches("1.38", "kubernetes-1.38");
}

fn assert_play_matches(release: &str, folder: &str) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut real = real(&runtime, folder);
    // The model has no events that repeat, and no leases by which the apiservers find each other.
    real.shapes
        .retain(|of, _| !of.contains("lease:}}],failure") && of != "LeaseGrant TTL:15");
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let (endpoint, requests) = recorder::start(&runtime, target.addr());
    let flags = "--duration 3s --apiservers 1 --restart-apiserver-every 0s --keep-keys";
    // The real one has plain pods, and ends before its first periodic list.
    let model = format!("--kubernetes-version {release} --pod-bytes 2500 --list-every 0s");
    Run::start(&endpoint, &format!("{SMALL} {flags} {model}")).end();
    let mut played = requests.lock().unwrap().clone();
    // The fill and the guard are no part of the load.
    let own = ["Txn success", "keys_only", "Revoke", "MemberList"];
    played.shapes.retain(|of, _| match of {
        _ if of.contains("count_only") => of.contains("/,range_end"),
        // The final check lists in pages, also for a release that streams.
        _ if of.starts_with("Range ") && of.ends_with("limit:10000") => release == "1.34",
        _ if of.contains("TTL") => of.ends_with("3660"),
        _ => !own.iter().any(|own| of.contains(own)),
    });
    let differs = |shape: &&String| {
        // The number of watches is fixed. That of other requests depends on the load.
        let weight = usize::from(shape.contains("create_request"));
        let count = |of: &Requests| of.shapes.get(*shape).map(|count| count * weight);
        count(&played) != count(&real)
    };
    let odd = [&real, &played].map(|of| Vec::from_iter(of.shapes.keys().filter(differs)));
    assert!(odd.concat().is_empty(), "real, played: {odd:#?}");
    for name in "leases/kube-node pods events endpointslices replicasets deployments".split(' ') {
        let [real, played] = [&real, &played].map(|of| {
            let prefix = format!("/registry/{name}").into_bytes();
            let sizes = of.sizes.iter().filter(|(key, _)| key.starts_with(&prefix));
            sizes.clone().map(|(_, size)| size).sum::<usize>() / sizes.count()
        });
        assert!(real.abs_diff(played) < real / 10, "{name}: {real}");
    }
}
