//! Tests of header forwarding and client disconnect detection.
#![allow(clippy::unwrap_used)]

use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::grpc::{Code, Inbound, Limits, Metadata, Method, Outbound, Reply, Service, Status};
use crate::testing::{Server, run};

/// Fails every call with an error that echoes its metadata.
#[derive(Debug)]
struct Parrot;

impl crate::admission::Cluster for Parrot {}

impl Service for Parrot {
    async fn unary(&self, _: Method, _: Bytes, said: &Metadata) -> Result<Reply, Status> {
        let token = said.token().unwrap_or("none").to_owned();
        let text = format!(
            "{token}, {}, {}",
            said.require_leader,
            said.deadline_ns.is_some()
        );
        Err(Status::new(Code::NotFound, text))
    }

    async fn stream(
        &self,
        _: Method,
        _: Inbound,
        _: Outbound,
        said: &Metadata,
    ) -> Result<(), Status> {
        Err(Status::new(
            Code::NotFound,
            said.token().unwrap_or("none").to_owned(),
        ))
    }
}

#[test]
fn headers_become_call_metadata() {
    run(async {
        for (path, headers, told) in [
            ("kv/range", "", "none, false, false"),
            (
                "kv/range",
                "Authorization: t0k.en\r\n",
                "t0k.en, false, false",
            ),
            (
                "kv/range",
                "authorization: Bearer t0k.en\r\n",
                "t0k.en, false, false",
            ),
            (
                "kv/range",
                "Grpc-Metadata-Token: t0k.en\r\n",
                "t0k.en, false, false",
            ),
            (
                "kv/range",
                "Grpc-Metadata-hasleader: true\r\n",
                "none, true, false",
            ),
            (
                "kv/range",
                "Grpc-Timeout: 9S\r\nToken: other\r\n",
                "none, false, true",
            ),
            ("watch", "Authorization: t0k.en\r\n", "t0k.en"),
            (
                "maintenance/snapshot",
                "Authorization: t0k.en\r\n",
                "t0k.en",
            ),
        ] {
            let server = Server::of(Parrot, Limits::default());
            let (mut io, _ended) = server.connect();
            let head =
                format!("POST /v3/{path} HTTP/1.1\r\nHost: h\r\nConnection: close\r\n{headers}");
            let wire = format!("{head}Content-Length: 2\r\n\r\n{{}}");
            io.write_all(wire.as_bytes()).await.unwrap();
            let mut answer = String::new();
            io.read_to_string(&mut answer).await.unwrap();
            assert!(answer.starts_with("HTTP/1.1 404 "), "{answer}");
            assert!(
                answer.contains(&format!("\"{told}\"")),
                "{headers}: {answer}"
            );
        }
    });
}

#[test]
fn http_1_0_stream_is_not_chunked() {
    run(async {
        let server = Server::new(Limits::default());
        let (mut io, ended) = server.connect();
        let wire = "POST /v3/watch HTTP/1.0\r\nConnection: keep-alive\r\n\
            Content-Length: 2\r\n\r\n{}";
        io.write_all(wire.as_bytes()).await.unwrap();
        let mut answer = String::new();
        io.read_to_string(&mut answer).await.unwrap();
        ended.await.unwrap().unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        assert!(
            !head.contains("chunked") && head.contains("Connection: close"),
            "{head}"
        );
        assert!(
            body.starts_with("{\"result\":") && body.ends_with("}\n"),
            "{body:?}"
        );
    });
}

/// Never answers. Counts the calls that have begun, and each open one holds a clone of the count.
#[derive(Debug, Default)]
struct Mute(std::rc::Rc<std::cell::Cell<usize>>);

impl Mute {
    async fn wait<T>(&self) -> T {
        let begun = self.0.clone();
        begun.update(|count| count + 1);
        pending().await
    }
}

impl crate::admission::Cluster for Mute {}

impl Service for Mute {
    async fn unary(&self, _: Method, _: Bytes, _: &Metadata) -> Result<Reply, Status> {
        self.wait().await
    }

    async fn stream(&self, _: Method, _: Inbound, _: Outbound, _: &Metadata) -> Result<(), Status> {
        self.wait().await
    }
}

#[test]
fn disconnect_after_pipelined_data_cancels_call() {
    run(async {
        for path in ["lock/lock", "watch"] {
            let server = Server::of(Mute::default(), Limits::default());
            let (mut io, ended) = server.connect();
            let head = format!("POST /v3/{path} HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n");
            io.write_all(format!("{head}\r\n{{}}").as_bytes())
                .await
                .unwrap();
            io.write_all(&vec![b'x'; 100 << 10]).await.unwrap();
            drop(io);
            let _ = ended.await.unwrap();
            let begun = &server.node.service.0;
            assert_eq!(
                (begun.get(), std::rc::Rc::strong_count(begun)),
                (1, 1),
                "{path}"
            );
        }
    });
}

/// An incomplete message ties up the core's shared budget.
#[test]
fn incomplete_large_message_times_out() {
    run(async {
        let server = Server::of(Mute::default(), Limits::default());
        let (mut io, ended) = server.connect();
        let head = "POST /v3/watch HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n";
        let begun = format!("{head}2\r\n{{}}\r\n100000\r\n{{\"create_request\":{{\"key\":\"");
        io.write_all(begun.as_bytes()).await.unwrap();
        io.write_all(&vec![b'A'; 200 << 10]).await.unwrap();
        let ended = tokio::time::timeout(Duration::from_secs(3600), ended).await;
        assert!(ended.is_ok(), "it is still kept after an hour");
    });
}

/// Answers with 4 MiB, and says when the gateway has taken all of that.
#[derive(Debug, Default)]
struct Lavish(std::sync::Arc<tokio::sync::Notify>);

struct Watched(Vec<u8>, std::sync::Arc<tokio::sync::Notify>);

impl AsRef<[u8]> for Watched {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.1.notify_one();
    }
}

impl crate::admission::Cluster for Lavish {}

impl Service for Lavish {
    async fn unary(&self, _: Method, _: Bytes, _: &Metadata) -> Result<Reply, Status> {
        let pair = proto::mvccpb::KeyValue {
            value: vec![b'v'; 4096].into(),
            ..Default::default()
        };
        let response = proto::etcdserverpb::RangeResponse {
            kvs: vec![pair; 1024],
            ..Default::default()
        };
        let encoded = prost::Message::encode_to_vec(&response);
        Ok(Bytes::from_owner(Watched(encoded, self.0.clone())).into())
    }

    async fn stream(&self, _: Method, _: Inbound, _: Outbound, _: &Metadata) -> Result<(), Status> {
        pending().await
    }
}

#[test]
fn response_is_not_translated_for_a_client_that_has_left() {
    run(async {
        let server = Server::of(Lavish::default(), Limits::default());
        let (mut io, _) = server.connect();
        let request = "POST /v3/kv/range HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\n{}";
        io.write_all(request.as_bytes()).await.unwrap();
        let taken = server.node.service.0.clone();
        // Only a spawned task takes turns with the server's.
        let client = tokio::task::spawn_local(async move {
            taken.notified().await;
            io.shutdown().await.unwrap();
            io.read_to_end(&mut Vec::new()).await.unwrap()
        });
        assert_eq!(client.await.unwrap(), 0);
    });
}
