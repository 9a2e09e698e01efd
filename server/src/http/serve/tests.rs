//! HTTP/1 on the port that also speaks gRPC.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::grpc::Limits;
use crate::testing::*;

/// Sends `wire`, half-closes the connection and returns the responses.
async fn exchange(server: &Server, wire: &[u8]) -> String {
    let (mut io, ended) = server.connect();
    io.write_all(wire).await.unwrap();
    io.shutdown().await.unwrap();
    let mut out = Vec::new();
    io.read_to_end(&mut out).await.unwrap();
    ended.await.unwrap().unwrap();
    without_dates(&String::from_utf8(out).unwrap())
}

/// Checks that every response has a Date header, and removes it.
fn without_dates(answers: &str) -> String {
    let heads = answers.matches("HTTP/1.").count();
    let lines = answers.split_inclusive("\r\n");
    let (dates, rest): (Vec<_>, Vec<_>) = lines.partition(|line| line.starts_with("Date: "));
    assert_eq!(dates.len(), heads, "{answers}");
    assert!(dates.iter().all(|date| date.ends_with(" GMT\r\n")));
    rest.concat()
}

#[test]
fn pipelined_requests_are_answered_in_order() {
    run(async {
        let server = Server::new(Limits::default());
        let wire = b"GET /health HTTP/1.1\r\nHost: h\r\n\r\n\
            POST /echo?q HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\n\r\nabc\
            HEAD /health HTTP/1.1\r\nHost: h\r\n\r\n\
            GET /nope HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n\
            GET /never HTTP/1.1\r\nHost: h\r\n\r\n";
        let got = exchange(&server, wire).await;
        let json = "Content-Type: application/json\r\nContent-Length: 29\r\n\r\n";
        let text = "Content-Type: text/plain; charset=utf-8\r\n";
        let want = [
            format!("HTTP/1.1 200 OK\r\n{json}{{\"health\":\"true\",\"reason\":\"\"}}"),
            format!("HTTP/1.1 200 OK\r\n{text}Content-Length: 10\r\n\r\nPOST q abc"),
            format!("HTTP/1.1 200 OK\r\n{json}"),
            "HTTP/1.1 404 Not Found\r\nConnection: close\r\n".to_owned(),
            format!("{text}X-Content-Type-Options: nosniff\r\n"),
            "Content-Length: 19\r\n\r\n404 page not found\n".to_owned(),
        ];
        assert_eq!(got, want.concat());
    });
}

#[test]
fn bad_requests_close_connection() {
    run(async {
        let server = Server::new(Limits::default());
        let wires: [&[u8]; 2] = [
            b"GET / HTTP/1.1\r\nHost: h\r\nno field\r\n\r\n",
            // The head is already consumed at the error, so the buffer no longer looks like HTTP.
            b"POST / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n\r\n",
        ];
        for wire in wires {
            let got = exchange(&server, wire).await;
            assert!(got.starts_with("HTTP/1.1 400 Bad Request\r\n"), "{got}");
            assert!(got.contains("Connection: close"), "{got}");
        }
    });
}

#[test]
fn non_http_1_input_gets_no_response() {
    run(async {
        let server = Server::new(Limits::default());
        let begins: [&[u8]; 4] = [
            b"\x16\x03\x01\x02\x00",
            b"INVALID CONNECTION PREFACE\r\n\r\n",
            b"GET / HTTP/3.0\r\n\r\n",
            b"GET /\r\n\r\n",
        ];
        for begin in begins {
            assert_eq!(exchange(&server, begin).await, "");
        }
    });
}

#[test]
fn expect_header_gets_100_continue() {
    run(async {
        let server = Server::new(Limits::default());
        let (mut io, _) = server.connect();
        let head =
            b"POST /echo HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n";
        io.write_all(head).await.unwrap();
        let mut told = [0; 25];
        io.read_exact(&mut told).await.unwrap();
        assert_eq!(&told, b"HTTP/1.1 100 Continue\r\n\r\n");
        io.write_all(b"ok").await.unwrap();
        let mut line = [0; 15];
        io.read_exact(&mut line).await.unwrap();
        assert_eq!(&line, b"HTTP/1.1 200 OK");
    });
}

#[test]
fn trickled_request_times_out() {
    run(async {
        let server = Server::new(Limits::default());
        let (mut io, ended) = server.connect();
        let begun = tokio::time::Instant::now();
        while !ended.is_finished() {
            let _ = io.write_all(b"G").await;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        let error = ended.await.unwrap().unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::TimedOut);
        assert!(begun.elapsed() < Duration::from_secs(70));
    });
}

#[test]
fn drain_closes_idle_and_finishes_active_connections() {
    run(async {
        let server = Server::new(Limits::default());
        let (mut idle, idle_ended) = server.connect();
        idle.write_all(b"GET /health HTTP/1.1\r\nHost: h\r\n\r\n")
            .await
            .unwrap();
        let (mut begun, begun_ended) = server.connect();
        begun
            .write_all(b"GET /health HTTP/1.1\r\nHost: h\r\n")
            .await
            .unwrap();
        settle().await;
        server.drain.begin();
        idle_ended.await.unwrap().unwrap();
        begun.write_all(b"\r\n").await.unwrap();
        begun_ended.await.unwrap().unwrap();
        let mut out = String::new();
        begun.read_to_string(&mut out).await.unwrap();
        assert!(
            out.starts_with("HTTP/1.1 200 OK") && out.contains("Connection: close"),
            "{out}"
        );
    });
}

/// The response must confirm HTTP/1.0 keep-alive; `ab -k` depends on it.
#[test]
fn http_1_0_keep_alive_is_confirmed() {
    run(async {
        let server = Server::new(Limits::default());
        let get = b"GET /health HTTP/1.0\r\nConnection: keep-alive\r\n\r\n";
        let got = exchange(&server, &[&get[..], &get[..]].concat()).await;
        let head = "HTTP/1.0 200 OK\r\nConnection: keep-alive\r\n";
        assert_eq!(got.matches(head).count(), 2, "{got}");
        let got = exchange(&server, b"GET /health HTTP/1.0\r\n\r\n").await;
        let head = "HTTP/1.0 200 OK\r\nConnection: close\r\n";
        assert!(got.starts_with(head), "{got}");
    });
}

#[test]
fn unclean_path_is_redirected() {
    run(async {
        let server = Server::new(Limits::default());
        for (path, to) in [
            ("/v3//kv/put?a=b", "/v3/kv/put?a=b"),
            ("//health", "/health"),
            ("/v3", "/v3/"),
        ] {
            let wire = format!("PUT {path} HTTP/1.1\r\nHost: h\r\n\r\n");
            let got = exchange(&server, wire.as_bytes()).await;
            assert!(got.starts_with("HTTP/1.1 307 Temporary Redirect\r\n"));
            assert!(got.contains(&format!("\r\nLocation: {to}\r\n")), "{got}");
        }
    });
}

#[test]
fn missing_host_header_is_rejected() {
    run(async {
        let server = Server::new(Limits::default());
        let got = exchange(&server, b"GET /health HTTP/1.1\r\n\r\n").await;
        assert!(got.starts_with("HTTP/1.1 400 Bad Request\r\n"), "{got}");
        assert!(got.ends_with("400 Bad Request: missing required Host header"));
    });
}

/// An oversized body is read and discarded, the error is JSON, and the connection stays usable.
#[test]
fn oversized_body_is_drained_and_rejected() {
    run(async {
        let server = Server::new(Limits::default());
        let len = 9 << 20;
        let head = format!("POST /v3/kv/put HTTP/1.1\r\nHost: h\r\nContent-Length: {len}\r\n\r\n");
        let chunked = "POST /v3/kv/put HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n";
        let body = vec![b' '; len];
        let chunk = format!("{len:x}\r\n");
        let last = b"\r\n0\r\n\r\n";
        let end = b"GET /health HTTP/1.1\r\nHost: h\r\n\r\n";
        for wire in [
            [head.as_bytes(), &body, end].concat(),
            [chunked.as_bytes(), chunk.as_bytes(), &body, last, end].concat(),
        ] {
            let (io, ended) = server.connect();
            let (mut reads, mut writes) = tokio::io::split(io);
            let send = async {
                writes.write_all(&wire).await.unwrap();
                writes.shutdown().await.unwrap();
            };
            let mut got = String::new();
            let (_, read) = tokio::join!(send, reads.read_to_string(&mut got));
            read.unwrap();
            ended.await.unwrap().unwrap();
            assert!(got.starts_with("HTTP/1.1 429 Too Many Requests\r\n"));
            let text = format!("grpc: received message larger than max ({len} vs. 2097152)");
            assert!(got.contains(&text), "{got}");
            assert_eq!(got.matches("HTTP/1.1 ").count(), 2, "the next is answered");
        }
        // With `Expect: 100-continue` the rejection is immediate.
        let (mut io, _ended) = server.connect();
        let asks = head.replace("Host: h", "Host: h\r\nExpect: 100-continue");
        io.write_all(asks.as_bytes()).await.unwrap();
        let mut got = String::new();
        io.read_to_string(&mut got).await.unwrap();
        assert!(got.starts_with("HTTP/1.1 429 Too Many Requests\r\n"));
    });
}

/// A client may finish sending an oversized request before it reads the response. Shutdown must not
/// wait for that.
#[test]
fn draining_oversized_body_does_not_delay_shutdown() {
    // The first size is rejected after the whole body, the second immediately.
    for len in [100_000_000, 1_000_000_000] {
        run(async {
            let server = Server::new(Limits::default());
            let (io, ended) = server.connect();
            let (mut reads, mut writes) = tokio::io::split(io);
            let head =
                format!("POST /v3/kv/put HTTP/1.1\r\nHost: h\r\nContent-Length: {len}\r\n\r\n");
            writes.write_all(head.as_bytes()).await.unwrap();
            tokio::task::spawn_local(async move {
                while writes.write_all(b"more").await.is_ok() {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            });
            tokio::time::sleep(Duration::from_secs(10)).await;
            assert!(!ended.is_finished(), "the client may go on");
            let begun = tokio::time::Instant::now();
            server.drain.begin();
            ended.await.unwrap().unwrap();
            let took = begun.elapsed();
            assert!(took <= Duration::from_millis(1200), "{took:?}");
            let mut told = String::new();
            reads.read_to_string(&mut told).await.unwrap();
            assert!(told.starts_with("HTTP/1.1 429 "), "{told}");
        });
    }
}

#[test]
fn large_heads_share_per_core_limit() {
    run(async {
        let server = Server::new(Limits::default());
        let begin = format!(
            "GET /health HTTP/1.1\r\nHost: h\r\nA: {}",
            "b".repeat(1_000_000)
        );
        let mut all = Vec::new();
        for _ in 0..33 {
            let (mut io, ended) = server.connect();
            io.write_all(begin.as_bytes()).await.unwrap();
            settle().await;
            all.push((io, ended));
        }
        let taken = server.node.heads.bytes();
        assert!(taken > 31 << 20, "{taken}");
        // Another large head is rejected, but a small one is served.
        let (mut io, _ended) = server.connect();
        let _ = io.write_all(begin.as_bytes()).await;
        let mut line = [0; 13];
        io.read_exact(&mut line).await.unwrap();
        assert_eq!(&line, b"HTTP/1.1 431 ");
        let got = exchange(&server, b"GET /health HTTP/1.1\r\nHost: h\r\n\r\n").await;
        assert!(got.starts_with("HTTP/1.1 200 "), "{got}");
        // Requests already in progress can complete.
        let (mut io, _ended) = all.pop().unwrap();
        drop(all);
        io.write_all(b"\r\n\r\n").await.unwrap();
        io.read_exact(&mut line).await.unwrap();
        assert_eq!(&line, b"HTTP/1.1 200 ");
        settle().await;
        assert_eq!(server.node.heads.bytes(), 0);
    });
}

#[test]
fn large_bodies_share_per_core_limit() {
    run(async {
        let server = Server::new(Limits::default());
        let head = "POST /echo HTTP/1.1\r\nHost: h\r\nContent-Length: 1000001\r\n\r\n";
        let begin = format!("{head}{}", "b".repeat(1_000_000));
        let mut all = Vec::new();
        for _ in 0..134 {
            let (mut io, ended) = server.connect();
            io.write_all(begin.as_bytes()).await.unwrap();
            settle().await;
            all.push((io, ended));
        }
        let (mut io, _ended) = server.connect();
        let _ = io.write_all(begin.as_bytes()).await;
        let mut line = [0; 13];
        io.read_exact(&mut line).await.unwrap();
        assert_eq!(&line, b"HTTP/1.1 503 ");
        // A gateway client gets the error as JSON.
        let (mut io, _ended) = server.connect();
        let call = begin.replace("/echo", "/v3/kv/put");
        let _ = io.write_all(call.as_bytes()).await;
        let mut told = String::new();
        io.read_to_string(&mut told).await.unwrap();
        assert!(told.starts_with("HTTP/1.1 503 "), "{told}");
        assert!(
            told.contains("\r\n\r\n{\"code\":14,\"message\":\"too many large"),
            "{told}"
        );
        let small = b"POST /echo HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\n\r\nabc";
        let got = exchange(&server, small).await;
        assert!(got.starts_with("HTTP/1.1 200 "), "{got}");
        // Requests already in progress can complete.
        let (mut io, _ended) = all.pop().unwrap();
        drop(all);
        io.write_all(b"b").await.unwrap();
        io.read_exact(&mut line).await.unwrap();
        assert_eq!(&line, b"HTTP/1.1 200 ");
        settle().await;
        assert_eq!(server.node.bodies.bytes(), 0);
    });
}

/// Clients that poll occasionally reuse their connections, and would lose a request that raced with
/// an idle timeout.
#[test]
fn idle_keep_alive_connection_has_no_timeout() {
    run(async {
        let server = Server::new(Limits::default());
        let (mut io, _ended) = server.connect();
        for _ in 0..3 {
            let request = b"GET /health HTTP/1.1\r\nHost: h\r\n\r\n";
            io.write_all(request).await.unwrap();
            let mut answer = [0; 1024];
            let len = io.read(&mut answer).await.unwrap();
            assert!(answer[..len].starts_with(b"HTTP/1.1 200"), "{len}");
            tokio::time::sleep(Duration::from_secs(3600)).await;
        }
    });
}
