//! Tests of a client and a server connected back to back, and of a server fed invalid input.
#![allow(clippy::unwrap_used)]

use std::collections::HashMap;

use bytes::Bytes;

use super::*;
use crate::frame::{Head, WINDOW_MAX, flag};

mod broken;
mod malformed;
mod work;

/// A handler that records every event.
#[derive(Debug, Default)]
struct Notes {
    opened: Vec<(u32, String)>,
    ended: Vec<u32>,
    reset: Vec<(u32, u32)>,
    moved: usize,
    /// Withholds flow-control credit for received data.
    keep: bool,
    bodies: HashMap<u32, Vec<u8>>,
    trailers: Vec<(u32, String)>,
    too_large: Vec<u32>,
}

impl Handler for Notes {
    type Stream = ();

    fn opened(&mut self, id: u32, fields: Fields<'_>, end: bool) -> Result<(), Code> {
        if fields.is_too_large() {
            self.too_large.push(id);
            return Ok(());
        }
        let path = fields.get(b":path").ok_or(Code::PROTOCOL_ERROR)?;
        self.opened
            .push((id, String::from_utf8_lossy(path).into_owned()));
        if end {
            self.ended.push(id);
        }
        Ok(())
    }

    fn headers(&mut self, id: u32, _: &mut (), fields: Fields<'_>, end: bool) -> Result<(), Code> {
        if end {
            self.ended.push(id);
            let status = fields.get(b"grpc-status").unwrap_or_default();
            self.trailers
                .push((id, String::from_utf8_lossy(status).into_owned()));
        }
        Ok(())
    }

    fn data(&mut self, id: u32, _: &mut (), data: &[u8], end: bool) -> Result<usize, Code> {
        self.bodies.entry(id).or_default().extend_from_slice(data);
        if end {
            self.ended.push(id);
        }
        Ok(if self.keep { 0 } else { data.len() })
    }

    fn reset(&mut self, id: u32, (): (), code: Code, _: usize) {
        self.reset.push((id, code.0));
    }

    fn moved(&mut self, _: u32, (): &mut (), bytes: usize) {
        self.moved += bytes;
    }
}

struct Side {
    h2: Connection<()>,
    notes: Notes,
}

impl Side {
    fn new(role: Role, config: Config) -> Self {
        Self {
            h2: Connection::new(role, config),
            notes: Notes::default(),
        }
    }

    fn take(&mut self) -> Vec<u8> {
        let mut all = Vec::new();
        loop {
            self.h2.pump(&mut self.notes);
            let mut slices = [std::io::IoSlice::new(&[]); 8];
            let n = self.h2.output().slices(&mut slices);
            let before = all.len();
            slices[..n].iter().for_each(|s| all.extend_from_slice(s));
            let taken = all.len() - before;
            if taken == 0 {
                return all;
            }
            self.h2.sent(taken);
        }
    }

    fn hear(&mut self, bytes: &[u8], cut: usize) -> Result<(), ConnectionError> {
        for piece in bytes.chunks(cut) {
            self.h2.receive(piece, &mut self.notes)?;
        }
        Ok(())
    }
}

/// Exchanges bytes until neither side has output.
fn settle(client: &mut Side, server: &mut Side, cut: usize) {
    loop {
        let there = client.take();
        server.hear(&there, cut).unwrap();
        let back = server.take();
        client.hear(&back, cut).unwrap();
        if there.is_empty() && back.is_empty() {
            return;
        }
    }
}

fn pair() -> (Side, Side) {
    let client = Side::new(Role::Client, Config::default());
    (client, Side::new(Role::Server, Config::default()))
}

fn request_fields(path: &str) -> impl FnOnce(&mut Block<'_>) {
    move |block| {
        block.common(b":method", b"POST");
        block.common(b":scheme", b"http");
        block.common(b":path", path.as_bytes());
        block.common(b":authority", b"http://any:text");
        block.common(b"te", b"trailers");
    }
}

fn open(client: &mut Side, path: &str, end: bool) -> u32 {
    client.h2.open((), end, request_fields(path)).unwrap()
}

fn open_whole(client: &mut Side) -> u32 {
    let fields = request_fields("/call");
    client.h2.open_whole((), fields, b"request").unwrap()
}

fn answer(server: &mut Side, id: u32, body: Vec<u8>) {
    let head = |block: &mut Block<'_>| block.common(b":status", b"200");
    server.h2.headers_out(id, false, head).unwrap();
    server
        .h2
        .data_out(id, Bytes::from(body).into(), false)
        .unwrap();
    server
        .h2
        .trailers_out(id, &[(b"grpc-status", b"0", true)])
        .unwrap();
}

#[test]
fn repeated_header_block_means_what_the_table_says_now() {
    // A new status takes the place of the last in the table, so its second block has the same byte.
    let statuses = ["0", "0", "0", "5", "5", "5", "0", "14", "14", "5", "5"];
    let (mut client, mut server) = pair();
    let ids = statuses.map(|_| open_whole(&mut client));
    settle(&mut client, &mut server, usize::MAX);
    for (id, status) in ids.iter().zip(statuses) {
        let head = |block: &mut Block<'_>| block.common(b":status", b"200");
        server.h2.headers_out(*id, false, head).unwrap();
        let body = Bytes::from(id.to_string());
        server.h2.data_out(*id, body.into(), false).unwrap();
        let trailers = [(&b"grpc-status"[..], status.as_bytes(), true)];
        server.h2.trailers_out(*id, &trailers).unwrap();
    }
    settle(&mut client, &mut server, usize::MAX);
    let expected = ids.into_iter().zip(statuses.map(String::from));
    assert_eq!(client.notes.trailers, Vec::from_iter(expected));
    for id in ids {
        assert_eq!(client.notes.bodies[&id], id.to_string().as_bytes());
    }
    assert_eq!(client.h2.open_streams(), 0);
}

#[test]
fn whole_requests_end_in_any_order_and_in_any_way() {
    for cut in [1, 40, usize::MAX] {
        let (mut client, mut server) = pair();
        let [slow, cancelled, refused, large] = [(); 4].map(|()| open_whole(&mut client));
        for _ in 0..1000 {
            let id = open_whole(&mut client);
            settle(&mut client, &mut server, cut);
            assert_eq!(server.notes.bodies.remove(&id).unwrap(), b"request");
            answer(&mut server, id, b"quick".to_vec());
        }
        assert!(client.h2.reset_out(cancelled, Code::CANCEL).is_some());
        server.h2.reset_out(refused, Code::REFUSED_STREAM);
        answer(&mut server, large, vec![7; 100_000]);
        answer(&mut server, slow, b"slow".to_vec());
        let unanswered = open_whole(&mut client);
        settle(&mut client, &mut server, cut);
        assert_eq!(client.notes.trailers.len(), 1002);
        assert_eq!(client.notes.bodies[&slow], b"slow");
        assert_eq!(client.notes.bodies[&large].len(), 100_000);
        assert_eq!(client.notes.reset, [(refused, Code::REFUSED_STREAM.0)]);
        assert_eq!(server.notes.reset, [(cancelled, Code::CANCEL.0)]);
        assert!(server.notes.ended.contains(&unanswered));
        assert_eq!(client.h2.take_streams().len(), 1);
    }
}

#[test]
fn calls_survive_any_fragmentation() {
    for cut in [1, 5, 9, 100, 16_393, usize::MAX] {
        let (mut client, mut server) = pair();
        let sizes = [0usize, 1, 100, 16_384, 16_385, 70_000, 300_000];
        let ids: Vec<u32> = sizes
            .iter()
            .map(|size| {
                let id = open(&mut client, &format!("/call/{size}"), false);
                client
                    .h2
                    .data_out(id, Bytes::from(vec![7; *size]).into(), true)
                    .unwrap();
                id
            })
            .collect();
        settle(&mut client, &mut server, cut);
        for (id, size) in ids.iter().zip(sizes) {
            let body = server.notes.bodies.remove(id).unwrap_or_default();
            assert_eq!(body.len(), size, "cut {cut}");
            answer(&mut server, *id, body);
        }
        settle(&mut client, &mut server, cut);
        for (id, size) in ids.iter().zip(sizes) {
            assert_eq!(
                client.notes.bodies.remove(id).unwrap_or_default(),
                vec![7; size]
            );
        }
        assert_eq!(client.notes.trailers.len(), sizes.len());
        assert_eq!((client.h2.open_streams(), server.h2.open_streams()), (0, 0));
        assert_eq!(client.notes.opened.len() + client.notes.reset.len(), 0);
    }
}

#[test]
fn sending_respects_flow_control() {
    let (mut client, _) = pair();
    let config = Config {
        stream_window_bytes: 20_000,
        window_bytes: 65_535,
        ..Config::default()
    };
    let mut server = Side::new(Role::Server, config);
    server.notes.keep = true;
    let ids = [0; 5].map(|_| open(&mut client, "/big", false));
    settle(&mut client, &mut server, usize::MAX);
    for id in ids {
        client
            .h2
            .data_out(id, Bytes::from(vec![1; 30_000]).into(), true)
            .unwrap();
    }
    settle(&mut client, &mut server, usize::MAX);
    let got = |server: &Side| server.notes.bodies.values().map(Vec::len).sum::<usize>();
    assert_eq!(got(&server), 5 * 20_000, "no stream holds back another");
    assert_eq!(
        server.notes.bodies[&ids[0]].len(),
        20_000,
        "the stream's window"
    );
    assert_eq!(client.h2.queued(), 5 * 10_000);
    for _ in 0..20 {
        let bodies = std::mem::take(&mut server.notes.bodies);
        for (id, body) in bodies {
            server.h2.release(id, body.len());
        }
        settle(&mut client, &mut server, usize::MAX);
    }
    assert_eq!(client.h2.queued(), 0);
    assert_eq!(server.notes.ended.len(), 5);
    assert!(client.notes.moved > 0);
}

#[test]
fn unread_streams_release_connection_window() {
    let (mut client, mut server) = pair();
    server.notes.keep = true;
    // The total far exceeds the connection window, and the handler never releases any of it.
    for _ in 0..20 {
        for cancelled in [false, true] {
            let id = open(&mut client, "/call", false);
            let body = Bytes::from(vec![1; 500_000]);
            client.h2.data_out(id, body.into(), !cancelled).unwrap();
            settle(&mut client, &mut server, usize::MAX);
            assert_eq!(server.notes.bodies[&id].len(), 500_000);
            if cancelled {
                client.h2.reset_out(id, Code::CANCEL);
            } else {
                answer(&mut server, id, vec![]);
            }
            settle(&mut client, &mut server, usize::MAX);
            assert_eq!(server.h2.open_streams(), 0);
        }
    }
}

#[test]
fn initial_window_change_applies_to_open_streams() {
    let (mut client, mut server) = pair();
    let id = open(&mut client, "/call", true);
    settle(&mut client, &mut server, usize::MAX);
    // One SETTINGS frame sets the window to 10, then 100. The window is raised afterwards.
    let window = |n: u32| [&[0, 4][..], &n.to_be_bytes()].concat();
    let down = frame(kind::SETTINGS, 0, 0, &[window(10), window(100)].concat());
    server.hear(&down, usize::MAX).unwrap();
    let head = |block: &mut Block<'_>| block.common(b":status", b"200");
    server.h2.headers_out(id, false, head).unwrap();
    let waits = server
        .h2
        .data_out(id, Bytes::from(vec![1; 1000]).into(), true);
    assert_eq!(waits, Ok(900));
    server
        .hear(&frame(kind::SETTINGS, 0, 0, &window(5000)), 3)
        .unwrap();
    settle(&mut client, &mut server, usize::MAX);
    assert_eq!(client.notes.bodies[&id].len(), 1000);
    assert_eq!(server.h2.open_streams(), 0);
}

#[test]
fn reset_is_delivered_and_late_frames_ignored() {
    let (mut client, mut server) = pair();
    let id = open(&mut client, "/call", false);
    settle(&mut client, &mut server, usize::MAX);
    // Both sides end the stream at the same time, so each receives frames for a closed stream.
    assert!(client.h2.reset_out(id, Code::CANCEL).is_some());
    answer(&mut server, id, vec![1; 100]);
    settle(&mut client, &mut server, usize::MAX);
    assert!(client.notes.bodies.is_empty());
    assert_eq!((client.h2.open_streams(), server.h2.open_streams()), (0, 0));
    let id = open(&mut client, "/call", false);
    settle(&mut client, &mut server, usize::MAX);
    client.h2.reset_out(id, Code::CANCEL);
    settle(&mut client, &mut server, usize::MAX);
    assert_eq!(server.notes.reset, [(id, Code::CANCEL.0)]);
    assert!(server.h2.data_out(id, Bytes::new().into(), true).is_err());
}

#[test]
fn goaway_keeps_inflight_calls() {
    let (mut client, mut server) = pair();
    let first = open(&mut client, "/first", true);
    settle(&mut client, &mut server, usize::MAX);
    server.h2.leave();
    // Opened before the client has seen the GOAWAY.
    let second = open(&mut client, "/second", true);
    settle(&mut client, &mut server, usize::MAX);
    assert_eq!(server.notes.opened.len(), 2);
    assert!(client.h2.has_received_goaway());
    assert!(client.h2.open((), true, |_| {}).is_none());
    assert!(!server.h2.is_finished());
    answer(&mut server, first, vec![1]);
    answer(&mut server, second, vec![2]);
    settle(&mut client, &mut server, usize::MAX);
    assert!(server.h2.is_finished());
    assert_eq!(client.notes.trailers.len(), 2);
}

#[test]
fn large_headers_use_continuation_frames() {
    let (mut client, mut server) = pair();
    let long = "x".repeat(40_000);
    let id = open(&mut client, &format!("/{long}"), true);
    settle(&mut client, &mut server, 1000);
    assert_eq!(server.notes.opened, [(id, format!("/{long}"))]);
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    let head = Head {
        len: payload.len(),
        kind,
        flags,
        stream,
    };
    head.write(&mut out);
    out.extend_from_slice(payload);
    out
}

/// POST of `/a`, without Huffman.
const HEADERS: &[u8] = &[0x83, 0x86, 0x44, 2, b'/', b'a'];

/// Encodes a literal field up to the start of its `len`-byte value.
fn literal_of(len: usize) -> Vec<u8> {
    let mut out = vec![0x00, 1, b'x', 0x7f];
    let mut rest = len - 127;
    while rest >= 128 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
    out
}

/// Feeds `frames` to a server after a valid handshake. Returns the codes of its stream resets, or
/// the connection error.
fn hear(frames: &[Vec<u8>]) -> Result<Vec<u32>, Code> {
    let mut server = Side::new(Role::Server, Config::default());
    server.hear(PREFACE, 24).unwrap();
    server.hear(&frame(kind::SETTINGS, 0, 0, &[]), 9).unwrap();
    server.take();
    for frame in frames {
        server
            .hear(frame, usize::MAX)
            .map_err(|broken| broken.code)?;
    }
    let said = server.take();
    let mut resets = Vec::new();
    let mut rest = &said[..];
    while let Some(head) = Head::read(rest) {
        let payload = &rest[9..9 + head.len];
        if head.kind == kind::RST_STREAM {
            resets.push(u32::from_be_bytes(payload.try_into().unwrap()));
        }
        rest = &rest[9 + head.len..];
    }
    Ok(resets)
}

/// Name, input frames and expected result.
type Case = (&'static str, Vec<Vec<u8>>, Result<Vec<u32>, Code>);

#[test]
fn repeated_fields_follow_a_changing_table() {
    let [mut client, mut server] =
        [Role::Client, Role::Server].map(|role| Side::new(role, Config::default()));
    let mut heads: HashMap<&str, Encoded> = HashMap::new();
    let paths = ["/a", "/a", "/a", "/b", "/a", "/b", "/a"];
    for path in paths {
        let fields = |block: &mut Block<'_>| {
            block.common(b":method", b"POST");
            block.common(b":scheme", b"http");
            block.common(b":path", path.as_bytes());
        };
        let head = heads.entry(path).or_default();
        client
            .h2
            .open((), true, |block| block.repeated(head, fields));
    }
    server.hear(&client.take(), 100).unwrap();
    assert_eq!(
        Vec::from_iter(server.notes.opened.iter().map(|it| &it.1)),
        paths
    );
}
