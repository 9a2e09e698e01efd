//! Tests of streams whose caller loses a permission.

use super::*;

/// Leaves the caller only the key `b`. Returns the watch ID and event count of each response, and
/// whether it ends its watcher.
fn withdraw(world: &mut World, stream: StreamId) -> Vec<(i64, usize, bool)> {
    world.hub.withdraw(stream, |it| *it == one("b"), &"".into());
    world.serve();
    let ends = |it: &Response| matches!(it.kind, Kind::Failed { .. } | Kind::Canceled { .. });
    let responses = std::iter::from_fn(|| world.hub.pop(stream));
    let told = Vec::from_iter(responses.map(|it| (it.watch_id, it.event_count(), ends(&it))));
    assert_eq!(world.hub.counts().pending_events, 0);
    told
}

#[test]
fn a_denied_watcher_gets_neither_events_after_a_gap_nor_progress() {
    let mut world = world();
    let stream = world.hub.open(0, 0);
    world.create(stream, &from(all(), 0));
    world.create(stream, &from(one("b"), 0));
    world.said(stream);
    world.put("a", "1");
    world.put("b", "2");
    world.hub.progress_request(stream);
    assert_eq!(withdraw(&mut world, stream), [(1, 1, false), (0, 0, true)]);
}

#[test]
fn a_watcher_that_is_behind_does_not_catch_up() {
    let mut world = world();
    let stream = world.hub.open(0, 0);
    let revision = world.put("a", "1");
    world.create(stream, &from(one("a"), revision));
    assert_eq!(withdraw(&mut world, stream), [(0, 0, false), (0, 0, true)]);
}

#[test]
fn the_queued_events_of_an_ended_watcher_are_dropped() {
    let mut world = world();
    let stream = world.hub.open(0, 0);
    let id = world.create(stream, &from(one("a"), 0));
    world.said(stream);
    let revision = world.put("a", "1");
    world.hub.cancel(stream, id, revision);
    assert_eq!(withdraw(&mut world, stream), [(0, 0, true)]);
}
