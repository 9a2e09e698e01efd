//! The work per frame is bounded regardless of the number of streams.

use super::*;
use crate::frame::HEAD_BYTES;

/// Creates a server with `count` streams. If `waiting`, each has a response blocked by flow
/// control.
fn with_streams(count: u32, waiting: bool) -> Side {
    let mut server = Side::new(Role::Server, Config::default());
    server.hear(PREFACE, 24).unwrap();
    server.hear(&window_setting(0), usize::MAX).unwrap();
    for n in 0..count {
        let id = n * 2 + 1;
        let open = frame(kind::HEADERS, flag::END_HEADERS, id, HEADERS);
        server.hear(&open, usize::MAX).unwrap();
        if waiting {
            let body = Bytes::from_static(b"an answer");
            assert_eq!(server.h2.data_out(id, body.into(), false), Ok(9));
        }
    }
    server.take();
    server.h2.streams.looks.set(0);
    server
}

fn window_setting(window: u32) -> Vec<u8> {
    let setting = [&[0, 4][..], &window.to_be_bytes()].concat();
    frame(kind::SETTINGS, 0, 0, &setting)
}

fn window_update(id: u32, more: u32) -> Vec<u8> {
    frame(kind::WINDOW_UPDATE, 0, id, &more.to_be_bytes())
}

#[test]
fn settings_do_not_scan_streams() {
    for waiting in [false, true] {
        let mut server = with_streams(5000, waiting);
        for n in 0..1000 {
            // Toggle the initial window between 0 and 1. At 1, every stream could send a byte.
            server.hear(&window_setting(n % 2), usize::MAX).unwrap();
        }
        assert_eq!(server.h2.streams.looks.get(), 0, "waiting: {waiting}");
    }
}

#[test]
fn only_sendable_streams_are_visited() {
    let mut server = with_streams(5000, true);
    for _ in 0..10 {
        // Open the stream windows and close them again before anything is sent.
        server.hear(&window_setting(1), usize::MAX).unwrap();
        server.hear(&window_setting(0), usize::MAX).unwrap();
        server.take();
    }
    assert_eq!(server.h2.streams.looks.get(), 0, "none could send");
    server.hear(&window_setting(1), usize::MAX).unwrap();
    let said = server.take();
    assert_eq!(said.len(), HEAD_BYTES + 5000 * (HEAD_BYTES + 1));
    let looks = server.h2.streams.looks.get();
    assert!(looks <= 5000 * 2, "{looks} looks at 5000 streams that sent");
}

#[test]
fn streams_blocked_on_connection_window_are_not_scanned() {
    let mut server = with_streams(5000, true);
    // The 45,000 queued bytes fit the 65,535-byte connection window. The next responses exhaust it.
    server.hear(&window_setting(100), usize::MAX).unwrap();
    server.take();
    assert_eq!(server.h2.queued(), 0);
    for n in 0..5000 {
        let body = Bytes::from(vec![7; 50]);
        server.h2.data_out(n * 2 + 1, body.into(), false).unwrap();
    }
    server.take();
    assert!(server.h2.queued() > 200_000);
    server.h2.streams.looks.set(0);
    for _ in 0..1000 {
        server.hear(&window_update(0, 1), usize::MAX).unwrap();
        assert_eq!(server.take().len(), HEAD_BYTES + 1);
    }
    let looks = server.h2.streams.looks.get();
    assert!(looks <= 5 * 1000, "{looks} looks for 1000 frames of a byte");
}

#[test]
fn window_update_unblocks_stream() {
    let mut server = with_streams(3, true);
    server.hear(&window_update(3, 4), usize::MAX).unwrap();
    assert_eq!(server.take().len(), HEAD_BYTES + 4);
    // A window that SETTINGS made negative must become positive before the stream sends again.
    server.hear(&window_update(3, 100), usize::MAX).unwrap();
    assert_eq!(server.take().len(), HEAD_BYTES + 5);
    server.hear(&window_setting(5), usize::MAX).unwrap();
    assert_eq!(server.take().len(), HEAD_BYTES + 2 * (HEAD_BYTES + 5));
    server.hear(&window_setting(3), usize::MAX).unwrap();
    server.hear(&window_update(1, 2), usize::MAX).unwrap();
    assert_eq!(server.take().len(), HEAD_BYTES, "its window is 0");
    server.hear(&window_update(1, 1), usize::MAX).unwrap();
    assert_eq!(server.take().len(), HEAD_BYTES + 1);
    server.hear(&window_setting(1000), usize::MAX).unwrap();
    server.take();
    assert_eq!(server.h2.queued(), 0);
}

#[test]
fn settings_window_overflow_is_an_error() {
    let max = WINDOW_MAX as u32;
    let mut server = with_streams(3, false);
    server
        .hear(&window_update(3, max - 10), usize::MAX)
        .unwrap();
    server.hear(&window_setting(10), usize::MAX).unwrap();
    let broken = server.hear(&window_setting(11), usize::MAX).unwrap_err();
    assert_eq!(broken.code, Code::FLOW_CONTROL_ERROR);
    // A stream that has closed or used its extra credit cannot overflow.
    let mut server = with_streams(3, false);
    server
        .hear(&window_update(3, max - 10), usize::MAX)
        .unwrap();
    server.hear(&window_update(5, 9), usize::MAX).unwrap();
    let cancel = frame(kind::RST_STREAM, 0, 3, &[0, 0, 0, 8]);
    server.hear(&cancel, usize::MAX).unwrap();
    let body = Bytes::from_static(b"an answer");
    assert_eq!(server.h2.data_out(5, body.into(), false), Ok(0));
    server.hear(&window_setting(max), usize::MAX).unwrap();
}

#[test]
fn closed_streams_leave_send_queue() {
    let mut server = with_streams(0, false);
    server.hear(&window_setting(100_000), usize::MAX).unwrap();
    for n in 0..10_000u32 {
        let id = n * 2 + 1;
        let open = frame(kind::HEADERS, flag::END_HEADERS, id, HEADERS);
        server.hear(&open, usize::MAX).unwrap();
        // The first stream exhausts the connection window and stays at the front of the queue.
        let body = Bytes::from(vec![7; if n == 0 { 100_000 } else { 1000 }]);
        server.h2.data_out(id, body.into(), false).unwrap();
        server.take();
        if n == 0 {
            continue;
        }
        server.h2.begin_turn();
        let cancel = frame(kind::RST_STREAM, 0, id, &[0, 0, 0, 8]);
        server.hear(&cancel, usize::MAX).unwrap();
        assert!(server.h2.sending.queue_len() <= 200);
    }
}

#[test]
fn repeated_goaway_does_not_rescan_streams() {
    let mut client = Side::new(Role::Client, Config::default());
    client.hear(&frame(kind::SETTINGS, 0, 0, &[]), 9).unwrap();
    for _ in 0..5000 {
        open(&mut client, "/a", true);
    }
    client.take();
    client.h2.streams.looks.set(0);
    for last in (1..10_000u32).rev() {
        let leave = [last.to_be_bytes(), [0; 4]].concat();
        client.hear(&frame(kind::GOAWAY, 0, 0, &leave), 17).unwrap();
        assert_eq!(client.h2.open_streams() as u32, last.div_ceil(2));
    }
    assert_eq!(client.notes.reset.len(), 4999);
    let looks = client.h2.streams.looks.get();
    assert!(looks <= 30_000, "{looks} looks at 5000 streams");
}

/// Feeds `bytes` with a budget of `work_max` per turn and returns the number of turns.
fn hear_in_turns(server: &mut Side, bytes: &[u8], work_max: usize) -> usize {
    let (mut turns, mut rest) = (0, bytes);
    while !rest.is_empty() {
        turns += 1;
        server.h2.begin_turn();
        let n = server.h2.receive_some(rest, work_max, &mut server.notes);
        rest = &rest[n.unwrap()..];
        let most = work_max.saturating_add(200_000);
        assert!(server.h2.work() <= most, "{} in a turn", server.h2.work());
    }
    turns
}

#[test]
fn work_budget_splits_input_across_turns() {
    let mut bytes = PREFACE.to_vec();
    bytes.extend(frame(kind::SETTINGS, 0, 0, &[]));
    for n in 0..1000u32 {
        let id = n * 2 + 1;
        bytes.extend(frame(kind::HEADERS, flag::END_HEADERS, id, HEADERS));
        bytes.extend(frame(kind::DATA, flag::END_STREAM, id, b"a body"));
    }
    for work_max in [1, 100, 10_000, usize::MAX] {
        let mut server = Side::new(Role::Server, Config::default());
        let turns = hear_in_turns(&mut server, &bytes, work_max);
        assert_eq!(server.notes.opened.len(), 1000);
        assert_eq!(server.notes.ended.len(), 1000);
        assert!(server.notes.bodies.values().all(|body| body == b"a body"));
        match work_max {
            1 => assert_eq!(turns, 2001),
            usize::MAX => assert_eq!(turns, 1),
            100 => assert!(turns >= 1000, "a stream begins in each: {turns}"),
            _ => assert!(turns > 60, "{turns} turns of {work_max}"),
        }
    }
}

#[test]
fn headers_are_charged_at_decoded_size() {
    // Index a field of almost 4 KB, then send blocks that reference it 15 times each.
    let mut bytes = PREFACE.to_vec();
    bytes.extend(frame(kind::SETTINGS, 0, 0, &[]));
    let mut first = HEADERS.to_vec();
    first.extend_from_slice(&[0x40, 1, b'x', 0x7f, 0x80 | 50, 30]);
    first.extend_from_slice(&[b'v'; 127 + 50 + 30 * 128]);
    bytes.extend(frame(kind::HEADERS, flag::END_HEADERS, 1, &first));
    for n in 1..200u32 {
        let list = [HEADERS, &[0xbe; 15]].concat();
        let list = [&list[..2], &[0x04, 2, b'/', b'a'], &list[6..]].concat();
        bytes.extend(frame(kind::HEADERS, flag::END_HEADERS, n * 2 + 1, &list));
    }
    let mut server = Side::new(Role::Server, Config::default());
    let turns = hear_in_turns(&mut server, &bytes, 100_000);
    assert_eq!(server.notes.opened.len(), 200);
    let decoded = 199 * 15 * 4000;
    assert!(turns >= decoded / 200_000, "{turns} turns");
}

#[test]
fn rapid_reset_is_detected_across_turns() {
    let mut bytes = Vec::new();
    for n in 0..5000u32 {
        let id = n * 2 + 1;
        bytes.extend(frame(kind::HEADERS, flag::END_HEADERS, id, HEADERS));
        bytes.extend(frame(kind::RST_STREAM, 0, id, &[0, 0, 0, 8]));
    }
    let mut server = with_streams(0, false);
    let mut rest = &bytes[..];
    let broken = loop {
        server.h2.begin_turn();
        match server.h2.receive_some(rest, 10_000, &mut server.notes) {
            Ok(n) => rest = &rest[n..],
            Err(broken) => break broken,
        }
    };
    assert_eq!(broken.code, Code::ENHANCE_YOUR_CALM);
    // There is no limit on cancelling streams opened in an earlier turn.
    let mut server = with_streams(5000, false);
    for n in 0..5000u32 {
        server.h2.begin_turn();
        let cancel = frame(kind::RST_STREAM, 0, n * 2 + 1, &[0, 0, 0, 8]);
        let n = server.h2.receive_some(&cancel, 1, &mut server.notes);
        assert_eq!(n, Ok(cancel.len()));
    }
}

#[test]
fn unfinished_frames_have_stable_ids() {
    let mut server = with_streams(0, false);
    assert_eq!(server.h2.unfinished(), None);
    let ping = frame(kind::PING, 0, 0, &[0; 8]);
    server.hear(&ping[..3], 9).unwrap();
    let first = server.h2.unfinished();
    server.hear(&ping[3..9], 1).unwrap();
    assert!(first.is_some() && server.h2.unfinished() == first);
    server.hear(&[&ping[9..], &ping[..1]].concat(), 99).unwrap();
    assert_ne!(server.h2.unfinished(), first, "another one");
    server.hear(&ping[1..], 99).unwrap();
    assert_eq!(server.h2.unfinished(), None);
    server
        .hear(&frame(kind::HEADERS, 0, 1, HEADERS), 99)
        .unwrap();
    let block = server.h2.unfinished();
    server
        .hear(&frame(kind::CONTINUATION, 0, 1, b""), 99)
        .unwrap();
    assert!(block.is_some() && server.h2.unfinished() == block);
    server
        .hear(&frame(kind::CONTINUATION, 4, 1, b""), 99)
        .unwrap();
    assert_eq!(server.h2.unfinished(), None);
}

#[test]
fn open_header_block_is_bounded_and_droppable() {
    let config = Config {
        header_bytes_max: 1 << 20,
        ..Config::default()
    };
    let mut server = Side::new(Role::Server, config);
    server.hear(PREFACE, 24).unwrap();
    server.hear(&frame(kind::SETTINGS, 0, 0, &[]), 9).unwrap();
    // A value of 500,000 bytes, of which 300,000 arrive.
    let mut block = HEADERS.to_vec();
    block.extend(literal_of(500_000));
    block.extend_from_slice(&[b'v'; 300_000]);
    let mut pieces = block.chunks(16_384);
    let begin = frame(kind::HEADERS, flag::END_STREAM, 1, pieces.next().unwrap());
    server.hear(&begin, usize::MAX).unwrap();
    for piece in pieces {
        let more = frame(kind::CONTINUATION, 0, 1, piece);
        server.hear(&more, usize::MAX).unwrap();
    }
    assert!(server.h2.block_held() > 300_000);
    server.h2.drop_block();
    assert!(server.h2.block_held() < 32 << 10);
    for n in 0..20 {
        let last = u8::from(n == 19) * flag::END_HEADERS;
        let more = frame(kind::CONTINUATION, last, 1, &[b'v'; 10_000]);
        server.hear(&more, usize::MAX).unwrap();
    }
    assert_eq!(server.h2.block_held(), 0);
    assert_eq!(server.notes.too_large, [1]);
    let next = frame(kind::HEADERS, 5, 3, &[0x83, 0x86, 0x84]);
    server.hear(&next, usize::MAX).unwrap();
    assert_eq!(server.notes.opened.last(), Some(&(3, "/".to_owned())));
}

#[test]
fn empty_frame_flood_ends_connection() {
    let padding = [&[3][..], &[0; 3]].concat();
    let idle = [
        frame(kind::DATA, 0, 1, b""),
        frame(kind::DATA, flag::PADDED, 1, &padding),
        frame(kind::PRIORITY, 0, 1, &[0, 0, 0, 0, 9]),
        frame(0x42, 0, 1, b"of a later standard"),
    ];
    let max = Config::default().idle_frames_max;
    for frame_of in &idle {
        let mut server = with_streams(1, false);
        for _ in 0..max {
            server.hear(frame_of, usize::MAX).unwrap();
        }
        let broken = server.hear(frame_of, usize::MAX).unwrap_err();
        assert_eq!(broken.code, Code::ENHANCE_YOUR_CALM);
    }
    // No-op frames are unlimited when interleaved with useful ones.
    let mut server = with_streams(1, false);
    for n in 0..max * 3 {
        server.hear(&idle[n % idle.len()], usize::MAX).unwrap();
        if n % 100 == 0 {
            server
                .hear(&frame(kind::DATA, 0, 1, b"x"), usize::MAX)
                .unwrap();
        }
    }
}
