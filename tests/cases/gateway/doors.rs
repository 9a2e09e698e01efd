//! HTTP handling in the gateway: Host and Origin checks, chunked bodies and pipelining.

use std::net::SocketAddr;

use serde_json::{Value, json};
use testkit::target::{Kind, Target};

use super::wire::{Head, Http};
use super::{ANY_ORIGIN, agree, ask, ask_with, lines};
use crate::recorded::on_stoa_and_etcd;

const ASK: &str = r#"{"key":"Zm9v"}"#;

/// Response headers that clients and browsers act on.
const HEADERS: [&str; 6] = [
    "access-control-allow-headers",
    "access-control-allow-methods",
    "access-control-allow-origin",
    "content-type",
    "grpc-metadata-content-type",
    "x-content-type-options",
];

/// A status and the headers named above.
type HeadSummary = (u16, [Option<String>; 6]);

fn told(head: &Head) -> HeadSummary {
    (
        head.status,
        HEADERS.map(|name| head.header(name).map(str::to_owned)),
    )
}

/// A request with this Host and further headers.
pub fn request(method: &str, path: &str, host: &str, headers: &str, body: &str) -> String {
    let len = body.len();
    format!(
        "{method} {path} HTTP/1.1\r\nHost: {host}\r\n{headers}Content-Length: {len}\r\n\r\n{body}"
    )
}

/// Answers to OPTIONS, to a call and to an unknown path, from each of some origins.
fn asked_from(addr: SocketAddr, origins: &[&str]) -> Vec<(String, HeadSummary)> {
    let mut http = Http::connect(addr);
    let mut answers = Vec::new();
    for origin in origins {
        let headers = match *origin {
            "" => String::new(),
            origin => format!("Origin: {origin}\r\n"),
        };
        for (method, path) in [
            ("OPTIONS", "/v3/kv/range"),
            ("OPTIONS", "/health"),
            ("OPTIONS", "/nowhere"),
            ("POST", "/v3/kv/range"),
            ("GET", "/nowhere"),
            ("GET", "/version"),
        ] {
            let body = if method == "POST" { ASK } else { "" };
            http.raw(&request(method, path, "localhost", &headers, body));
            let head = http.head();
            http.body(&head);
            answers.push((format!("{method} {path} from {origin}"), told(&head)));
        }
    }
    answers
}

fn cors_matches_etcd(kind: &Kind) {
    let origins = [
        "",
        "http://a.example:80",
        "http://A.example:80",
        "http://evil.example:80",
    ];
    let story = ask(kind, |addr, _| asked_from(addr, &origins));
    agree("any_origin", kind, json!(story));
    let flags = ["--cors=http://a.example:80,https://b.example:443"];
    // etcd runs the requests of other origins too, and only keeps the answers from them.
    let story = ask_with(kind, &flags, |addr, _| asked_from(addr, &origins[..2]));
    agree("listed_origins", kind, json!(story));
    let origin = |at: usize| story[at].1.1[2].as_deref();
    assert_eq!(origin(6), Some("http://a.example:80"), "{:?}", story[6]);
}

fn unlisted_host_gets_421(kind: &Kind) {
    let flags = ["--host-whitelist=a.example,localhost,::1", ANY_ORIGIN];
    let story = ask_with(kind, &flags, |addr, _| {
        let mut http = Http::connect(addr);
        let hosts = [
            "localhost",
            "localhost:99",
            "a.example",
            "a.example:77",
            "[::1]:2379",
            "[::1]",
            "evil.example",
            "evil.example:80",
            "A.example",
            "127.0.0.1:2379",
            "",
        ];
        let mut answers = Vec::new();
        for host in hosts {
            for (method, path) in [("POST", "/v3/kv/range"), ("GET", "/health")] {
                http.raw(&request(
                    method,
                    path,
                    host,
                    "",
                    if path == "/health" { "" } else { ASK },
                ));
                let head = http.head();
                let body = http.body(&head);
                let told = told(&head);
                if head.status == 421 {
                    assert!(body.contains("--host-whitelist"), "{body}");
                }
                answers.push((host, path, told));
            }
        }
        answers
    });
    agree("hosts", kind, json!(story));
    assert_eq!((story[0].2.0, story[12].2.0), (200, 421));
}

/// Request smuggling: a cross-site page controls a request's body but not its Host header.
fn rejected_body_is_not_parsed_as_request(kind: &Kind) {
    ask_with(kind, &["--host-whitelist=a.example"], |addr, is_stoa| {
        let inner = request("POST", "/v3/kv/put", "a.example", "", ASK);
        // Servers skip empty lines before a request.
        let body = format!("{}{inner}", "\r\n".repeat(50_000));
        for path in ["/v3/watch", "/v3/lease/keepalive", "/v3/kv/range"] {
            let mut http = Http::connect(addr);
            http.raw(&request("POST", path, "evil.example", "", &body));
            let head = http.head();
            assert_eq!(head.status, 421, "{path}");
            http.body(&head);
            // etcd drains the body and keeps the connection open. So does Stoa for requests whose
            // body it buffers first.
            if is_stoa && path != "/v3/kv/range" {
                let more = http.rest();
                assert!(!more.contains("HTTP/1.1 200"), "{path}: {more}");
            }
        }
        let mut http = Http::connect(addr);
        http.raw(&request("POST", "/v3/kv/range", "a.example", "", ASK));
        let head = http.head();
        let found = http.body(&head);
        assert_eq!(head.status, 200, "{found}");
        assert!(!found.contains("kvs"), "{found}");
    });
}

fn disabled_gateway_matches_etcd(kind: &Kind) {
    let story = ask_with(
        kind,
        &["--enable-grpc-gateway=false", ANY_ORIGIN],
        |addr, _| {
            let mut http = Http::connect(addr);
            let mut answers = Vec::new();
            for (method, path) in [
                ("POST", "/v3/kv/range"),
                ("POST", "/v3beta/kv/range"),
                ("OPTIONS", "/v3/kv/range"),
                ("GET", "/v3/watch"),
            ] {
                http.raw(&request(
                    method,
                    path,
                    "localhost",
                    "Upgrade: websocket\r\n",
                    ASK,
                ));
                let head = http.head();
                answers.push((path, told(&head), http.body(&head)));
            }
            answers
        },
    );
    agree("disabled", kind, json!(story));
}

fn chunked(path: &str, chunks: &[&str], end: &str) -> String {
    let head = format!("POST {path} HTTP/1.1\r\nHost: l\r\nTransfer-Encoding: chunked\r\n\r\n");
    let chunks = chunks.iter().map(|c| format!("{:x}\r\n{c}\r\n", c.len()));
    chunks.fold(head, |wire, chunk| wire + &chunk) + end
}

fn chunked_and_pipelined_requests_match_etcd(kind: &Kind) {
    let story = ask(kind, |addr, _| {
        let put = r#"{"key":"Zm9v","value":"YmFy"}"#;
        let end = "0\r\n\r\n";
        let mut http = Http::connect(addr);
        let wire = [
            chunked("/v3/kv/put", &[put], end),
            chunked(
                "/v3/kv/range",
                &[r#"{"key":"#, r#""Zm"#, r#"9v"}"#],
                "0;x\r\nA: b\r\n\r\n",
            ),
            chunked("/v3/kv/range", &[], end),
            chunked("/v3/kv/range", &[ASK, "and more"], end),
            chunked(
                "/v3/lease/keepalive",
                &[r#"{"ID":"1"}{"#, r#""ID":"2"}"#],
                end,
            ),
            chunked(
                "/v3/lease/keepalive",
                &[r#"{"ID":"1"}"#, r#"{"ID":x}"#],
                end,
            ),
            request("POST", "/v3/kv/range", "l", "", ASK),
            request("GET", "/nowhere", "l", "", ""),
            chunked("/v3/kv/range", &[r#"{"key":7}"#], end),
        ];
        let mut answers = Vec::new();
        http.raw(&wire.concat());
        for sent in &wire {
            let head = http.head();
            let body = lines(&http.body(&head));
            let body = if head.status == 400 { Vec::new() } else { body };
            answers.push((sent.clone(), told(&head), body));
        }
        // Malformed requests.
        let limit = "Grpc-Timeout: abc\r\n";
        for (wire, status) in [
            (request("POST", "/v3/kv/range", "l", limit, ASK), 400),
            (chunked("/v3/kv/range", &[], "zz\r\n\r\n"), 400),
            (
                request(
                    "POST",
                    "/v3/kv/range",
                    "l",
                    "Transfer-Encoding: gzip\r\n",
                    ASK,
                ),
                501,
            ),
        ] {
            let mut http = Http::connect(addr);
            http.raw(&wire);
            let head = http.head();
            assert_eq!(head.status, status, "{wire}: {head:?}");
        }
        answers
    });
    agree("chunks", kind, json!(story));
}

fn malformed_chunk_gets_json_error(kind: &Kind) {
    let story = ask(kind, |addr, _| {
        let mut http = Http::connect(addr);
        http.raw(&chunked("/v3/kv/range", &[r#"{"key"#], "zz\r\n"));
        let head = http.head();
        let body: Value = serde_json::from_str(&http.body(&head)).unwrap();
        assert!(
            body["message"].as_str().unwrap().contains("chunk"),
            "{body}"
        );
        vec![(told(&head), body["code"].clone())]
    });
    agree("bad_chunk", kind, json!(story));
}

/// Some clients read the answer only after they have sent everything.
#[test]
fn oversized_body_gets_429() {
    // The body limit is twice the message limit, since JSON is larger.
    const BYTES: usize = (4 << 20) + 1;
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let mut http = Http::connect(target.addr());
    let (head, answer) = http.post("/v3/kv/put", &" ".repeat(BYTES));
    assert_eq!(head.status, 429, "{answer}");
    assert!(answer.contains("larger than max"), "{answer}");
}

/// etcd responds after the body ends and Stoa immediately; the responses are the same.
fn request_body_may_continue_during_response(kind: &Kind) {
    let story = ask(kind, |addr, is_stoa| {
        let mut http = Http::connect(addr);
        let mut watch = Http::connect(addr);
        let create = |id: i32| format!(r#"{{"create_request":{{"key":"dw==","watch_id":{id}}}}}"#);
        watch.raw(&chunked("/v3/watch", &[&create(5)], ""));
        let mut told: Vec<Value> = Vec::new();
        let chunk = |watch: &mut Http, told: &mut Vec<Value>| {
            told.extend(lines(&watch.chunk().expect("the watch goes on")));
        };
        let more = |text: &str| format!("{:x}\r\n{text}\r\n", text.len());
        if is_stoa {
            assert_eq!(watch.head().status, 200);
            chunk(&mut watch, &mut told);
        }
        let second = create(6);
        let (begin, end) = second.split_at(20);
        watch.raw(&more(begin));
        watch.raw(&more(end));
        if is_stoa {
            chunk(&mut watch, &mut told);
        }
        watch.raw(&more(r#"{"cancel_request":{"watch_id":"5"}}"#));
        watch.raw("0\r\n\r\n");
        if !is_stoa {
            assert_eq!(watch.head().status, 200);
        }
        while told.len() < 3 {
            chunk(&mut watch, &mut told);
        }
        // Events continue after the client has finished its request.
        http.post("/v3/kv/put", r#"{"key":"dw=="}"#);
        chunk(&mut watch, &mut told);
        assert_eq!(told[2]["result"]["canceled"], json!(true), "{told:?}");
        told
    });
    agree("open_body", kind, json!(story));
}

on_stoa_and_etcd!(
    cors_matches_etcd,
    unlisted_host_gets_421,
    rejected_body_is_not_parsed_as_request,
    disabled_gateway_matches_etcd,
    chunked_and_pipelined_requests_match_etcd,
    malformed_chunk_gets_json_error,
    request_body_may_continue_during_response,
);
