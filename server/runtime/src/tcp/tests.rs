//! Tests coalescing, backpressure and shutdown of a [`CoalescedStream`] against blocking sockets.
#![allow(clippy::unwrap_used)]

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream as Blocking};
use std::os::unix::net::UnixStream;
use std::thread;

use futures::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::executor::Executor;
use crate::timer::{Sleep, within};

/// Runs `body` on each driver backend with a stream and its blocking peer socket.
fn with_pair(body: impl AsyncFn(CoalescedStream, Blocking)) {
    for executor in Executor::of_each_backend() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        executor.block_on(async {
            let ours = CoalescedStream::connect(addr).await.unwrap();
            let (peer, _) = listener.accept().unwrap();
            body(ours, peer).await;
        });
    }
}

#[test]
fn small_writes_are_buffered_until_flush() {
    with_pair(async |mut ours, mut peer| {
        for i in 0..100u8 {
            ours.write_all(&[i; 10]).await.unwrap();
        }
        peer.set_nonblocking(true).unwrap();
        let mut got = [0; 4096];
        let early = peer.read(&mut got).unwrap_err();
        assert_eq!(early.kind(), io::ErrorKind::WouldBlock);
        ours.flush().await.unwrap();
        peer.set_nonblocking(false).unwrap();
        assert_eq!(
            peer.read(&mut got).unwrap(),
            1000,
            "one piece, as one send made it"
        );
        assert_eq!(&got[990..1000], &[99; 10]);
    });
}

#[test]
fn writes_of_any_size_arrive_in_order() {
    let sizes = [1usize, 9, 255, 4096, 16_383, 16_384, 70_000, 300_000, 3];
    let total: usize = sizes.iter().sum::<usize>() * 20;
    with_pair(async |mut ours, mut peer| {
        let reader = thread::spawn(move || {
            let mut all = Vec::new();
            peer.read_to_end(&mut all).unwrap();
            all
        });
        let mut next = 0u32;
        for _ in 0..20 {
            for size in sizes {
                let piece: Vec<u8> = (next..).take(size).map(|i| (i % 251) as u8).collect();
                next += size as u32;
                ours.write_all(&piece).await.unwrap();
                if size == 4096 {
                    ours.flush().await.unwrap();
                }
            }
        }
        ours.shutdown().await.unwrap();
        let all = reader.join().unwrap();
        assert_eq!(all.len(), total);
        assert!(
            all.iter()
                .enumerate()
                .all(|(i, b)| *b == (i as u32 % 251) as u8)
        );
    });
}

#[test]
fn small_read_buffer_loses_no_data() {
    with_pair(async |mut ours, mut peer| {
        let sent: Vec<u8> = (0..200_000u32).map(|i| (i % 249) as u8).collect();
        let copy = sent.clone();
        let writer = thread::spawn(move || peer.write_all(&copy));
        let mut got = Vec::new();
        let mut small = [0; 777];
        loop {
            match ours.read(&mut small).await.unwrap() {
                0 => break,
                n => got.extend_from_slice(&small[..n]),
            }
        }
        writer.join().unwrap().unwrap();
        assert!(got == sent);
    });
}

#[test]
fn unread_bytes_are_returned_first() {
    with_pair(async |mut ours, mut peer| {
        peer.write_all(b"PRI * HTTP/2").unwrap();
        let mut start = [0; 3];
        ours.read_exact(&mut start).await.unwrap();
        ours.unread(&start);
        let mut all = [0; 12];
        ours.read_exact(&mut all).await.unwrap();
        assert_eq!(&all, b"PRI * HTTP/2");
    });
}

#[test]
fn closed_peer_gives_eof_and_write_errors() {
    with_pair(async |mut ours, peer| {
        drop(peer);
        let mut got = [0; 8];
        assert_eq!(ours.read(&mut got).await.unwrap(), 0, "end of stream");
        let mut failed = false;
        for _ in 0..100 {
            failed |= ours.write_all(&[0; 32 << 10]).await.is_err();
            failed |= ours.flush().await.is_err();
        }
        assert!(failed, "writing to nobody must be reported");
        let _ = ours.shutdown().await;
    });
}

/// Begins a read and abandons it, as a connection does that waits for requests.
fn await_input(stream: &mut CoalescedStream) {
    assert!(stream.read_u8().now_or_never().is_none());
}

#[test]
fn flushed_bytes_arrive_although_the_stream_is_dropped_at_once() {
    with_pair(async |mut ours, mut peer| {
        await_input(&mut ours);
        ours.write_all(b"flushed").await.unwrap();
        ours.flush().await.unwrap();
        ours.write_all(b" and not").await.unwrap();
        drop(ours);
        // It gets the same descriptor.
        let _other = UnixStream::pair().unwrap();
        Sleep::new(Duration::ZERO).await;
        assert_eq!(io::read_to_string(&mut peer).unwrap(), "flushed");
    });
}

/// Flushes pieces until one is not wholly sent. Returns the bytes whose flush has succeeded.
async fn fill(ours: &mut CoalescedStream) -> Vec<u8> {
    let mut flushed = Vec::new();
    sockopt::set_socket_send_buffer_size(&ours.socket, 1).unwrap();
    await_input(ours);
    while ours.gathered.is_empty() {
        let piece = Vec::from_iter((flushed.len()..).take(15_001).map(|at| (at % 251) as u8));
        ours.write_all(&piece).await.unwrap();
        if let Some(result) = ours.flush().now_or_never() {
            result.unwrap();
            flushed.extend(piece);
        }
        Sleep::new(Duration::ZERO).await;
    }
    flushed
}

#[test]
fn flushed_bytes_leave_a_full_socket_without_another_flush() {
    with_pair(async |ours, peer| {
        // A Unix socket takes a part of the last piece, and TCP may take none.
        let (near, far) = UnixStream::pair().unwrap();
        let near = CoalescedStream::new(near.into()).unwrap();
        for (mut ours, peer) in [(ours, peer.into()), (near, far.into())] {
            let flushed = fill(&mut ours).await;
            let (mut peer, mut got) = (CoalescedStream::new(peer).unwrap(), vec![0; flushed.len()]);
            let read = within(Duration::from_secs(120), peer.read_exact(&mut got));
            read.await.expect("the rest is sent").unwrap();
            assert!(got == flushed);
        }
    });
}

#[test]
fn flushed_bytes_arrive_although_the_stream_is_dropped_with_a_full_socket() {
    with_pair(async |_, _| {
        let (near, far) = UnixStream::pair().unwrap();
        let mut ours = CoalescedStream::new(near.into()).unwrap();
        let flushed = fill(&mut ours).await;
        drop(ours);
        let mut peer = CoalescedStream::new(far.into()).unwrap();
        let mut got = Vec::new();
        peer.read_to_end(&mut got).await.unwrap();
        assert!(
            got.starts_with(&flushed),
            "{} of {} bytes",
            got.len(),
            flushed.len()
        );
    });
}

#[test]
fn stream_that_is_dropped_with_a_full_socket_closes_and_sends_nothing_else() {
    with_pair(async |mut ours, peer| {
        fill(&mut ours).await;
        Sleep::new(Duration::ZERO).await;
        drop(ours);
        let (mut peer, mut got) = (CoalescedStream::new(peer.into()).unwrap(), Vec::new());
        peer.read_to_end(&mut got).await.unwrap();
        assert!(!got.is_empty() && (0..).zip(got).all(|(at, byte)| byte == (at % 251) as u8));
    });
}

#[test]
fn sends_on_many_streams_reach_their_own_sockets() {
    with_pair(async |_, _| {
        let mut pairs = Vec::new();
        for number in 0..150 {
            let (ours, peer) = UnixStream::pair().unwrap();
            let mut ours = CoalescedStream::new(ours.into()).unwrap();
            await_input(&mut ours);
            ours.write_u16(number).await.unwrap();
            ours.flush().await.unwrap();
            pairs.push((number, ours, (number % 3 > 0).then_some(peer)));
        }
        Sleep::new(Duration::ZERO).await;
        for (number, mut ours, peer) in pairs {
            let Some(mut peer) = peer else {
                ours.write_u8(0).await.unwrap();
                assert!(ours.flush().await.is_err(), "{number} has no peer");
                continue;
            };
            let mut got = [0; 4];
            assert_eq!(peer.read(&mut got).unwrap(), 2);
            assert_eq!(got[..2], number.to_be_bytes());
        }
    });
}
