//! What lies around the messages: the headers of HTTP/1.1 with their spelling, and gRPC's headers
//! and trailers. Some clients rely on these bytes.

use prost::Message;
use serde_json::json;
use testkit::call::{call, framed};
use testkit::client::{pair, pb, run};
use testkit::target::Kind;

use super::wire::Http;
use super::{agree, ask};
use crate::recorded::on_stoa_and_etcd;

fn header_names_are_spelt_as_by_etcd(kind: &Kind) {
    let story = ask(kind, |addr, _| {
        let mut answers = Vec::new();
        for (method, path, headers, body) in [
            ("POST", "/v3/kv/put", "", r#"{"key":"aw=="}"#),
            ("POST", "/v3/kv/put", "Connection: close\r\n", "{}"),
            ("POST", "/v3/lease/keepalive", "", r#"{"ID":1}"#),
            (
                "POST",
                "/v3/watch",
                "",
                r#"{"create_request":{"key":"aw=="}}"#,
            ),
            ("OPTIONS", "/v3/kv/range", "", ""),
            ("GET", "/version", "", ""),
            ("GET", "/health", "", ""),
            ("GET", "/readyz", "", ""),
            ("POST", "/health", "", ""),
            ("GET", "/nowhere", "", ""),
        ] {
            let mut http = Http::connect(addr);
            http.send(method, path, headers, body);
            let head = http.head();
            answers.push(json!([method, path, head.status, head.names()]));
        }
        let head = Http::connect(addr).upgrade("/v3/watch");
        answers.push(json!(["upgrade", head.status, head.names()]));
        answers
    });
    agree("header_names", kind, json!(story));
}

fn grpc_headers_and_trailers_match_etcd(kind: &Kind) {
    let range = |revision| pb::RangeRequest {
        key: "k".into(),
        revision,
        ..Default::default()
    };
    let renewal = pb::LeaseKeepAliveRequest { id: 1 };
    let calls = [
        ("KV/Put", pair("k", "v").encode_to_vec()),
        ("KV/Put", Vec::new()),
        ("KV/Range", range(99).encode_to_vec()),
        ("KV/RangeStream", range(0).encode_to_vec()),
        ("KV/RangeStream", range(99).encode_to_vec()),
        ("Lease/LeaseKeepAlive", renewal.encode_to_vec()),
        ("KV/Unheard", Vec::new()),
    ];
    let fields = |all: &http::HeaderMap| {
        let all = all
            .iter()
            .map(|(name, it)| format!("{name}: {}", it.to_str().unwrap()));
        // These two differences stand in `docs/reference/limits.md`.
        let all = all.filter(|it| it != "grpc-message: " && it != "grpc-accept-encoding: gzip");
        std::collections::BTreeSet::from_iter(all)
    };
    let story = ask(kind, |addr, _| {
        run(async {
            let tcp = tokio::net::TcpStream::connect(addr).await.unwrap();
            let (client, connection) = h2::client::handshake(tcp).await.unwrap();
            tokio::spawn(connection);
            let mut answers = Vec::new();
            for (method, message) in &calls {
                let path = format!("/etcdserverpb.{method}");
                let answer = call(&client, &path, &[], framed(message)).await.unwrap();
                answers.push(json!([
                    method,
                    fields(&answer.headers),
                    fields(&answer.trailers)
                ]));
            }
            answers
        })
    });
    agree("trailers", kind, json!(story));
}

on_stoa_and_etcd!(
    header_names_are_spelt_as_by_etcd,
    grpc_headers_and_trailers_match_etcd
);
