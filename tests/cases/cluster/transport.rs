//! Members connect wherever etcd's do: through proxies, over Unix sockets and on slow links.

mod one_way;
mod versions;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use testkit::client::{pair, pb, put_op, range_op, run, txn};
use testkit::limit::{Deadline, WAIT_TIMEOUT};
use testkit::page::samples;
use testkit::process::{Process, free_port};
use testkit::proxy::Proxy;
use testkit::target::{Kind, Launch, Target};
use tests::authority::TestCa;

use super::members::admit;
use super::secured::{flags, secured, words};
use super::unstarted::{assert_has, write};
use super::{connect, put};

const NGINX: &str = "/usr/sbin/nginx";
const STREAM_MODULE: &str = "/usr/lib/nginx/modules/ngx_stream_module.so";

const EXISTING: &str = "--initial-cluster-state=existing";

/// Three stopped members, after `change` has given each its advertised URL.
fn prepare(flags: &[&str], launch: &Launch, change: impl FnMut(&mut Target)) -> Vec<Target> {
    let mut targets = Target::prepare_cluster_as(&Kind::Stoa(3), 3, flags, launch).unwrap();
    targets.iter_mut().for_each(change);
    let members: Vec<String> = targets.iter().map(Target::named_url).collect();
    targets.iter_mut().for_each(|it| it.set_members(&members));
    targets
}

/// Starts a relay to the peer port of `target`, and has `target` advertise it.
fn relay_before(target: &mut Target) -> Proxy {
    let relay = Proxy::start(target.peer_addr(), Duration::ZERO).unwrap();
    target.advertise(format!("http://{}", relay.addr()));
    relay
}

/// Three running members, each behind a relay. The last relay is passed to `change` first.
fn relayed(
    flags: &[&str],
    change: impl FnOnce(&Proxy, &mut [Target]),
) -> (Vec<Target>, Vec<Proxy>) {
    let mut relays = Vec::new();
    let mut targets = prepare(flags, &Launch::default(), |it| {
        relays.push(relay_before(it))
    });
    change(&relays[2], &mut targets);
    Target::restart_all(&mut targets).unwrap();
    (targets, relays)
}

/// The cluster forms, takes writes through every member, and outlives its leader.
fn works(targets: &mut [Target]) {
    Target::restart_all(targets).unwrap();
    for target in &*targets {
        // More than nginx takes as the body of a request.
        run(async { put(&connect(target).await, "k", vec![b'v'; 1200 << 10]).await });
    }
    let leads = run(Target::leader(targets));
    targets[leads].kill();
    write(&targets[(leads + 1) % 3], "later");
    targets[leads].restart().unwrap();
    assert_has(&targets[leads], "later");
}

/// Runs nginx in `dir` with `block` as its configuration.
fn nginx(dir: &Path, block: &str) -> Process {
    let is_installed = Path::new(NGINX).exists() && Path::new(STREAM_MODULE).exists();
    assert!(is_installed, "install nginx-light and libnginx-mod-stream");
    let whole = format!(
        "load_module {STREAM_MODULE}; daemon off; master_process off; pid nginx.pid; \
         error_log stderr; events {{}} {block}"
    );
    std::fs::write(dir.join("nginx.conf"), whole).unwrap();
    let mut command = Command::new(NGINX);
    command.arg("-p").arg(dir).args(["-c", "nginx.conf"]);
    Process::spawn(&mut command, &dir.join("nginx.log")).unwrap()
}

#[test]
#[ignore = "tests/run compat"]
fn peers_connect_through_nginx_proxy_pass() {
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let mut servers = temporary.map(|it| format!("{it}_temp_path {it};")).concat();
    let mut hide = |target: &mut Target| {
        let (port, to) = (free_port().unwrap(), target.peer_addr());
        target.advertise(format!("http://127.0.0.1:{port}"));
        servers += &format!(
            "server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass http://{to}; }} }}"
        );
    };
    let mut targets = prepare(&[], &Launch::default(), &mut hide);
    let mut newcomer = Target::newcomer(&targets[0]).unwrap();
    hide(&mut newcomer);
    let block = format!("http {{ access_log off; {servers} }}");
    let _nginx = nginx(targets[0].home(), &block);
    works(&mut targets);
    targets.push(newcomer);
    admit(&mut targets, 3);
    assert_has(&targets[3], "later");
}

#[test]
#[ignore = "tests/run compat"]
fn peers_connect_through_sni_router() {
    let authority = TestCa::new();
    authority.make("member", 1, &["localhost", "127.0.0.1"]);
    let (flags, mut servers) = (flags(&authority, "member", ""), String::new());
    let mut targets = prepare(&words(&flags), &secured(), |target| {
        let (port, to) = (free_port().unwrap(), target.peer_addr());
        target.advertise(format!("https://localhost:{port}"));
        servers += &format!(
            "map $ssl_preread_server_name,$ssl_preread_alpn_protocols $to{port} \
             {{ localhost,http/1.1 {to}; }} \
             server {{ listen 127.0.0.1:{port}; ssl_preread on; proxy_pass $to{port}; }}"
        );
    });
    let _nginx = nginx(targets[0].home(), &format!("stream {{ {servers} }}"));
    works(&mut targets);
}

#[test]
#[ignore = "tests/run release"]
fn peers_connect_over_unix_sockets() {
    let authority = TestCa::new();
    authority.make("member", 1, &["localhost"]);
    let flags = flags(&authority, "member", "");
    for scheme in ["unix", "unixs"] {
        // The path of a socket has to be short.
        let dir = tempfile::tempdir().unwrap();
        let listen = |target: &mut Target, more: &[&str]| {
            let path = dir.path().join(target.peer_addr().port().to_string());
            let url = format!("{scheme}://{}", path.display());
            target.set_extra(&[&words(&flags)[..], &["--listen-peer-urls", &url], more].concat());
            target.advertise(url);
        };
        let mut targets = prepare(&[], &Launch::default(), |it| listen(it, &[]));
        works(&mut targets);
        let mut newcomer = Target::newcomer(&targets[0]).unwrap();
        listen(&mut newcomer, &[EXISTING]);
        targets.push(newcomer);
        admit(&mut targets, 3);
        assert_has(&targets[3], "later");
        for target in &mut targets {
            target.stop().unwrap();
        }
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}

/// The value is on its way for longer than an election timeout, and than a silent connection lives.
#[test]
#[ignore = "tests/run system"]
fn slow_value_does_not_block_heartbeats() {
    const VALUE_BYTES: usize = 1400 << 10;
    const SECONDS: usize = 23;
    let (targets, relays) = relayed(&["--election-timeout=4000"], |_, _| {});
    let leads = run(Target::leader(&targets));
    let far = (leads + 1) % 3;
    let lost = || {
        let of = |it: &Target| samples(it.addr())["etcd_network_disconnected_peers_total"];
        targets.iter().map(of).sum::<f64>()
    };
    write(&targets[far], "first");
    let lost_before = lost();
    relays[far].slow_to(VALUE_BYTES / SECONDS);
    let value = Vec::from_iter((0..VALUE_BYTES).map(|_| rand::random::<u8>()));
    run(async {
        put(&connect(&targets[leads]).await, "large", value).await;
        let (client, begun) = (connect(&targets[far]).await, Instant::now());
        let request = pb::RangeRequest {
            key: "large".into(),
            serializable: true,
            ..Default::default()
        };
        while client.range(&request).await.unwrap().kvs.is_empty() {
            assert_ne!(targets[far].status().await.unwrap().leader, 0);
            assert!(begun.elapsed() < WAIT_TIMEOUT, "it never arrives");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    });
    assert_eq!(lost(), lost_before);
}

/// The link needs most of a minute for the large response.
#[test]
#[ignore = "tests/run system"]
fn forwarded_calls_and_entries_pass_a_large_forwarded_response() {
    let (targets, relays) = relayed(&["--election-timeout", "5000"], |_, _| {});
    run(async {
        let follower = &targets[(Target::leader(&targets).await + 1) % 3];
        let client = testkit::client::Client::connect(follower.addr())
            .await
            .unwrap();
        client.put_pair("large", vec![b'v'; 1 << 20]).await.unwrap();
        let grant = pb::LeaseGrantRequest { ttl: 600, id: 7 };
        client.lease_grant(&grant).await.unwrap();
        let read = range_op(pb::RangeRequest {
            key: "large".into(),
            ..Default::default()
        });
        let large = txn([vec![read; 100], vec![put_op(pair("k", "1"))]].concat());
        relays.iter().for_each(|relay| relay.slow_to(2 << 20));
        let received = || samples(follower.addr())["etcd_network_peer_received_bytes_total"];
        let (before, deadline) = (received(), Deadline::start());
        let small = async {
            while received() < before + 1e6 {
                deadline.check();
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            let (mut renewals, mut renewed) = client.keep_alive().await.unwrap();
            renewals.send(&pb::LeaseKeepAliveRequest { id: 7 }).unwrap();
            assert_eq!(renewed.next().await.unwrap().unwrap().ttl, 600);
            client.put_pair("k", "2").await.unwrap();
            assert_eq!(client.get("k", "").await.unwrap().kvs[0].value, "2");
            let first = received() - before;
            relays.iter().for_each(|relay| relay.slow_to(usize::MAX));
            first
        };
        let (large, first) = tokio::join!(client.txn(&large), small);
        assert!(first < 1e8, "{first} bytes came first");
        assert_eq!(large.unwrap().responses.len(), 101);
    });
}
