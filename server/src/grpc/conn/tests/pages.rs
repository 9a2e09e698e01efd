//! Memory limits of non-gRPC requests over HTTP/2.

use std::future::pending;
use std::rc::Rc;

use futures::FutureExt;
use tokio::io::{AsyncWriteExt, DuplexStream};

use crate::grpc::conn::serve;
use crate::grpc::context::Node;
use crate::net::drain::Drain;

use super::*;

#[test]
fn http_headers_are_bounded_per_request_and_in_total() {
    run(async {
        let limits = Limits {
            core_partial_bytes_max: 1 << 20,
            ..Limits::default()
        };
        let node = Node::new(MockService::default(), TestTime::new(), limits);
        let (near, io) = tokio::io::duplex(1 << 20);
        // A handler that never responds.
        let pages = Rc::new(|head, io| -> std::pin::Pin<Box<dyn Future<Output = ()>>> {
            Box::pin(async move {
                let _held = (head, io);
                pending().await
            })
        });
        tokio::task::spawn_local(serve(
            node.clone(),
            b"",
            io,
            None.into(),
            Drain::new(),
            Some(pages),
        ));
        let mut client = client(near).await;
        let mut ask = async |bytes: usize| {
            let request = http::Request::post("https://stoa/v3/kv/range");
            let request = request.header("x", "x".repeat(bytes)).body(()).unwrap();
            client = client.clone().ready().await.unwrap();
            client.send_request(request, false).unwrap()
        };
        let mut open = Vec::new();
        for _ in 0..100 {
            open.push(ask(10 << 10).await);
        }
        settle().await;
        let held = node.admission.requests.bytes();
        assert!((512 << 10..=2 << 20).contains(&held), "{held}");
        let (too_long, _body) = ask(20 << 10).await;
        drop(open);
        settle().await;
        assert_eq!(node.admission.requests.bytes(), 0);
        assert_eq!(too_long.await.unwrap().status(), 431);
    });
}

/// Bytes that stayed charged to the connection would block all its later responses.
#[test]
fn aborted_response_releases_queued_bytes() {
    run(async {
        let node = Node::new(MockService::default(), TestTime::new(), Limits::default());
        let (near, io) = tokio::io::duplex(1 << 20);
        let (sender, written) = flume::bounded(1);
        // Sends more than the client's window, and less than it announces.
        let pages = Rc::new(move |_, mut io: DuplexStream| {
            let head = b"HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\n";
            let (response, sender) = ([&head[..], &[0; 200_000]].concat(), sender.clone());
            async move { sender.send(io.write_all(&response).await).unwrap() }.boxed_local()
        });
        tokio::task::spawn_local(serve(node, b"", io, None.into(), Drain::new(), Some(pages)));
        let client = client(near).await;
        for n in 0..50 {
            let request = http::Request::get("https://stoa/metrics").body(()).unwrap();
            let mut client = client.clone().ready().await.unwrap();
            let _unread = client.send_request(request, true).unwrap();
            settle().await;
            assert!(written.try_recv().is_ok(), "response {n} is blocked");
        }
    });
}
