//! Connection shutdown, timeouts and fairness.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use http2::frame::{flag, kind};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use engine::env::activity::{Activity, Class};
use engine::env::scheduler::Scheduler;
use engine::env::turn;

use super::*;
use crate::admission::CallKind;
use crate::grpc::{Inbound, Metadata, Outbound, Reply, Service, Status};

#[test]
fn draining_finishes_calls_ends_streams_and_closes() {
    run(async {
        let server = server();
        let (io, ended) = server.connect();
        let mut client = client(io).await;
        let (watch, mut watching) = client.send_request(request(WATCH, &[]), false).unwrap();
        watching.send_data(framed(b"w"), false).unwrap();
        let mut body = watch.await.unwrap().into_body();
        body.data().await.unwrap().unwrap();
        let (txn, mut send) = client.send_request(request(TXN, &[]), false).unwrap();
        send.send_data(framed(b""), true).unwrap();
        settle().await;

        let begun = tokio::time::Instant::now();
        server.drain.begin();
        assert!(body.data().await.is_none());
        let trailers = body.trailers().await.unwrap().unwrap();
        assert_eq!(trailers["grpc-status"], "14");
        assert_eq!(trailers["grpc-message"], "etcdserver: server stopped");
        assert_eq!(begun.elapsed(), Duration::ZERO);
        // The call that never finishes is cut off at the drain timeout.
        ended.await.unwrap().unwrap();
        assert!(begun.elapsed() >= server.node.limits.drain_timeout);
        assert!(txn.await.is_err());
    });
}

/// A client gets its last responses even if it writes again before reading them.
#[test]
fn connection_lingers_after_goaway() {
    run(async {
        let server = server();
        let (mut io, ended) = server.connect();
        io.write_all(http2::frame::PREFACE).await.unwrap();
        io.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).await.unwrap();
        settle().await;
        server.drain.begin();
        settle().await;
        // The server's last frame so far is the PING that precedes the final GOAWAY.
        let mut said = [0; 1000];
        let len = io.read(&mut said).await.unwrap();
        let ping = &said[len - 17..len];
        assert_eq!(ping[3], http2::frame::kind::PING);
        let mut pong = ping.to_vec();
        pong[4] = http2::frame::flag::ACK;
        io.write_all(&pong).await.unwrap();
        let mut rest = Vec::new();
        io.read_to_end(&mut rest).await.unwrap();
        assert_eq!(rest[3], http2::frame::kind::GOAWAY);
        io.write_all(&pong).await.unwrap();
        settle().await;
        assert!(!ended.is_finished(), "closed under the client");
        drop(io);
        ended.await.unwrap().unwrap();
    });
}

#[test]
fn keepalive_closes_unresponsive_peer() {
    run(async {
        let server = server();
        let (io, ended) = server.connect();
        let (_send, connection) = h2::client::handshake(io).await.unwrap();
        let alive = tokio::task::spawn_local(connection);
        let begun = tokio::time::Instant::now();
        tokio::time::sleep(Duration::from_secs(24 * 3600)).await;
        assert!(!ended.is_finished(), "a client that answers pings is kept");
        // A frozen client whose connection stays open.
        let (io, frozen) = server.connect();
        let (_send, connection) = h2::client::handshake(io).await.unwrap();
        let mut connection = Box::pin(connection);
        let moment = Duration::from_millis(1);
        let _ = tokio::time::timeout(moment, connection.as_mut()).await;
        let error = frozen.await.unwrap().unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::TimedOut);
        assert!(begun.elapsed() > Duration::from_secs(26 * 3600));
        drop(connection);
        alive.abort();
    });
}

#[test]
fn incomplete_handshake_or_frame_times_out() {
    run(async {
        let server = server();
        let limits = &server.node.limits;
        let preface = http2::frame::PREFACE.to_vec();
        let greeting = [&preface[..], &SETTINGS].concat();
        // Nothing after the preface; half a frame; a header block without END_HEADERS.
        let header_list = [0, 0, 1, 1, 0, 0, 0, 0, 1, 0x83];
        let cases = [
            (preface, limits.handshake_timeout),
            ([&greeting[..], &[0, 0]].concat(), limits.frame_timeout),
            ([&greeting[..], &header_list].concat(), limits.frame_timeout),
        ];
        for (bytes, timeout) in cases {
            let (mut io, ended) = server.connect();
            let begun = tokio::time::Instant::now();
            io.write_all(&bytes).await.unwrap();
            // Incomplete input does not keep the connection alive.
            let error = ended.await.unwrap().unwrap_err();
            assert_eq!(error.kind(), std::io::ErrorKind::TimedOut);
            assert!(begun.elapsed() >= timeout);
            assert!(begun.elapsed() < timeout + Duration::from_secs(1));
        }
        // An idle client that has sent its SETTINGS stays connected.
        let (mut io, ended) = server.connect();
        io.write_all(&greeting).await.unwrap();
        tokio::time::sleep(Duration::from_secs(3600)).await;
        assert!(!ended.is_finished());
    });
}

#[test]
fn slow_frame_within_timeout_is_accepted() {
    run(async {
        let server = server();
        let (mut io, ended) = server.connect();
        io.write_all(http2::frame::PREFACE).await.unwrap();
        io.write_all(&SETTINGS).await.unwrap();
        for _ in 0..10 {
            // A 17-byte frame of unknown type, sent one byte every three seconds.
            for byte in [0, 0, 8, 200, 0, 0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8] {
                io.write_all(&[byte]).await.unwrap();
                tokio::time::sleep(Duration::from_secs(3)).await;
            }
        }
        assert!(!ended.is_finished());
    });
}

thread_local! {
    /// A clock for turns, which advances only by the simulated cost of each call.
    static WORKED_NS: Cell<u64> = const { Cell::new(0) };
}

/// Each call costs 0.1 ms and responds with the number of calls served before it.
struct Work(Cell<u64>);

impl crate::admission::Cluster for Work {}

impl Service for Work {
    async fn unary(&self, method: Method, _: Bytes, _: &Metadata) -> Result<Reply, Status> {
        WORKED_NS.set(WORKED_NS.get() + 100_000);
        let before = self.0.replace(self.0.get() + 1);
        if method == Method::KvTxn {
            // Simulates a call that continues on another core.
            tokio::task::yield_now().await;
        }
        // Padded because the client treats many tiny frames as an attack.
        Ok(Reply::from_pieces([format!("{before:1000}").into()]))
    }

    async fn stream(&self, _: Method, _: Inbound, _: Outbound, _: &Metadata) -> Result<(), Status> {
        Ok(())
    }
}

/// A call's size does not predict its CPU cost.
#[test]
fn expensive_calls_yield_to_other_connections() {
    for path in [RANGE, TXN] {
        run(async {
            let (service, time) = (Work(Cell::new(0)), TestTime::new());
            let node = crate::grpc::context::Node::new(service, time, Limits::default());
            let connect = || {
                let (near, io) = tokio::io::duplex(1 << 20);
                let (node, drain) = (node.clone(), crate::net::drain::Drain::new());
                let scheduler = Scheduler::new(|| WORKED_NS.get());
                let served = crate::grpc::conn::serve(node, b"", io, None.into(), drain, None);
                let mut served = Box::pin(served);
                tokio::task::spawn_local(std::future::poll_fn(move |cx| {
                    scheduler.resume();
                    scheduler.run(Class::Short, Activity::Request, || served.as_mut().poll(cx))
                }));
                client(near)
            };
            let (busy, other) = (connect().await, connect().await);
            settle().await;
            let begun = tokio::time::Instant::now();
            let many: Vec<_> = (0..255)
                .map(|_| {
                    let busy = busy.clone();
                    tokio::task::spawn_local(async move {
                        call(&busy, path, &[], framed(b"")).await.unwrap()
                    })
                })
                .collect();
            // Let the busy client write first.
            tokio::task::yield_now().await;
            let answer = call(&other, PUT, &[], framed(b"")).await.unwrap();
            let told = String::from_utf8(answer.message().to_vec()).unwrap();
            let before: u32 = told.trim().parse().unwrap();
            // Allow a few turns for the tasks between the client and the server.
            assert!(before < 100, "{before} calls of another were before it");
            for call in many {
                assert_eq!(call.await.unwrap().status().0, "0");
            }
            // Reading from the busy socket paused while calls were pending, and must resume.
            let more = call(&busy, path, &[], framed(b"")).await.unwrap();
            assert_eq!((more.status().0, begun.elapsed()), ("0", Duration::ZERO));
        });
    }
}

/// Answers gets at once, a put once it is told to, and no transaction, which costs 1 ms.
struct HeldWrites(Rc<tokio::sync::Notify>);

impl crate::admission::Cluster for HeldWrites {}

impl Service for HeldWrites {
    fn classify(&self, method: Method, _: &[u8]) -> CallKind {
        CallKind {
            write_operations: match method {
                Method::KvPut => Some(0),
                Method::KvTxn => Some(5),
                _ => None,
            },
            ..CallKind::default()
        }
    }

    async fn unary(&self, method: Method, _: Bytes, _: &Metadata) -> Result<Reply, Status> {
        if method == Method::KvPut {
            self.0.notified().await;
        } else if method == Method::KvTxn {
            WORKED_NS.set(WORKED_NS.get() + 1_000_000);
            std::future::pending::<()>().await;
        }
        Ok(Reply::from_pieces([Bytes::new()]))
    }

    async fn stream(&self, _: Method, _: Inbound, _: Outbound, _: &Metadata) -> Result<(), Status> {
        Ok(())
    }
}

/// Serves one connection, and calls `after_turn` with the time that each of its turns has taken.
fn serve_in_turns(service: HeldWrites, after_turn: impl Fn(u64) + 'static) -> DuplexStream {
    let node = crate::grpc::context::Node::new(service, TestTime::new(), Limits::default());
    let ((near, io), drain) = (tokio::io::duplex(1 << 20), crate::net::drain::Drain::new());
    let served = crate::grpc::conn::serve(node, b"", io, None.into(), drain, None);
    let (mut served, scheduler) = (Box::pin(served), Scheduler::new(|| WORKED_NS.get()));
    tokio::task::spawn_local(std::future::poll_fn(move |cx| {
        scheduler.resume();
        let began_ns = WORKED_NS.get();
        let polled = scheduler.run(Class::Short, Activity::Request, || served.as_mut().poll(cx));
        after_turn(WORKED_NS.get() - began_ns);
        polled
    }));
    near
}

/// A flood that a busy core slows down finds room in the window, and so never queues.
#[test]
fn connection_steps_back_only_while_it_has_a_write_in_the_window() {
    for (put_bytes, class) in [(100, Class::Short), (40_000, Class::Writers)] {
        run(async {
            let (commit, next_class) = (Rc::default(), Rc::new(Cell::new(Class::Short)));
            let noted = next_class.clone();
            let note = move |_| noted.set(turn::next_class(Activity::Request));
            let client = client(serve_in_turns(HeldWrites(Rc::clone(&commit)), note)).await;
            let class_after_a_get = async || {
                call(&client, RANGE, &[], framed(b"")).await.unwrap();
                next_class.get()
            };
            let (writer, put) = (client.clone(), framed(&vec![0; put_bytes]));
            let put = tokio::task::spawn_local(async move { call(&writer, PUT, &[], put).await });
            settle().await;
            assert_eq!(class_after_a_get().await, class);
            commit.notify_one();
            put.await.unwrap().unwrap();
            assert_eq!(class_after_a_get().await, Class::Short);
        });
    }
}

#[test]
fn turn_ends_soon_among_large_transactions_that_wait_for_their_commit() {
    run(async {
        let turns_ns = Rc::new(RefCell::new(Vec::new()));
        let noted = turns_ns.clone();
        let note = move |took_ns| noted.borrow_mut().push(took_ns);
        let client = client(serve_in_turns(HeldWrites(Rc::default()), note)).await;
        settle().await;
        for writer in vec![client.clone(); 32] {
            tokio::task::spawn_local(async move { call(&writer, TXN, &[], framed(b"")).await });
        }
        while turns_ns.borrow().iter().sum::<u64>() < 32_000_000 {
            settle().await;
        }
        assert_eq!(turns_ns.borrow().iter().max(), Some(&2_000_000));
    });
}

/// As with grpc-go, a client that pings too often gets a GOAWAY with `too_many_pings`.
#[test]
fn excessive_pings_get_goaway() {
    run(async {
        let server = server();
        let (mut io, ended) = server.connect();
        let ping = [0, 0, 8, 6, 0, 0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8];
        let wire = [
            &b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..],
            &[0, 0, 0, 4, 0, 0, 0, 0, 0],
        ];
        io.write_all(&wire.concat()).await.unwrap();
        for _ in 0..3 {
            io.write_all(&ping).await.unwrap();
            settle().await;
        }
        assert!(!ended.is_finished());
        io.write_all(&ping).await.unwrap();
        let mut said = Vec::new();
        io.read_to_end(&mut said).await.unwrap();
        assert!(said.ends_with(b"too_many_pings"), "{said:?}");
        assert!(ended.await.unwrap().is_err());
    });
}

/// Clients ping during a long response to estimate the bandwidth-delay product, so every frame of
/// the response must clear the ping strikes.
#[test]
fn pings_during_long_response_are_allowed() {
    run(async {
        let server = server();
        let (mut io, ended) = server.connect();
        let mut block = Vec::new();
        for (name, value) in [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", RANGE),
            (":authority", "h"),
            ("content-type", "application/grpc"),
        ] {
            literal(&mut block, name, value);
        }
        let mut said = http2::frame::PREFACE.to_vec();
        // A window of 4,000 bytes for each stream.
        said.extend(frame(kind::SETTINGS, 0, 0, &[0, 4, 0, 0, 15, 160]));
        said.extend(frame(kind::HEADERS, flag::END_HEADERS, 1, &block));
        let body = framed(&[7; 50_000]);
        let mut pieces = body.chunks(10_000).peekable();
        while let Some(piece) = pieces.next() {
            let end = pieces.peek().map_or(flag::END_STREAM, |_| 0);
            said.extend(frame(kind::DATA, end, 1, piece));
        }
        io.write_all(&said).await.unwrap();
        let (mut heard, mut read) = (0, vec![0; 8_000]);
        for _ in 0..10 {
            settle().await;
            heard += io.read(&mut read).await.unwrap();
            let mut said = frame(kind::WINDOW_UPDATE, 0, 1, &4_000u32.to_be_bytes());
            said.extend(frame(kind::PING, 0, 0, b"how far?"));
            io.write_all(&said).await.unwrap();
        }
        settle().await;
        assert!(!ended.is_finished(), "sent away after {heard} bytes");
        assert!(heard > 40_000, "{heard}");
    });
}
