//! What a web page in a browser can reach. Stoa only: etcd lets any page in.

use std::net::SocketAddr;

use testkit::process::free_port;
use testkit::target::{Kind, Target};

use super::doors::request;
use super::wire::Http;

const KEY: &str = r#"{"key":"aw=="}"#;
const RANGE: &str = "POST /v3/kv/range";
const UPGRADE: &str = "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
    Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";

/// The status for a method and a path. An empty `origin` is left out.
fn status(addr: SocketAddr, call: &str, host: &str, origin: &str) -> u16 {
    let (method, path) = call.split_once(' ').unwrap();
    let mut headers = match origin {
        "" => String::new(),
        origin => format!("Origin: {origin}\r\n"),
    };
    if ["/v3/watch", "/raft/stoa"].contains(&path) {
        headers += UPGRADE;
    }
    let body = if method == "POST" { KEY } else { "" };
    let mut http = Http::connect(addr);
    http.raw(&request(method, path, host, &headers, body));
    http.head().status
}

#[test]
fn a_foreign_page_is_refused_on_every_listener() {
    let mut target = Target::prepare(Kind::Stoa(1), &[]).unwrap();
    let (addr, peers) = (target.addr(), target.peer_addr());
    let metrics = SocketAddr::new(addr.ip(), free_port().unwrap());
    target.set_extra(&[&format!("--listen-metrics-urls=http://{metrics}")]);
    target.restart().unwrap();
    let (put, _) = Http::connect(addr).post("/v3/kv/put", KEY);
    assert_eq!(put.header("access-control-allow-origin"), None);
    for origin in ["http://evil.example", "null", "http://localhost:8080"] {
        for (addr, call, refusal) in [
            (addr, "POST /v3/kv/deleterange", 403),
            (addr, "OPTIONS /v3/kv/range", 403),
            (addr, "GET /v3/watch", 403),
            (metrics, "GET /metrics", 403),
            (peers, "GET /members", 400),
            (peers, "GET /raft/stoa", 400),
        ] {
            let found = status(addr, call, "localhost:2379", origin);
            assert_eq!(found, refusal, "{call} from {origin}");
        }
    }
    let (_, kept) = Http::connect(addr).post("/v3/kv/range", KEY);
    assert!(kept.contains("aw=="), "{kept}");
}

#[test]
fn a_page_cannot_rebind_its_name_but_proxies_and_the_status_page_work() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    for (call, host, origin, expected) in [
        (RANGE, "evil.example:2379", "http://evil.example:2379", 421),
        ("GET /v3/watch", "evil.example", "http://evil.example", 421),
        ("GET /stoa/", "evil.example:2379", "", 421),
        (RANGE, "proxy.example", "", 200),
        ("GET /health", "proxy.example", "", 200),
        ("GET /v3/watch", "127.0.0.1:1", "http://127.0.0.1:1", 101),
        ("GET /stoa/", "localhost:2379", "", 200),
        ("GET /stoa/", "[::1]:2379", "", 200),
    ] {
        let found = status(target.addr(), call, host, origin);
        assert_eq!(found, expected, "{call} to {host} from {origin}");
    }
}

#[test]
fn the_flags_admit_only_what_they_list() {
    let flags = ["--cors=https://a.example:443", "--host-whitelist=b.example"];
    let target = Target::start(Kind::Stoa(1), &flags).unwrap();
    for (call, origin, expected) in [
        (RANGE, "https://a.example", 200),
        (RANGE, "https://b.example", 200),
        ("GET /stoa/", "", 200),
        (RANGE, "http://a.example", 403),
    ] {
        let found = status(target.addr(), call, "b.example", origin);
        assert_eq!(found, expected, "{call} from {origin}");
    }
}
