//! Tests of watchers that start at a past revision: catch-up and shared reads.
#![allow(clippy::unwrap_used)]

use super::*;

#[test]
fn history_replay_precedes_live_events() {
    let mut world = world();
    for text in ["a", "b", "a", "a"] {
        world.put(text, "x");
    }
    // A hub that begins here has no recent events.
    world.hub = Hub::new(Settings::default(), 5, 0);
    let stream = world.hub.open(0, 0);
    world.create(stream, &from(one("a"), 3));
    assert_eq!(world.hub.counts().slow, 1);
    let job = world.next_job().unwrap();
    assert_eq!((job.from, job.through, &job.range), (3, 5, &one("a")));
    world.put("a", "during");
    let (events, through) = world.read(&job, 2);
    world.hub.complete_job(job.id, events, through);
    world.serve();
    world.put("a", "after");
    let expected = [
        "0@5: created",
        "0@6: 4/a=x",
        "0@6: 5/a=x 6/a=during",
        "0@7: 7/a=after",
    ];
    assert_eq!(world.said(stream), expected);
}

#[test]
fn recent_start_revision_needs_no_history_read() {
    let mut world = world();
    for value in ["1", "2", "3"] {
        world.put("a", value);
    }
    let stream = world.hub.open(0, 0);
    world.create(stream, &from(one("a"), 3));
    assert!(world.next_job().is_none());
    assert_eq!(world.said(stream), ["0@4: created", "0@4: 3/a=2 4/a=3"]);
    assert_eq!(world.hub.counts().slow, 0);
}

#[test]
fn lagging_watchers_share_a_history_read() {
    let mut world = world();
    for value in ["1", "2", "3"] {
        world.put("a", value);
    }
    world.delete("a");
    world.hub = Hub::new(Settings::default(), 5, 0);
    let stream = world.hub.open(0, 0);
    let puts = Filters {
        no_put: false,
        no_delete: true,
    };
    let deletes = Filters {
        no_put: true,
        no_delete: false,
    };
    world.create(
        stream,
        &CreateRequest {
            filters: puts,
            ..from(one("a"), 3)
        },
    );
    world.create(
        stream,
        &CreateRequest {
            prev_kv: true,
            filters: deletes,
            ..from(one("a"), 3)
        },
    );
    world.create(stream, &from(one("a"), 4));
    let job = world.next_job().unwrap();
    assert!(job.prev_kv);
    assert_eq!(job.filters, Filters::default());
    let (events, through) = world.read(&job, 100);
    world.hub.complete_job(job.id, events, through);
    let job = world.next_job().unwrap();
    assert_eq!(job.from, 4);
    world.hub.failed(job.id);
    world.serve();
    let said = world.said(stream);
    assert_eq!(
        said[3..],
        ["0@5: 3/a=2 4/a=3", "1@5: 5/a(was 3)", "2@5: 4/a=3 5/a"]
    );
}

#[test]
fn skipped_revisions_are_read_from_history_by_later_watchers() {
    let mut world = world();
    world.write(&[("a", Some("1"))]);
    assert!(!world.hub.wants(b"a"));
    world.hub.advance(2);
    let stream = world.hub.open(0, 0);
    world.create(stream, &from(one("b"), 0));
    world.put("b", "1");
    world.create(stream, &from(all(), 2));
    world.serve();
    let said = world.said(stream);
    assert_eq!(
        said,
        [
            "0@2: created",
            "0@3: 3/b=1",
            "1@3: created",
            "1@3: 2/a=1 3/b=1"
        ]
    );
}

#[test]
fn history_is_sent_in_one_response() {
    let mut world = world();
    let value = "v".repeat(1 << 20);
    for _ in 0..10 {
        world.put("a", &value);
    }
    // The recent buffer holds only some of these events.
    for at in 0..2 {
        let stream = world.hub.open(0, 0);
        world.create(stream, &from(one("a"), 2));
        world.serve();
        let said = world.hub.drain(stream, 100, usize::MAX, usize::MAX);
        let counts: Vec<usize> = said.iter().map(Response::event_count).collect();
        assert_eq!(counts, [0, 10], "hub {at}");
        world.hub = Hub::new(Settings::default(), world.settled(), 0);
    }
}

#[test]
fn watcher_that_keeps_up_waits_for_no_replay_of_history() {
    let (mut world, stream) = (World::new(Settings::default()), |it: &mut World| {
        it.hub.open(1, 0)
    });
    world.put("a", "1");
    let request = |start_revision| CreateRequest {
        prev_kv: true,
        ..CreateRequest::new(all(), start_revision)
    };
    let [behind, live] = [stream(&mut world), stream(&mut world)];
    world.create(behind, &request(1));
    world.create(live, &request(0));
    let revision = world.write(&[("a", Some("2"))]);
    world.deliver_next(false);
    let firsts = crate::watch::Lag::ALL.map(|lag| match world.hub.next_catch_up(lag) {
        crate::watch::CatchUp::Read(job) => job.from,
        other => panic!("{other:?}"),
    });
    assert_eq!(firsts, [revision, 1]);
}
