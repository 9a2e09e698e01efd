//! Clients that never read large responses or never finish requests. Their memory use is bounded
//! per client and in total, other clients are served, and the memory is released afterwards.
#![allow(clippy::unwrap_used, clippy::print_stderr)]

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use testkit::client::{Client, frame, pair, pb, put_op, range_op, run, txn};
use testkit::raw::{ACK, END_STREAM, Raw, kind, setting};
use testkit::target::{Kind, Target};
use testkit::wait;

const RANGE: &str = "/etcdserverpb.KV/Range";
const PUT: &str = "/etcdserverpb.KV/Put";
const TXN: &str = "/etcdserverpb.KV/Txn";

/// Allowed memory growth under attack. Well above the server's limits, since building a response
/// holds several copies of it.
const GROWTH_MB: u64 = 900;

fn rss_mb(target: &Target) -> u64 {
    target.process().usage().unwrap().rss_bytes >> 20
}

/// Stores `mb` values of a megabyte below `large/`.
async fn fill(client: &Client, mb: usize) {
    let value = Bytes::from(vec![b'v'; 1 << 20]);
    for n in 0..mb {
        let put = pb::PutRequest {
            key: format!("large/{n:02}").into(),
            value: value.clone(),
            ..Default::default()
        };
        client.put(&put).await.unwrap();
    }
}

/// A request for the first `mb` values.
fn ask(mb: usize) -> Bytes {
    frame(&pb::RangeRequest {
        key: "large/".into(),
        range_end: format!("large/{mb:02}").into(),
        ..Default::default()
    })
}

/// Checks that another client's small and large calls complete within the client timeout.
async fn others_are_served(addr: SocketAddr, mb: usize) {
    let client = Client::connect(addr).await.unwrap();
    client.put_pair("small", "1").await.unwrap();
    let range = pb::RangeRequest {
        key: "large/".into(),
        range_end: format!("large/{mb:02}").into(),
        ..Default::default()
    };
    let answer: pb::RangeResponse = client.unary(RANGE, &range).await.unwrap();
    assert_eq!(answer.kvs.len(), mb);
    let large = pb::PutRequest {
        key: "other".into(),
        value: vec![b'o'; 1 << 20].into(),
        ..Default::default()
    };
    client.put(&large).await.unwrap();
}

/// Waits until the server has shrunk to `mb`.
fn shrinks_to(target: &Target, mb: u64) {
    wait::until(|| {
        let kept = rss_mb(target);
        wait::check(kept <= mb, format!("{kept} MB are kept"))
    });
}

fn server() -> Target {
    Target::start(Kind::Stoa(2), &[]).unwrap()
}

/// A client with the maximum frame size lets megabytes queue up, then reads them all.
#[test]
#[ignore = "tests/run system"]
fn large_response_completes_after_client_pause() {
    let target = server();
    let addr = target.addr();
    run(async { fill(&Client::connect(addr).await.unwrap(), 40).await });
    for window in [1_500_000, 3 << 20, 9_000_000] {
        let settings = [
            (setting::INITIAL_WINDOW_SIZE, window),
            (setting::MAX_FRAME_SIZE, (1 << 24) - 1),
        ];
        for _ in 0..5 {
            let mut raw = Raw::connect(addr, &settings).unwrap();
            raw.window(0, 64 << 20).unwrap();
            let stream = raw.call(RANGE, &ask(40), true).unwrap();
            // These sleeps are the client behavior under test, not synchronization.
            std::thread::sleep(Duration::from_millis(300));
            raw.ping(*b"are you ").unwrap();
            std::thread::sleep(Duration::from_millis(100));
            let (bytes, reset) = raw.read_to_end(stream).unwrap();
            assert!(bytes > 40 << 20, "{bytes} bytes, reset {reset:?}");
        }
    }
}

#[test]
#[ignore = "tests/run system"]
fn unread_responses_are_bounded_per_connection() {
    let target = server();
    let addr = target.addr();
    run(async { fill(&Client::connect(addr).await.unwrap(), 5).await });
    let before = rss_mb(&target);
    let mut raw = Raw::connect(addr, &[(setting::INITIAL_WINDOW_SIZE, 0)]).unwrap();
    let mut one = Raw::connect(addr, &[(setting::INITIAL_WINDOW_SIZE, 1)]).unwrap();
    for _ in 0..400 {
        raw.call(RANGE, &ask(5), true).unwrap();
        one.call(RANGE, &ask(5), true).unwrap();
    }
    for raw in [&mut raw, &mut one] {
        raw.ping(*b"all read").unwrap();
        raw.read_to_pong(*b"all read", false).unwrap();
    }
    run(others_are_served(addr, 5));
    let grown = rss_mb(&target).saturating_sub(before);
    eprintln!("800 unread answers of 5 MB: the server grew by {grown} MB");
    assert!(grown < 300, "{grown} MB");
    // A stream that is read still gets its response.
    raw.window(1, 64 << 20).unwrap();
    raw.window(0, 64 << 20).unwrap();
    let (bytes, reset) = raw.read_to_end(1).unwrap();
    assert_eq!((bytes > 5 << 20, reset), (true, None));
    drop((raw, one));
    shrinks_to(&target, before + 150);
}

/// Clients that have just received small responses request one large value many times. Some
/// connections land on a core that must fetch it from another.
#[test]
#[ignore = "tests/run system"]
fn repeated_reads_of_large_value_use_bounded_memory() {
    const CALLS: u32 = 200;
    let target = server();
    let addr = target.addr();
    run(async {
        let client = Client::connect(addr).await.unwrap();
        client.put_pair("small", "1").await.unwrap();
        fill(&client, 1).await;
    });
    let one = |key: &'static str| {
        frame(&pb::RangeRequest {
            key: key.into(),
            ..Default::default()
        })
    };
    let before = rss_mb(&target);
    let mut idle = Vec::new();
    for _ in 0..8 {
        let mut raw = Raw::connect(addr, &[(setting::INITIAL_WINDOW_SIZE, 0)]).unwrap();
        for _ in 0..40 {
            let stream = raw.call(RANGE, &one("small"), true).unwrap();
            raw.window(stream, 1 << 20).unwrap();
            raw.read_to_end(stream).unwrap();
        }
        let first = raw.call(RANGE, &one("large/00"), true).unwrap();
        for _ in 1..CALLS {
            raw.call(RANGE, &one("large/00"), true).unwrap();
        }
        raw.ping(*b"all read").unwrap();
        raw.read_to_pong(*b"all read", false).unwrap();
        idle.push((raw, first));
    }
    run(others_are_served(addr, 1));
    let grown = rss_mb(&target).saturating_sub(before);
    eprintln!("8 x {CALLS} unread answers of 1 MB: the server grew by {grown} MB");
    assert!(grown < 300, "{grown} MB");
    // Clients that read get every response, including those evicted in the meantime.
    for (mut raw, first) in idle.into_iter().take(2) {
        raw.window(0, 1 << 30).unwrap();
        for n in 0..CALLS {
            raw.window(first + 2 * n, 4 << 20).unwrap();
        }
        let (mut ended, mut bytes) = (0, 0);
        while ended < CALLS {
            let frame = raw.read().unwrap();
            assert_ne!(frame.kind, kind::RST_STREAM, "a call was reset");
            match frame.kind {
                kind::DATA => bytes += frame.payload.len(),
                kind::HEADERS => ended += u32::from(frame.flags & END_STREAM),
                _ => {}
            }
        }
        assert!(bytes > (CALLS as usize) << 20, "{bytes} bytes");
    }
}

/// The writes arrive together, before any response has shown the server how large they are.
#[test]
#[ignore = "tests/run system"]
fn unread_write_responses_do_not_copy_values() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let addr = target.addr();
    run(async { fill(&Client::connect(addr).await.unwrap(), 1).await });
    let read = range_op(pb::RangeRequest {
        key: "large/00".into(),
        ..Default::default()
    });
    let mut ops = vec![read; 3];
    ops.push(put_op(pair("written", "1")));
    let body = frame(&txn(ops));
    let mut burst: Vec<u8> = Vec::new();
    for stream in (1..600).step_by(2) {
        burst.extend(testkit::raw::open(stream, TXN));
        burst.extend(testkit::raw::frame(kind::DATA, END_STREAM, stream, &body));
    }
    let before = rss_mb(&target);
    let mut raw = Raw::connect(addr, &[(setting::INITIAL_WINDOW_SIZE, 0)]).unwrap();
    raw.send(&burst).unwrap();
    while raw.read().unwrap().kind != kind::HEADERS {}
    // This put is ordered after every write of the burst that has started.
    run(async {
        let client = Client::connect(addr).await.unwrap();
        client.put_pair("small", "1").await.unwrap();
    });
    let grown = rss_mb(&target).saturating_sub(before);
    eprintln!("300 unread answers of 3 MB to writes: the server grew by {grown} MB");
    assert!(grown < 100, "{grown} MB");
}

#[test]
#[ignore = "tests/run system"]
fn unread_responses_are_bounded_across_connections() {
    let target = server();
    let addr = target.addr();
    run(async { fill(&Client::connect(addr).await.unwrap(), 20).await });
    let before = rss_mb(&target);
    let mut idle = Vec::new();
    for n in 0..100 {
        // Half accept no data; the others only the initial window.
        let window = [0, 65_535][n % 2];
        let mut raw = Raw::connect(addr, &[(setting::INITIAL_WINDOW_SIZE, window)]).unwrap();
        for _ in 0..10 {
            raw.call(RANGE, &ask(20), true).unwrap();
        }
        idle.push(raw);
    }
    let mut most = 0;
    for _ in 0..3 {
        run(others_are_served(addr, 20));
        most = most.max(rss_mb(&target).saturating_sub(before));
        for raw in &mut idle {
            // Request again; this fails if the server has closed the connection.
            let _ = raw.call(RANGE, &ask(20), true);
        }
    }
    eprintln!("100 clients that take nothing of 20 MB: the server grew by {most} MB");
    assert!(most < GROWTH_MB, "{most} MB");
    drop(idle);
    shrinks_to(&target, before + 250);
}

#[test]
#[ignore = "tests/run release"]
fn partial_messages_are_bounded_across_connections() {
    let target = server();
    let addr = target.addr();
    run(async { fill(&Client::connect(addr).await.unwrap(), 5).await });
    let before = rss_mb(&target);
    let whole = frame(&pb::PutRequest {
        key: "unfinished".into(),
        value: vec![b'u'; 1 << 20].into(),
        ..Default::default()
    });
    let mut open = Vec::new();
    for _ in 0..60 {
        let mut raw = Raw::connect(addr, &[]).unwrap();
        for _ in 0..40 {
            raw.call(PUT, &whole[..whole.len() - 1], false).unwrap();
        }
        open.push(raw);
    }
    for raw in &mut open {
        raw.ping(*b"all read").unwrap();
        raw.read_to_pong(*b"all read", false).unwrap();
    }
    let grown = rss_mb(&target).saturating_sub(before);
    eprintln!("2,400 unfinished messages of 1 MB: the server grew by {grown} MB");
    assert!(grown < GROWTH_MB, "{grown} MB");
    run(others_are_served(addr, 5));
    drop(open);
    shrinks_to(&target, before + 150);
}

/// A call rejected by this limit reports the reason.
#[test]
#[ignore = "tests/run system"]
fn excess_partial_message_is_rejected() {
    let target = server();
    let mut raw = Raw::connect(target.addr(), &[]).unwrap();
    let part = vec![0; 512 << 10];
    let begun = [&[0, 0, 0x18, 0, 0][..], &part].concat();
    // This client ignores that the server narrows its streams' windows.
    for _ in 0..320 {
        raw.call(PUT, &begun, false).unwrap();
    }
    raw.ping(*b"all read").unwrap();
    let mut refused = false;
    loop {
        let frame = raw.read().unwrap();
        match frame.kind {
            kind::HEADERS => refused = true,
            kind::PING if frame.flags & ACK != 0 => break,
            _ => {}
        }
    }
    assert!(refused, "160 MB of unfinished messages on one connection");
}
