//! Per-client memory limits, and isolation between clients.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use http2::frame::{flag, kind};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};

use super::*;

#[test]
fn non_reading_client_is_bounded_and_isolated() {
    run(async {
        let server = Server::new(Limits {
            core_unread_bytes_max: 1 << 20,
            ..Limits::default()
        });
        let mut lazy = server.client().await;
        let mut kept = Vec::new();
        for _ in 0..50 {
            let (response, mut send) = lazy.send_request(request(SNAPSHOT, &[]), false).unwrap();
            send.send_data(framed(b""), true).unwrap();
            kept.push((response, send));
        }
        settle().await;
        // Messages are 64 KiB. Each stream blocks at 256 KiB, and all of them at 4 MiB since the
        // core is far over its budget.
        let queued = server.seen.sent.get() * (64 << 10);
        assert!(
            queued <= (4 << 20) + (50 + 2) * (64 << 10) + (64 << 10),
            "{queued}"
        );
        assert!(queued > 1 << 20, "the streams did run: {queued}");

        let other = server.client().await;
        let answer = call(&other, RANGE, &[], framed(b"x")).await.unwrap();
        assert_eq!(answer.message(), "x");

        let before = server.seen.sent.get();
        drop(kept);
        settle().await;
        assert_eq!(server.seen.open.get(), 0);
        assert!(server.seen.sent.get() <= before + 50);
    });
}

#[test]
fn unread_responses_throttle_only_their_connection() {
    run(async {
        let server = server();
        let lazy = server.client().await;
        let mut kept = Vec::new();
        for _ in 0..100 {
            let mut lazy = lazy.clone();
            let (response, mut send) = lazy.send_request(request(PUT, &[]), false).unwrap();
            send.send_data(framed(b"1000000"), true).unwrap();
            kept.push(response);
        }
        settle().await;
        let begun = server.node.counters.method(Method::KvPut).received.get();
        assert!(
            (4..=6).contains(&begun),
            "{begun} answers of 1 MB are queued"
        );
        let reading = kept.into_iter().map(answer).map(tokio::task::spawn_local);
        for read in reading.collect::<Vec<_>>() {
            assert_eq!(read.await.unwrap().unwrap().message().len(), 1_000_000);
        }
    });
}

#[test]
fn partial_messages_share_one_limit() {
    run(async {
        let limits = Limits {
            core_partial_bytes_max: 1 << 20,
            ..Limits::default()
        };
        let server = Server::new(limits);
        let mut client = server.client().await;
        let mut kept = Vec::new();
        let half = framed(&vec![0; 1 << 20]).slice(..512 << 10);
        for _ in 0..8 {
            let mut ready = client.clone().ready().await.unwrap();
            let (response, mut send) = ready.send_request(request(RANGE, &[]), false).unwrap();
            send.send_data(half.clone(), false).unwrap();
            kept.push((response, send));
            settle().await;
        }
        client = client.ready().await.unwrap();
        let refused = server
            .node
            .counters
            .method(Method::KvRange)
            .handled(Code::ResourceExhausted);
        assert!(refused >= 5, "{refused}");
        drop(kept);
        settle().await;
        let answer = call(&client, RANGE, &[], framed(&vec![1; 1 << 20]))
            .await
            .unwrap();
        assert_eq!(answer.status(), ("0", ""));
    });
}

#[test]
fn expanding_headers_are_spread_over_turns() {
    run(async {
        let server = server();
        let (mut io, _ended) = server.connect();
        let mut said = http2::frame::PREFACE.to_vec();
        said.extend(SETTINGS);
        // Index a 4 KB field. Each call references it 12 times in a frame of 40 bytes.
        let path = b"/etcdserverpb.KV/Compact";
        let mut begin = vec![0x83, 0x86, 0x01, 1, b'a', 0x04, path.len() as u8];
        begin.extend_from_slice(path);
        for n in 0..1000u32 {
            let mut list = begin.clone();
            if n == 0 {
                list.extend_from_slice(&[0x40, 1, b'x', 0x7f, 0x80 | 50, 30]);
                list.extend_from_slice(&[b'v'; 127 + 50 + 30 * 128]);
            }
            list.extend_from_slice(&[0xbe; 12]);
            said.extend(&(list.len() as u32).to_be_bytes()[1..]);
            said.extend([1, 5]);
            said.extend((n * 2 + 1).to_be_bytes());
            said.extend(list);
        }
        let writer = tokio::task::spawn_local(async move {
            io.write_all(&said).await.unwrap();
            let mut sink = Vec::new();
            let _ = tokio::time::timeout(Duration::from_secs(1), io.read_to_end(&mut sink)).await;
            sink
        });
        // The calls have no content type, so every one must get an error response.
        let sink = writer.await.unwrap();
        let mut rest = &sink[..];
        let mut answers = 0;
        while let Some(head) = http2::frame::Head::read(rest) {
            answers += usize::from(head.kind == http2::frame::kind::HEADERS);
            rest = &rest[http2::frame::HEAD_BYTES + head.len..];
        }
        assert_eq!(answers, 1000);
    });
}

#[test]
fn oversized_metadata_fails_only_its_call() {
    run(async {
        let server = server();
        let client = server.client().await;
        let long = "v".repeat(100 << 10);
        let headers = [("x-long", &*long)];
        let answer = call(&client, RANGE, &headers, framed(b"hello"));
        assert_eq!(answer.await.unwrap().message(), "hello");
        // Exceed the header list limit, first with one field and then with many.
        let (longer, many) = ("v".repeat(3 << 20), vec![("x-long", &*long); 20]);
        for headers in [vec![("x-long", &*longer)], many] {
            let answer = call(&client, RANGE, &headers, framed(b"hello"));
            let answer = answer.await.unwrap();
            assert_eq!(answer.http, 431);
            assert_eq!(answer.status(), ("8", "header list is too large"));
        }
        let answer = call(&client, RANGE, &[], framed(b"hello"));
        assert_eq!(answer.await.unwrap().message(), "hello");
    });
}

/// A socket that blocks all writes until its gate opens, then accepts everything.
struct Gated {
    io: tokio::io::DuplexStream,
    gate: Rc<Gate>,
}

#[derive(Default)]
struct Gate {
    is_open: Cell<bool>,
    waker: Cell<Option<Waker>>,
}

impl Gate {
    fn set(&self, open: bool) {
        self.is_open.set(open);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl AsyncRead for Gated {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for Gated {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        if !self.gate.is_open.get() {
            self.gate.waker.set(Some(cx.waker().clone()));
            return Poll::Pending;
        }
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// The server stops reading while its output is full. It must resume even if the socket then
/// accepts the whole output at once.
#[test]
fn reading_resumes_after_output_drains() {
    run(async {
        let server = server();
        let (mut near, io) = tokio::io::duplex(64 << 20);
        let gate = Rc::new(Gate::default());
        let gated = Gated {
            io,
            gate: gate.clone(),
        };
        let _ended = server.run(gated);
        let mut said = http2::frame::PREFACE.to_vec();
        said.extend(frame(kind::SETTINGS, 0, 0, &[]));
        // Each error response echoes the unknown method's name.
        let name = "x".repeat(10_000);
        let path = format!("/etcdserverpb.KV/{name}");
        let mut block = Vec::new();
        let fields = [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", &path),
            (":authority", "h"),
            ("content-type", "application/grpc"),
        ];
        for (name, value) in fields {
            literal(&mut block, name, value);
        }
        for id in (1..400).step_by(2) {
            let flags = flag::END_STREAM | flag::END_HEADERS;
            said.extend(frame(kind::HEADERS, flags, id, &block));
        }
        near.write_all(&said).await.unwrap();
        settle().await;
        let ping = frame(kind::PING, 0, 0, b"the last");
        // Wakes the connection, which does not read it: too much is unsent.
        near.write_all(&ping).await.unwrap();
        settle().await;
        gate.set(true);
        settle().await;
        near.write_all(&ping).await.unwrap();
        settle().await;
        let mut heard = vec![0; 64 << 20];
        let mut len = 0;
        let quiet = Duration::from_secs(1);
        while let Ok(n) = tokio::time::timeout(quiet, near.read(&mut heard[len..])).await {
            len += n.unwrap();
        }
        assert!(len > 1 << 20, "{len} bytes wait for the client");
        let pongs = heard[..len].windows(8).filter(|w| w == b"the last").count();
        assert_eq!(pongs, 2, "pings that were answered");
    });
}
