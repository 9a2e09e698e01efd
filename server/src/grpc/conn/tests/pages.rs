//! Header memory limits of non-gRPC requests over HTTP/2.

use std::future::pending;
use std::rc::Rc;

use crate::grpc::context::Node;
use crate::net::drain::Drain;

use super::*;

#[test]
fn the_heads_of_pages_are_bounded_one_by_one_and_together() {
    run(async {
        let limits = Limits {
            partial_bytes_max: 1 << 20,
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
        tokio::task::spawn_local(crate::grpc::conn::serve(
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
        let held = node.shared.partial();
        assert!((512 << 10..=2 << 20).contains(&held), "{held}");
        let (too_long, _body) = ask(20 << 10).await;
        drop(open);
        settle().await;
        assert_eq!(node.shared.partial(), 0);
        assert_eq!(too_long.await.unwrap().status(), 431);
    });
}
