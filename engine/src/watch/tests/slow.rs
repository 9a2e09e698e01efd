//! Tests of slow readers, stream readiness, closing and memory limits.
#![allow(clippy::unwrap_used)]

use super::*;

#[test]
fn a_slow_stream_keeps_bounded_memory_and_misses_nothing() {
    let settings = Settings {
        stream_bytes: 1000,
        recent_bytes: 4000,
        ..Settings::default()
    };
    let mut world = World::new(settings);
    let (slow, quick) = (world.hub.open(0, 0), world.hub.open(0, 0));
    world.create(slow, &from(one("a"), 0));
    world.create(quick, &from(one("a"), 0));
    world.said(quick);
    for at in 0..500 {
        world.put("a", &format!("{at:0100}"));
        world.serve();
        assert_eq!(world.said(quick).len(), 1, "others are not held up");
    }
    assert_eq!(world.hub.counts().slow, 1);
    assert!(world.hub.counts().pending_events < 10);
    let mut seen = Vec::new();
    while let Some(response) = world.hub.pop(slow) {
        if let Kind::Events { batch, .. } = &response.kind {
            seen.extend(batch.events().iter().map(|event| event.revision.main));
        }
        world.serve();
    }
    assert_eq!(seen, (2..502).collect::<Vec<i64>>());
    assert_eq!(world.hub.counts().slow, 0);
}

#[test]
fn stream_becomes_ready_once_per_output() {
    let mut world = world();
    let stream = world.hub.open(0, 0);
    assert_eq!(world.hub.take_ready(), []);
    world.create(stream, &from(one("a"), 0));
    world.put("a", "1");
    assert_eq!(world.hub.take_ready(), [stream]);
    assert_eq!(world.hub.take_ready(), []);
    world.said(stream);
    world.put("a", "2");
    world.said(stream);
    world.put("a", "3");
    assert_eq!(world.hub.take_ready(), [stream], "once");
    world.said(stream);
    world.put("b", "1");
    assert_eq!(world.hub.take_ready(), []);
}

#[test]
fn closing_a_stream_frees_everything() {
    let mut world = world();
    world.put("a", "1");
    world.hub = Hub::new(Settings::default(), 2, 0);
    let stream = world.hub.open(0, 0);
    let notify = CreateRequest {
        progress_notify: true,
        prev_kv: true,
        ..from(one("a"), 2)
    };
    world.create(stream, &notify);
    world.create(stream, &from(all(), 0));
    let job = world.next_job().unwrap();
    world.put("a", "2");
    world.hub.close(stream);
    assert_eq!(world.hub.counts(), Counts::default());
    assert!(world.next_job().is_none());
    assert_eq!(world.hub.next_progress_ns(), None);
    let again = world.hub.open(0, 0);
    world.create(again, &from(one("a"), 0));
    let (events, through) = world.read(&job, 10);
    world.hub.complete_job(job.id, events, through);
    assert!(!world.hub.wants(b"b"));
    assert_eq!(
        world.said(again),
        ["0@3: created"],
        "a late answer reaches nobody else"
    );
    assert_eq!(world.said(stream), Vec::<String>::new());
}

#[test]
fn watcher_memory_is_bounded_per_connection_and_node() {
    let settings = Settings {
        connection_bytes: 10_000,
        watchers_bytes: 25_000,
        ..Settings::default()
    };
    let mut world = World::new(settings);
    world.put("a", "1");
    world.put("a", "2");
    world.compact(3);
    let long = "k".repeat(4000);
    let mut made = Vec::new();
    for owner in 1..=3 {
        // Two streams of one connection share a limit.
        for _ in 0..2 {
            let stream = world.hub.open(owner, 0);
            while world.create(stream, &from(one(&long), 0)) >= 0 {}
            made.push((stream, world.said(stream)));
        }
    }
    let counts: Vec<usize> = made.iter().map(|(_, said)| said.len() - 1).collect();
    assert_eq!(counts, [2, 0, 2, 0, 1, 0], "what is held has its bound");
    let refusal = |at: usize| made[at].1.last().unwrap().as_str();
    assert!(refusal(0).contains("too many watchers on this connection"));
    assert!(refusal(5).contains("too many watchers on this member"));
    assert!(world.hub.held_bytes() <= 25_000);
    // Short keys still fit, and a cancel frees budget for another watcher.
    assert_eq!(world.create(made[1].0, &from(one("a"), 0)), 0);
    assert!(world.hub.cancel(made[0].0, 0, 3));
    assert_eq!(world.create(made[1].0, &from(one(&long), 0)), 1);
    // Ids of watchers cancelled by compaction stay reserved only as far as the budget allows.
    let before = world.hub.held_bytes();
    for _ in 0..1000 {
        world.create(made[2].0, &from(one("a"), 1));
    }
    assert!(
        world.hub.held_bytes() <= 25_000,
        "ended watchers count, too"
    );
    assert!(world.hub.held_bytes() > before);
    made.iter().for_each(|(stream, _)| world.hub.close(*stream));
    assert_eq!(world.hub.held_bytes(), 0);
}

#[test]
fn queued_events_are_bounded_across_streams() {
    let settings = Settings {
        stream_bytes: 10_000,
        queued_bytes: 40_000,
        recent_bytes: 1000,
        ..Settings::default()
    };
    let mut world = World::new(settings);
    let streams: Vec<StreamId> = (0..20).map(|at| world.hub.open(at, 0)).collect();
    for stream in &streams {
        world.create(*stream, &from(all(), 0));
    }
    let value = "v".repeat(900);
    for _ in 0..50 {
        world.put("a", &value);
        world.serve();
    }
    // Without the shared limit, each of the 20 streams would queue 10,000 bytes.
    let queued = world.hub.counts().pending_events;
    assert!((20..50).contains(&queued), "{queued} events are queued");
    for stream in streams {
        let mut seen = Vec::new();
        while let Some(response) = world.hub.pop(stream) {
            if let Kind::Events { batch, .. } = &response.kind {
                seen.extend(batch.events().iter().map(|event| event.revision.main));
            }
            world.serve();
        }
        assert_eq!(seen, (2..52).collect::<Vec<i64>>());
    }
}
