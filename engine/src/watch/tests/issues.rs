//! Regression tests for known etcd bugs, by issue number.
#![allow(clippy::unwrap_used)]

use super::*;

/// etcd 18089: a delete at the compact revision was not delivered.
#[test]
fn issue_18089_delete_at_compact_revision_is_delivered() {
    let mut world = world();
    world.put("a", "1");
    world.delete("a");
    world.put("b", "1");
    world.hub = Hub::new(Settings::default(), 4, 3);
    world.compact_revision = 3;
    let stream = world.hub.open(0, 0);
    world.create(stream, &from(one("a"), 3));
    world.serve();
    assert_eq!(world.said(stream), ["0@4: created", "0@4: 3/a"]);
}

/// etcd 19179: a watch opened at the revision of the compaction lost the delete there.
#[test]
fn issue_19179_watch_at_compaction_gets_its_delete() {
    let mut world = world();
    world.put("a", "1");
    world.delete("a");
    world.hub = Hub::new(Settings::default(), 3, 0);
    let stream = world.hub.open(0, 0);
    world.create(stream, &from(one("a"), 3));
    world.create(stream, &from(one("a"), 2));
    world.compact(3);
    world.create(stream, &from(one("a"), 2));
    world.serve();
    let expected = [
        "0@3: created",
        "1@3: created",
        "1@0: compacted 3",
        "2@3: created",
        "2@0: compacted 3",
        "0@3: 3/a",
    ];
    assert_eq!(world.said(stream), expected);
}

/// etcd 20221: a watch that begins in the future got older events, and progress below its start.
#[test]
fn issue_20221_nothing_is_sent_below_future_start() {
    let settings = Settings {
        progress_interval_ns: 100,
        ..Settings::default()
    };
    let mut world = World::new(settings);
    let stream = world.hub.open(0, 0);
    world.create(
        stream,
        &CreateRequest {
            progress_notify: true,
            ..from(one("a"), 4)
        },
    );
    world.said(stream);
    world.put("a", "2");
    world.hub.progress_request(stream);
    world.hub.progress_tick(100);
    world.put("a", "3");
    world.serve();
    world.hub.progress_request(stream);
    world.hub.progress_tick(200);
    assert_eq!(world.said(stream), Vec::<String>::new());
    world.put("a", "4");
    world.hub.progress_request(stream);
    assert_eq!(world.said(stream), ["0@4: 4/a=4", "-1@4: progress"]);
}

/// etcd 15220: progress notices overtook events.
#[test]
fn issue_15220_progress_does_not_overtake_events() {
    let settings = Settings {
        stream_bytes: 200,
        ..Settings::default()
    };
    let mut world = World::new(settings);
    let stream = world.hub.open(0, 0);
    world.create(stream, &from(one("a"), 0));
    world.put("a", "2");
    world.hub.progress_request(stream);
    assert_eq!(
        world.said(stream),
        ["0@1: created", "0@2: 2/a=2", "-1@2: progress"]
    );
    for _ in 0..10 {
        world.put("a", &"x".repeat(60));
    }
    world.hub.progress_request(stream);
    let said = world.said(stream);
    assert!(
        said.iter().all(|text| !text.contains("progress")),
        "a watcher is behind: {said:?}"
    );
}

/// etcd 17507: a progress request that had to wait for a watcher stopped the whole stream.
#[test]
fn issue_17507_progress_is_dropped_while_unsynced() {
    let mut world = world();
    world.put("a", "1");
    world.hub = Hub::new(Settings::default(), 2, 0);
    let stream = world.hub.open(0, 0);
    world.hub.progress_request(stream);
    world.create(stream, &from(one("b"), 0));
    world.create(stream, &from(one("a"), 2));
    world.hub.progress_request(stream);
    world.put("b", "1");
    world.serve();
    let said = world.said(stream);
    assert_eq!(
        said,
        ["0@2: created", "1@2: created", "0@3: 3/b=1", "1@3: 2/a=1"]
    );
    world.hub.progress_request(stream);
    assert_eq!(world.said(stream), ["-1@3: progress"]);
}

/// etcd 22264: one watcher far behind held up everything else.
#[test]
fn issue_22264_lagging_watcher_blocks_no_others() {
    let mut world = world();
    for _ in 0..5000 {
        world.put("a", "x");
    }
    world.hub = Hub::new(Settings::default(), 5001, 0);
    let (far, live) = (world.hub.open(0, 0), world.hub.open(0, 0));
    world.create(far, &from(one("a"), 2));
    world.create(live, &from(one("a"), 0));
    world.said(live);
    let mut steps = 0;
    while let Some(job) = world.next_job() {
        assert_eq!(job.revisions_max, 1000);
        world.put("a", "live");
        assert_eq!(
            world.said(live).len(),
            1,
            "delivery goes on while history is read"
        );
        let (events, through) = world.read(&job, job.revisions_max as i64);
        world.hub.complete_job(job.id, events, through);
        steps += 1;
    }
    assert_eq!(steps, 5, "and the reader gets there");
    assert_eq!(world.hub.counts().slow, 0);
}

/// etcd 22294: with 512 or more watchers behind, one whose revision was compacted got no notice.
#[test]
fn issue_22294_all_compacted_watchers_are_cancelled() {
    let mut world = world();
    for _ in 0..10 {
        world.put("a", "x");
    }
    world.hub = Hub::new(Settings::default(), 11, 0);
    let stream = world.hub.open(0, 0);
    for at in 0..2000 {
        world.create(stream, &from(one("a"), 2 + at % 9));
    }
    let job = world.next_job().unwrap();
    world.said(stream);
    world.compact(7);
    let said = world.said(stream);
    let below = (0..2000).filter(|at| 2 + at % 9 < 7).count();
    assert_eq!(
        said.iter()
            .filter(|text| text.ends_with("@0: compacted 7"))
            .count(),
        below
    );
    assert_eq!(said.len(), below);
    world.hub.complete_job(job.id, Vec::new(), 11);
    world.serve();
    let rest = world.said(stream);
    assert_eq!(rest.len(), 2000 - below, "the others get their events");
}
