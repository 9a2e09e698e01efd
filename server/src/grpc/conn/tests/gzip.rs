//! Calls whose messages are compressed.

use super::*;

fn gzipped(message: &[u8]) -> Bytes {
    use std::io::Write;
    let mut encoder =
        flate2::write::GzEncoder::new(vec![1, 0, 0, 0, 0], flate2::Compression::new(6));
    encoder.write_all(message).unwrap();
    let mut out = encoder.finish().unwrap();
    let len = (out.len() - 5) as u32;
    out[1..5].copy_from_slice(&len.to_be_bytes());
    out.into()
}

fn ungzipped(frame: &[u8]) -> Vec<u8> {
    assert_eq!(frame[0], 1, "compressed");
    crate::grpc::message::inflate(&frame[5..], usize::MAX)
        .unwrap()
        .to_vec()
}

const GZIP: (&str, &str) = ("grpc-encoding", "gzip");

/// Covers long-lived streams, and handlers that never read their messages.
#[test]
fn messages_held_by_streams_do_not_block_others() {
    const MAX: usize = 1 << 20;
    let message = vec![b'1'; 60_000];
    for (path, message) in [(WATCH, gzipped(&message)), (KEEP_ALIVE, framed(&message))] {
        run(async {
            let server = Server::new(Limits {
                core_partial_bytes_max: MAX,
                ..Limits::default()
            });
            let others = server.client().await;
            let mut open = Vec::new();
            for _ in 0..50 {
                let mut client = server.client().await.ready().await.unwrap();
                let request = request(path, &[GZIP]);
                let (response, mut send) = client.send_request(request, false).unwrap();
                send.send_data(message.clone(), false).unwrap();
                open.push((response, send));
                settle().await;
                let small = call(&others, RANGE, &[], framed(b"7")).await.unwrap();
                assert_eq!(small.status(), ("0", ""), "{path}");
                let held = server.node.admission.requests.bytes();
                assert!(held <= MAX + message.len(), "{held} are held");
            }
        });
    }
}

#[test]
fn gzip_requests_get_gzip_responses() {
    run(async {
        let server = server();
        let client = server.client().await;
        let text = b"hello ".repeat(1000);
        let answer = call(&client, RANGE, &[GZIP], gzipped(&text)).await.unwrap();
        assert_eq!(answer.headers["grpc-encoding"], "gzip");
        assert_eq!(ungzipped(&answer.body), text);
        assert!(answer.body.len() < 200);
        // A client may declare gzip and still send uncompressed messages.
        let answer = call(&client, RANGE, &[GZIP], framed(b"hello"))
            .await
            .unwrap();
        assert_eq!(ungzipped(&answer.body), b"hello");
        // It may not compress without declaring gzip.
        let answer = call(&client, RANGE, &[], gzipped(b"hello")).await.unwrap();
        let said = "grpc: compressed flag set with identity or empty encoding";
        assert_eq!(answer.status(), ("13", said));

        let (watch, mut watching) = client
            .clone()
            .send_request(request(WATCH, &[GZIP]), false)
            .unwrap();
        watching.send_data(gzipped(b"first"), false).unwrap();
        let head = watch.await.unwrap();
        assert_eq!(head.headers()["grpc-encoding"], "gzip");
        let mut body = head.into_body();
        assert_eq!(ungzipped(&body.data().await.unwrap().unwrap()), b"first");
        watching.send_data(gzipped(b"second"), true).unwrap();
        assert_eq!(ungzipped(&body.data().await.unwrap().unwrap()), b"second");
    });
}

#[test]
fn gzip_bombs_fail_and_release_memory() {
    run(async {
        let server = Server::new(Limits {
            core_partial_bytes_max: 64 << 20,
            ..Limits::default()
        });
        let client = server.client().await;
        let bomb = gzipped(&vec![0; 16 << 20]);
        let calls: Vec<_> = (0..20)
            .map(|_| {
                let (client, bomb) = (client.clone(), bomb.clone());
                tokio::task::spawn_local(async move { call(&client, RANGE, &[GZIP], bomb).await })
            })
            .collect();
        for answer in calls {
            let answer = answer.await.unwrap().unwrap();
            let text = "grpc: received message after decompression larger than max 2097152";
            assert_eq!(answer.status(), ("8", text));
        }
        // Calls that never finish hold their decompressed requests, up to the core's limit.
        let large = gzipped(&vec![0; 2 << 20]);
        let mut refused = 0;
        for _ in 0..40 {
            let (client, large) = (client.clone(), large.clone());
            let answer = tokio::task::spawn_local(async move {
                call(&client, TXN, &[GZIP, ("grpc-timeout", "1M")], large).await
            });
            settle().await;
            refused += usize::from(answer.is_finished());
        }
        assert!(
            (5..=12).contains(&refused),
            "{refused} of 40 x 2 MiB in 64 MiB"
        );
    });
}

#[test]
fn an_evicted_lock_call_ends_and_frees_its_request() {
    const LOCK: &str = "/v3lockpb.Lock/Lock";
    let name = vec![b'n'; 700_000];
    for large in [gzipped(&name), framed(&name)] {
        run(async {
            let server = Server::new(Limits {
                core_partial_bytes_max: 1 << 20,
                ..Limits::default()
            });
            let client = server.client().await;
            let [evicted, ordinary] = [large.clone(), framed(b"name")].map(|body| {
                let client = client.clone();
                tokio::task::spawn_local(async move { call(&client, LOCK, &[GZIP], body).await })
            });
            // The virtual clock advances only when every task is idle.
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert_eq!(server.seen.open.get(), 2);
            let other = server.client().await;
            let served = call(&other, RANGE, &[], framed(&name[..500_000])).await;
            assert_eq!(served.unwrap().status(), ("0", ""));
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert_eq!(server.seen.open.get(), 1);
            assert_eq!(server.node.admission.requests.bytes(), 0);
            assert_eq!(evicted.await.unwrap().unwrap().status().0, "8");
            assert!(!ordinary.is_finished());
        });
    }
}
