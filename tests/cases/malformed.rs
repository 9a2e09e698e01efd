//! Silent connections, garbage, broken and oversized frames: the server stays up, answers with an
//! error where the protocol has one, and serves all other clients.
#![allow(clippy::unwrap_used)]

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use testkit::call::framed;
use testkit::client::{Client, pair, pb, run};
use testkit::limit::WAIT_TIMEOUT;
use testkit::random::Random;
use testkit::raw::{END_HEADERS, END_STREAM, PREFACE, Raw, block, frame, head, kind, open};
use testkit::target::{Kind, Target};
use tests::users::connect;

/// Allowed memory growth: well below a megabyte per silent connection.
const GROWTH_MB: u64 = 200;

/// Sends bytes and reads until the server closes or is quiet.
fn talk(addr: SocketAddr, bytes: &[u8]) {
    let mut tcp = TcpStream::connect(addr).unwrap();
    tcp.set_read_timeout(Some(Duration::from_millis(100)))
        .unwrap();
    // The server may close before it has read everything.
    let _ = tcp.write_all(bytes);
    let mut sink = [0u8; 4096];
    while tcp.read(&mut sink).is_ok_and(|n| n > 0) {}
}

fn broken_inputs(random: &mut Random) -> Vec<Vec<u8>> {
    let with = |frames: &[Vec<u8>]| [PREFACE, &frame(4, 0, 0, &[]), &frames.concat()].concat();
    let mut all = vec![
        b"\0".to_vec(),
        b"GET / HTTP/1.1\r\n".to_vec(),
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".to_vec(),
        PREFACE[..20].to_vec(),
        [b"POST /v3/kv/put HTTP/1.1\r\nContent-Length: 99999999999999999999\r\n\r\n".as_slice()]
            .concat(),
        vec![b'A'; 1 << 20],
        // Frames on wrong streams, of wrong lengths, of unknown kinds, without headers before.
        with(&[frame(0, 0, 1, b"data without headers")]),
        with(&[frame(1, 4, 0, b"headers on stream 0")]),
        with(&[frame(1, 4, 1, &[0xff; 200])]),
        with(&[frame(9, 4, 1, b"continuation")]),
        with(&[
            frame(8, 0, 0, &[0x7f, 0xff, 0xff, 0xff]),
            frame(8, 0, 0, &[0x7f; 4]),
        ]),
        with(&[frame(4, 0, 0, &[1, 2, 3])]),
        with(&[frame(6, 0, 0, &[0; 7])]),
        with(&[frame(200, 0xff, 77, &[1; 100])]),
        with(&[vec![0xff; 3000]]),
    ];
    for _ in 0..100 {
        let len = random.below(600) as usize;
        let noise: Vec<u8> = (0..len).map(|_| random.bits() as u8).collect();
        all.push(if random.one_in(2) {
            with(&[noise])
        } else {
            noise
        });
    }
    all
}

/// A gRPC message whose prefix or body is wrong has to be answered with a status.
async fn wrong_messages(addr: SocketAddr) {
    let bodies: Vec<(&str, Vec<u8>)> = vec![
        ("no message at all", vec![]),
        ("half a prefix", vec![0, 0]),
        ("longer than said", vec![0, 0, 0, 0, 9, 1]),
        ("not protobuf", vec![0, 0, 0, 0, 3, 0xff, 0xff, 0xff]),
        ("compressed by nobody knows what", vec![1, 0, 0, 0, 1, 0]),
        ("four gigabytes", vec![0, 0xff, 0xff, 0xff, 0xff, 0]),
    ];
    for (name, body) in bodies {
        let code = raw_call(addr, "/etcdserverpb.KV/Put", &body).await;
        assert!(code.is_some_and(|c| c != 0), "{name}: {code:?}");
    }
    let code = raw_call(addr, "/etcdserverpb.KV/Unheard", &[0, 0, 0, 0, 0]).await;
    assert_eq!(code, Some(12), "an unknown method is unimplemented");
    let code = raw_call(addr, "/nothing.Here/Unheard", &[0, 0, 0, 0, 0]).await;
    assert_eq!(code, Some(12), "an unknown service is unimplemented");
}

/// Sends `body` verbatim and returns the gRPC status code; a stream reset counts as 13.
async fn raw_call(addr: SocketAddr, path: &str, body: &[u8]) -> Option<u32> {
    let tcp = tokio::net::TcpStream::connect(addr).await.unwrap();
    let (mut send, connection) = h2::client::handshake(tcp).await.unwrap();
    tokio::spawn(async move { drop(connection.await) });
    let request = http::Request::post(format!("http://{addr}{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())
        .unwrap();
    let (response, mut stream) = send.send_request(request, false).unwrap();
    stream
        .send_data(Bytes::copy_from_slice(body), true)
        .unwrap();
    let Ok(response) = tokio::time::timeout(WAIT_TIMEOUT, response)
        .await
        .expect("an answer")
    else {
        return Some(13);
    };
    let code = |h: &http::HeaderMap| h.get("grpc-status")?.to_str().ok()?.parse().ok();
    if let Some(found) = code(response.headers()) {
        return Some(found);
    }
    let mut body = response.into_body();
    while let Some(data) = body.data().await {
        if data.is_err() {
            return Some(13);
        }
    }
    body.trailers().await.ok().flatten().and_then(|t| code(&t))
}

fn survives(kind: Kind) {
    let target = Target::start(kind, &[]).unwrap();
    let addr = target.addr();
    let before = target.process().usage().unwrap().rss_bytes;
    // Half-open: connected, and nothing or only a beginning is sent. Kept until the end.
    let mut half_open = Vec::new();
    for n in 0..1000 {
        let mut tcp = TcpStream::connect(addr).unwrap();
        tcp.write_all(&PREFACE[..n % PREFACE.len()]).unwrap();
        half_open.push(tcp);
    }
    for bytes in broken_inputs(&mut Random(1)) {
        talk(addr, &bytes);
    }
    run(async {
        wrong_messages(addr).await;
        let client = Client::connect(addr).await.unwrap();
        let error = oversized(&client).await;
        assert_eq!(error.code, 8, "over the gRPC limit: {error}");
        // Other clients are unaffected.
        for n in 0..200 {
            client.put_pair(format!("k{n}"), "v").await.unwrap();
        }
        let all = client.get([0], [0]).await.unwrap();
        assert_eq!(all.count, 200, "garbage wrote a key");
    });
    let after = target.process().usage().unwrap().rss_bytes;
    let grown_mb = after.saturating_sub(before) >> 20;
    assert!(
        grown_mb < GROWTH_MB,
        "garbage grew the server by {grown_mb} MB"
    );
    drop(half_open);
}

/// A 3 MiB put, which exceeds the message size limit.
async fn oversized(client: &Client) -> testkit::client::Status {
    let mut value = BytesMut::new();
    value.put_bytes(b'x', 3 << 20);
    let key = Bytes::from_static(b"large");
    let put = pb::PutRequest {
        key,
        value: value.freeze(),
        ..Default::default()
    };
    client.put(&put).await.unwrap_err()
}

#[test]
#[ignore = "tests/run release"]
fn etcd_survives_malformed_input() {
    survives(Kind::Etcd);
}

#[test]
#[ignore = "tests/run system"]
fn stoa_survives_malformed_input() {
    survives(Kind::Stoa(2));
}

/// Puts `key` with these headers. Returns whether the put was applied and whether the connection
/// survived.
fn puts_under(target: &Target, head: &[(&str, &str)], key: &str) -> (bool, bool) {
    let mut raw = Raw::connect(target.addr(), &[]).unwrap();
    let body = framed(&pair(key, "v").encode_to_vec());
    let mut bytes = frame(kind::HEADERS, END_HEADERS, 1, &block(head));
    bytes.extend(frame(kind::DATA, END_STREAM, 1, &body));
    // A disconnect shows up in the read below.
    let _ = raw.send(&bytes);
    let stands = raw.read_to_end(1).is_ok();
    let found = run(async { connect(target).await.get(key, "").await.unwrap() });
    (!found.kvs.is_empty(), stands)
}

/// CVE-2026-33186 in grpc-go: authorization and routing interpret a path differently.
#[test]
#[ignore = "tests/run compat"]
fn malformed_headers_behave_as_in_etcd() {
    let servers = [Kind::Etcd, Kind::Stoa(2)].map(|kind| Target::start(kind, &[]).unwrap());
    let [theirs, ours] = servers;
    let path = "/etcdserverpb.KV/Put";
    let mut heads = vec![("usual", head(path).to_vec())];
    for path in [
        "etcdserverpb.KV/Put",
        "//etcdserverpb.KV/Put",
        "/etcdserverpb.KV//Put",
        "/etcdserverpb.KV/Put/",
        "/etcdserverpb.kv/put",
        "/etcdserverpb%2EKV/Put",
        "",
        "*",
    ] {
        heads.push((path, head(path).to_vec()));
    }
    // Without `:scheme` etcd serves a call, which RFC 9113 (8.3.1) and h2spec forbid.
    for left_out in [":method", ":authority", "content-type", "te"] {
        let fields = head(path).into_iter();
        let fields = fields.filter(|(name, _)| *name != left_out);
        heads.push((left_out, fields.collect()));
    }
    for (name, head) in heads {
        let key = format!("under {name}");
        let [theirs, ours] = [&theirs, &ours].map(|target| puts_under(target, &head, &key));
        assert_eq!(ours.0, theirs.0, "{name:?}: {ours:?} for {theirs:?}");
    }
}

/// Rapid stream resets and byte-by-byte bodies do not affect other clients.
#[test]
#[ignore = "tests/run system"]
fn rapid_resets_and_trickled_bodies_block_no_clients() {
    let target = Target::start(Kind::Stoa(2), &[]).unwrap();
    let before = target.process().usage().unwrap().rss_bytes;
    let body = framed(&pair("slow", "v").encode_to_vec());
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut raw = Raw::connect(target.addr(), &[]).unwrap();
            for stream in (1..200_000).step_by(2) {
                let mut bytes = open(stream, "/v3lockpb.Lock/Lock");
                bytes.extend(frame(kind::RST_STREAM, 0, stream, &8_u32.to_be_bytes()));
                if raw.send(&bytes).is_err() {
                    break;
                }
            }
        });
        scope.spawn(|| {
            let mut raw = Raw::connect(target.addr(), &[]).unwrap();
            for stream in (1..2_000).step_by(2) {
                let mut bytes = open(stream, "/etcdserverpb.KV/Put");
                for (at, byte) in body.iter().enumerate() {
                    let flags = if at + 1 == body.len() { END_STREAM } else { 0 };
                    bytes.extend(frame(kind::DATA, flags, stream, &[*byte]));
                }
                if raw.send(&bytes).is_err() || raw.read_to_end(stream).is_err() {
                    break;
                }
            }
        });
        run(async {
            let client = connect(&target).await;
            for number in 0..200 {
                client.put_pair(format!("k{number}"), "v").await.unwrap();
            }
        });
    });
    let grown_mb = (target.process().usage().unwrap().rss_bytes).saturating_sub(before) >> 20;
    assert!(grown_mb < 200, "it grew by {grown_mb} MB");
}

/// CVE-2026-73500: silent connections use bounded memory, do not block others and time out.
#[test]
#[ignore = "tests/run system"]
fn silent_connections_block_no_clients() {
    let target = Target::start(Kind::Stoa(2), &[]).unwrap();
    run(async { connect(&target).await.put_pair("k", "v").await.unwrap() });
    let before = target.process().usage().unwrap().rss_bytes;
    // Most hosts allow the full 10,000.
    let count = runtime::descriptors::raise()
        .saturating_sub(1000)
        .min(10_000);
    let silent: Vec<TcpStream> = (0..count)
        .map(|_| TcpStream::connect(target.addr()).unwrap())
        .collect();
    run(async { connect(&target).await.put_pair("k", "w").await.unwrap() });
    let grown_mb = (target.process().usage().unwrap().rss_bytes).saturating_sub(before) >> 20;
    assert!(grown_mb < 200, "it grew by {grown_mb} MB");
    for stream in silent {
        testkit::raw::wait_closed(stream).unwrap();
    }
    run(async { connect(&target).await.put_pair("k", "x").await.unwrap() });
}
