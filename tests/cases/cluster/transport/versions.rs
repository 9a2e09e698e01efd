//! Members of other peer protocol versions, played by the test in the place of a third member.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use bytes::BufMut;
use testkit::client::{pb, run};
use testkit::limit::WAIT_TIMEOUT;
use testkit::process::Process;
use testkit::target::{Kind, Launch, Target};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{EXISTING, prepare};
use crate::cluster::unstarted::write;
use crate::cluster::{ask, connect};

/// Frame kinds.
const ANSWER: u8 = 3;
const REFUSAL: u8 = 4;

const REMEDY: &str = "upgrade one release at a time, or stop all members";

/// Starts the first two of three members.
fn two_of_three() -> Vec<Target> {
    let mut targets = prepare(&[], &Launch::default(), |_| {});
    Target::restart_all(&mut targets[..2]).unwrap();
    targets
}

/// The third member's ID, and its hello to the first.
async fn hello(targets: &[Target], oldest: u16, newest: u16) -> (u64, Vec<u8>) {
    let (client, request) = (connect(&targets[0]).await, pb::MemberListRequest::default());
    let list: pb::MemberListResponse = ask(&client, "Cluster/MemberList", &request).await;
    let is_third = |it: &&pb::Member| it.peer_urls == [targets[2].peer_url()];
    let from = list.members.iter().find(is_third).unwrap().id;
    let header = list.header.unwrap();
    let mut bytes = b"STOAPEER".to_vec();
    // Core, shards and level follow the version.
    for short in [newest, 0, 3, engine::level::LEVEL] {
        bytes.put_u16_le(short);
    }
    // The timers and the run ID follow the IDs.
    for long in [
        header.cluster_id,
        from,
        header.member_id,
        (1000 << 32) + 100,
        1,
    ] {
        bytes.put_u64_le(long);
    }
    bytes.put_u32_le(oldest.into());
    bytes.put_u32_le(crc32c::crc32c(&bytes));
    (from, bytes)
}

/// Sends `hello`, and returns the kind and payload of the first frame that comes back.
async fn greet(mut io: impl AsyncRead + AsyncWrite + Unpin, hello: &[u8]) -> (u8, Vec<u8>) {
    io.write_all(hello).await.unwrap();
    io.flush().await.unwrap();
    let mut payload = vec![0; io.read_u32_le().await.unwrap() as usize];
    let mut head = [0; 12];
    io.read_exact(&mut head).await.unwrap();
    io.read_exact(&mut payload).await.unwrap();
    (head[4], payload)
}

async fn upgraded(target: &Target) -> TcpStream {
    let mut io = TcpStream::connect(target.peer_addr()).await.unwrap();
    let request = "GET /raft/stoa HTTP/1.1\r\nHost: a\r\nSec-WebSocket-Version: 13\r\n\
                   Sec-WebSocket-Key: a\r\n\r\n";
    io.write_all(request.as_bytes()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(io.read_u8().await.unwrap());
    }
    assert!(head.starts_with(b"HTTP/1.1 101 "));
    io
}

/// Waits until a line of the log has all of `parts`.
fn wait_for_log(target: &Target, parts: &[&str]) {
    let begun = std::time::Instant::now();
    let has_all = |line: &str| parts.iter().all(|part| line.contains(part));
    while !target.process().log_text().lines().any(has_all) {
        assert!(begun.elapsed() < WAIT_TIMEOUT, "never logged: {parts:?}");
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
}

#[test]
#[ignore = "tests/run system"]
fn older_release_is_refused_with_the_remedy() {
    let targets = two_of_three();
    let (from, (kind, why)) = run(async {
        let (from, hello) = hello(&targets, 6, 6).await;
        (from, greet(upgraded(&targets[0]).await, &hello).await)
    });
    let cause = format!("member {from:x} speaks peer protocol 6");
    // FAILED_PRECONDITION, which does not stop the caller.
    assert_eq!((kind, why[0]), (REFUSAL, 9));
    assert!(String::from_utf8_lossy(&why).contains(&cause));
    wait_for_log(&targets[0], &["refused a peer connection", &cause, REMEDY]);
    write(&targets[0], "k");
}

#[test]
#[ignore = "tests/run system"]
fn newer_release_with_common_protocol_is_accepted() {
    let targets = two_of_three();
    run(async {
        let (_, both) = hello(&targets, 7, 1000).await;
        let (kind, welcome) = greet(upgraded(&targets[0]).await, &both).await;
        assert_eq!((kind, &welcome[10..12]), (ANSWER, &[8, 0][..]));
        let (_, later) = hello(&targets, 999, 1000).await;
        let (kind, why) = greet(upgraded(&targets[0]).await, &later).await;
        assert_eq!(kind, REFUSAL);
        assert!(String::from_utf8_lossy(&why).contains("speaks peer protocol 999"));
    });
}

/// Answers requests for the members at `target`'s address, as a member of protocol 6 does.
fn play_protocol_6(target: &Target) {
    let listener = TcpListener::bind(target.peer_addr()).unwrap();
    std::thread::spawn(move || {
        for mut io in listener.incoming().flatten() {
            let lines = BufReader::new(&io).lines().map_while(Result::ok);
            lines.take_while(|line| !line.is_empty()).for_each(drop);
            let ours = "X-Etcd-Cluster-ID: 1\r\nX-Stoa-Shards: 3\r\nX-Stoa-Level: 8\r\n\
                        X-Stoa-Protocol: 6";
            let _ = write!(io, "HTTP/1.1 200 OK\r\n{ours}\r\n\r\n[{{\"id\":1}}]");
        }
    });
}

#[test]
#[ignore = "tests/run system"]
fn cluster_of_an_older_release_is_not_joined() {
    let targets = prepare(&[], &Launch::default(), |_| {});
    play_protocol_6(&targets[2]);
    let mut newcomer = Target::prepare(Kind::Stoa(3), &[EXISTING]).unwrap();
    newcomer.set_members(&[newcomer.named_url(), targets[2].named_url()]);
    let mut process = Process::spawn(&mut newcomer.command(), &newcomer.log_path()).unwrap();
    process.wait_for_line(REMEDY, 0, WAIT_TIMEOUT).unwrap();
    assert!(!newcomer.store_dir().exists());
}
