//! Clients that break the protocol, flood the server or send nonsense.

use super::*;

#[test]
#[expect(clippy::too_many_lines, reason = "it is one table")]
fn protocol_violations_have_correct_codes() {
    use kind::{
        CONTINUATION, DATA, PING, PRIORITY, PUSH_PROMISE, RST_STREAM, SETTINGS, WINDOW_UPDATE,
    };
    let open = |id| frame(HEADERS_KIND, flag::END_HEADERS, id, HEADERS);
    const HEADERS_KIND: u8 = kind::HEADERS;
    let protocol = Err(Code::PROTOCOL_ERROR);
    let size = Err(Code::FRAME_SIZE_ERROR);
    let flow = Err(Code::FLOW_CONTROL_ERROR);
    let cases: Vec<Case> = vec![
        (
            "data before headers",
            vec![frame(DATA, 0, 1, b"x")],
            protocol.clone(),
        ),
        ("an even stream", vec![open(2)], protocol.clone()),
        ("stream 0", vec![open(0)], protocol.clone()),
        (
            "continuation of nothing",
            vec![frame(CONTINUATION, 4, 1, b"")],
            protocol.clone(),
        ),
        (
            "an interrupted list",
            vec![
                frame(HEADERS_KIND, 0, 1, HEADERS),
                frame(PING, 0, 0, &[0; 8]),
            ],
            protocol.clone(),
        ),
        (
            "a push",
            vec![frame(PUSH_PROMISE, 4, 1, &[0; 8])],
            protocol.clone(),
        ),
        (
            "padding only",
            vec![open(1), frame(DATA, flag::PADDED, 1, &[5, 1])],
            protocol.clone(),
        ),
        (
            "an unread list",
            vec![frame(HEADERS_KIND, 4, 1, &[0xbe])],
            Err(Code::COMPRESSION_ERROR),
        ),
        (
            "half a setting",
            vec![frame(SETTINGS, 0, 0, &[1, 2, 3])],
            size.clone(),
        ),
        (
            "an answer with settings",
            vec![frame(SETTINGS, 1, 0, &[0; 6])],
            size.clone(),
        ),
        (
            "settings of a stream",
            vec![frame(SETTINGS, 0, 1, &[])],
            protocol.clone(),
        ),
        (
            "push 2",
            vec![frame(SETTINGS, 0, 0, &[0, 2, 0, 0, 0, 2])],
            protocol.clone(),
        ),
        (
            "window",
            vec![frame(SETTINGS, 0, 0, &[0, 4, 0x80, 0, 0, 0])],
            flow.clone(),
        ),
        (
            "frame size",
            vec![frame(SETTINGS, 0, 0, &[0, 5, 0, 0, 0, 1])],
            protocol.clone(),
        ),
        (
            "a short ping",
            vec![frame(PING, 0, 0, &[0; 7])],
            size.clone(),
        ),
        (
            "a ping of a stream",
            vec![frame(PING, 0, 1, &[0; 8])],
            protocol.clone(),
        ),
        (
            "a window of 0",
            vec![frame(WINDOW_UPDATE, 0, 0, &[0; 4])],
            protocol.clone(),
        ),
        (
            "too much window",
            vec![frame(WINDOW_UPDATE, 0, 0, &[0x7f, 0xff, 0xff, 0xff])],
            flow.clone(),
        ),
        (
            "a short reset",
            vec![open(1), frame(RST_STREAM, 0, 1, &[0])],
            size.clone(),
        ),
        (
            "a reset of nothing",
            vec![frame(RST_STREAM, 0, 9, &[0; 4])],
            protocol.clone(),
        ),
        (
            "a large frame",
            vec![frame(DATA, 0, 1, &[0; 16_385])],
            size.clone(),
        ),
        (
            "an unknown kind",
            vec![frame(77, 0xff, 3, b"whatever"), open(1)],
            Ok(vec![]),
        ),
        (
            "priority",
            vec![frame(PRIORITY, 0, 1, &[0; 5]), open(1)],
            Ok(vec![]),
        ),
        // Stream errors: the connection survives.
        (
            "a stream's window of 0",
            vec![open(1), frame(WINDOW_UPDATE, 0, 1, &[0; 4])],
            Ok(vec![1]),
        ),
        (
            "data after the end",
            vec![frame(HEADERS_KIND, 5, 1, HEADERS), frame(DATA, 0, 1, b"x")],
            Ok(vec![Code::STREAM_CLOSED.0]),
        ),
        (
            "headers in the middle",
            vec![open(1), open(1)],
            Ok(vec![Code::PROTOCOL_ERROR.0]),
        ),
        (
            "no path",
            vec![frame(HEADERS_KIND, 4, 1, &[0x83, 0x86])],
            Ok(vec![1]),
        ),
        (
            "a stream below the last",
            vec![open(5), open(3)],
            protocol.clone(),
        ),
        (
            "a stream that has ended",
            vec![open(1), frame(RST_STREAM, 0, 1, &[0, 0, 0, 8]), open(1)],
            Err(Code::STREAM_CLOSED),
        ),
    ];
    for (name, frames, want) in cases {
        assert_eq!(hear(&frames), want, "{name}");
    }
}

#[test]
fn floods_end_the_connection() {
    let calm = Err(Code::ENHANCE_YOUR_CALM);
    let pings: Vec<_> = (0..20_000)
        .map(|_| frame(kind::PING, 0, 0, &[0; 8]))
        .collect();
    assert_eq!(hear(&pings), calm, "pings whose echoes are not read");
    let rapid: Vec<_> = (0..2000u32)
        .flat_map(|n| {
            let open = frame(kind::HEADERS, flag::END_HEADERS, n * 2 + 1, HEADERS);
            [open, frame(kind::RST_STREAM, 0, n * 2 + 1, &[0, 0, 0, 8])]
        })
        .collect();
    assert_eq!(hear(&rapid), calm, "streams opened and cancelled");
    let mut endless = vec![frame(kind::HEADERS, 0, 1, HEADERS)];
    endless.extend((0..1000).map(|_| frame(kind::CONTINUATION, 0, 1, b"")));
    assert_eq!(hear(&endless), calm, "a header list of empty frames");
    let begin = [HEADERS, &literal_of((1 << 24) - 1)].concat();
    let mut large = vec![frame(kind::HEADERS, 0, 1, &begin)];
    large.extend((0..1024).map(|_| frame(kind::CONTINUATION, 0, 1, &[b'v'; 16_384])));
    assert_eq!(hear(&large), calm, "a header list without an end");
}

#[test]
fn excess_streams_get_refused_stream() {
    let mut server = Side::new(
        Role::Server,
        Config {
            streams_max: 2,
            ..Config::default()
        },
    );
    let mut client = Side::new(Role::Client, Config::default());
    // The client has not seen the stream limit yet.
    let ids = [0; 3].map(|_| open(&mut client, "/a", true));
    settle(&mut client, &mut server, usize::MAX);
    assert_eq!(client.notes.reset, [(ids[2], Code::REFUSED_STREAM.0)]);
    assert!(client.h2.open((), true, |_| {}).is_none(), "now it knows");
    answer(&mut server, ids[0], vec![]);
    settle(&mut client, &mut server, usize::MAX);
    open(&mut client, "/a", true);
}

#[test]
fn mutated_connections_never_panic() {
    let (mut client, _) = pair();
    for n in 0..5 {
        let id = open(&mut client, "/etcdserverpb.KV/Put", false);
        client
            .h2
            .data_out(id, Bytes::from(vec![n; 50]).into(), n % 2 == 0)
            .unwrap();
    }
    let good = client.take();
    let mut random = testkit::random::Random(3);
    let (mut broken, mut served) = (0, 0);
    for _ in 0..20_000 {
        let mut bytes = good.clone();
        for _ in 0..=random.index(3) {
            let at = PREFACE.len() + random.index(bytes.len() - PREFACE.len());
            match random.index(4) {
                0 => bytes[at] = random.index(256) as u8,
                1 => bytes[at] ^= 1 << random.index(8),
                2 => drop(bytes.remove(at)),
                _ => bytes.insert(at, random.index(256) as u8),
            }
            bytes.truncate(bytes.len().max(PREFACE.len() + 10));
        }
        let mut server = Side::new(Role::Server, Config::default());
        let cut = 1 + random.index(200);
        match server.hear(&bytes, cut) {
            Ok(()) => served += 1,
            Err(_) => broken += 1,
        }
        server.take();
        assert!(server.h2.open_streams() <= 6);
    }
    assert!(broken > 500 && served > 500, "{broken} {served}");
}
