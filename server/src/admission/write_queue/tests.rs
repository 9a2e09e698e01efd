//! The queue in front of a model of a cluster, which has a bandwidth and a round trip.

use std::collections::VecDeque;

use super::*;
use crate::admission::limits::WINDOW_BYTES_MIN;

const MS: u64 = 1_000_000;
const MB: usize = 1_000_000;

/// A base latency in ms.
struct Model(u64);

const NEAR: Model = Model(1);

impl Cluster for Model {
    fn base_latency_ns(&self) -> u64 {
        self.0 * MS
    }
}

/// A connection on a core of its own.
struct Client(CoreWrites, ConnectionId);

impl Client {
    /// So many clients of one member.
    fn many(count: usize) -> Vec<Self> {
        let member = Arc::<WriteQueue>::default();
        let new = |at| {
            let core = CoreWrites::new(member.clone(), &Limits::default());
            Self(core, ConnectionId(at as u64))
        };
        (0..count).map(new).collect()
    }

    fn put(&self, bytes: usize, now_ns: u64, cluster: &Model) -> Ticket<'_> {
        self.0.enter(self.1, (bytes, 20), (now_ns, None), cluster)
    }
}

fn begins(ticket: &mut Ticket<'_>, now_ns: u64) -> bool {
    let cx = Context::from_waker(Waker::noop());
    ticket.poll_begin(now_ns, &cx).is_ready()
}

fn admitted(all: &[Ticket<'_>]) -> usize {
    all.iter().filter(|it| !it.is_queued()).count()
}

/// Floods a cluster of 100 MB/s for 30 s, with a client for each of `sizes`. They begin 4 s apart.
/// Returns the MB/s of each and the longest latency in ms, both of the last 10 s.
fn flood_with(
    clients: &[Client],
    sizes: &[usize],
    round_trip_ms: impl Fn(u64) -> u64,
) -> (Vec<usize>, u64) {
    let mut waiting = Vec::from_iter(sizes.iter().map(|_| VecDeque::new()));
    let mut running = VecDeque::new();
    let (mut now, mut busy_until, mut longest) = (0, 0, 0);
    let mut done = vec![0; sizes.len()];
    while now < 30_000 * MS {
        let cluster = Model(round_trip_ms(now));
        let begun = (now / (4000 * MS) + 1) as usize;
        for (at, own) in waiting.iter_mut().enumerate().take(begun) {
            own.resize_with(500, || clients[at].put(sizes[at], now, &cluster));
            while let Some(ticket) = own.pop_front_if(|it| begins(it, now)) {
                busy_until = now.max(busy_until) + 10 * sizes[at] as u64;
                running.push_back((busy_until + cluster.0 * MS, at, ticket));
            }
        }
        let (end, at, ticket) = running.pop_front().unwrap();
        now = now.max(end);
        if now > 20_000 * MS {
            done[at] += sizes[at];
            longest = longest.max(now - ticket.since_ns);
        }
        ticket.end(true, now, &cluster);
    }
    let rates = done.iter().map(|bytes| bytes / MB / 10);
    (rates.collect(), longest / MS)
}

fn flood(sizes: &[usize], round_trip_ms: impl Fn(u64) -> u64) -> (Vec<usize>, u64) {
    flood_with(&Client::many(sizes.len()), sizes, round_trip_ms)
}

/// What the least window takes at 100 MB/s.
const WINDOW_MS: u64 = WINDOW_BYTES_MIN as u64 / 100_000 + 1;

#[test]
fn floods_that_begin_apart_on_several_cores_stay_within_one_window() {
    let (rates, longest) = flood(&[100_000; 4], |_| 1);
    assert!(rates.iter().all(|rate| *rate >= 23), "{rates:?}");
    assert!(longest <= WINDOW_MS + 2, "{longest} ms");
}

#[test]
fn floods_at_several_members_widen_no_window() {
    let clients = Vec::from_iter((0..3).flat_map(|_| Client::many(1)));
    let (_, longest) = flood_with(&clients, &[100_000; 3], |_| 1);
    assert!(longest <= 3 * WINDOW_MS + 2, "{longest} ms");
}

/// They need more than an equal share among so many connections.
#[test]
fn heartbeats_on_a_busy_connection_wait_for_no_flood_of_larger_writes() {
    let clients = Client::many(101);
    let pods = |client| (0..20).map(move |_| Client::put(client, 3100, 0, &NEAR));
    let _floods = Vec::from_iter(clients[1..].iter().flat_map(pods));
    let beats = Vec::from_iter((0..200).map(|_| clients[0].put(1200, MS, &NEAR)));
    assert!((50..200).contains(&admitted(&beats)));
    // Those that have had to wait do not hold back the next.
    let waiting = Vec::from_iter(beats.into_iter().filter(Ticket::is_queued));
    assert!(!clients[0].put(1200, 2 * MS, &NEAR).is_queued() && !waiting.is_empty());
}

/// Each would begin a round of its own, for which small writes then wait.
#[test]
fn no_pod_of_a_flood_overdraws() {
    let client = Client::many(1).remove(0);
    let pods = Vec::from_iter((0..1000).map(|_| client.put(3000, 0, &NEAR)));
    assert_eq!(admitted(&pods), client.0.stats().running);
}

#[test]
fn window_fills_the_links_at_any_distance_and_little_more() {
    for round_trip in [1, 5, 20, 100] {
        let (rates, longest) = flood(&[100_000], |_| round_trip);
        assert!(
            rates[0] >= 90 && longest <= 4 * round_trip + WINDOW_MS,
            "{rates:?}, {longest} ms at {round_trip}"
        );
    }
}

#[test]
fn window_follows_a_leader_that_moves_far_away() {
    let (rates, _) = flood(&[100_000], |now| if now < 5000 * MS { 1 } else { 40 });
    assert!(rates[0] >= 90, "{rates:?}");
}

#[test]
fn connections_get_equal_bytes_whatever_their_sizes() {
    let (rates, _) = flood(&[MB, 100_000, 20_000], |_| 5);
    assert!(
        rates.iter().all(|rate| (28..=34).contains(rate)),
        "{rates:?}"
    );
}

#[test]
fn more_large_transactions_run_at_once_between_zones() {
    let running = |base_ms| {
        let client = Client::many(1).remove(0);
        let bytes = Limits::default().write_weight(3000, 100, || base_ms * MS);
        admitted(&Vec::from_iter(
            (0..64).map(|_| client.put(bytes, 0, &Model(base_ms))),
        ))
    };
    assert_eq!(running(1), WINDOW_BYTES_MIN.div_ceil(131_500));
    assert!(running(20) > 40);
}

/// Begins a write of 33 KB with a deadline of 5 s so many times `per_s`, for 30 s. Its client
/// gives up `lag_ms` earlier. The cluster ends one in each millisecond in which it `works`. Returns
/// when each write that failed was begun, and how many succeeded in the last 10 s.
fn offer(per_s: u64, lag_ms: u64, works: impl Fn(u64) -> bool) -> (Vec<u64>, usize) {
    let clients = Client::many(7);
    let (mut waiting, mut running) = (Vec::new(), VecDeque::new());
    let (mut failed, mut done, mut sent) = (Vec::new(), 0, 0);
    for ms in 1..=30_000 {
        let now = ms * MS;
        while sent < ms * per_s / 1000 {
            sent += 1;
            let Client(core, own) = &clients[sent as usize % clients.len()];
            let times = (now, Some(now..now + 5000 * MS));
            waiting.push((ms, core.enter(*own, (33_000, 20), times, &NEAR)));
        }
        let is_over = |began_ms: u64| began_ms + 5000 <= ms + lag_ms;
        if works(ms)
            && let Some((began_ms, ticket)) = running.pop_front()
        {
            Ticket::end(ticket, true, now, &NEAR);
            match is_over(began_ms) {
                true => failed.push(began_ms),
                false => done += usize::from(ms > 20_000),
            }
        }
        if ms % 20 != 0 {
            continue;
        }
        let expired = waiting.extract_if(.., |(began_ms, _)| *began_ms + 5000 <= ms);
        failed.extend(expired.map(|(began_ms, _)| began_ms));
        let begun = |(_, ticket): &mut (u64, Ticket<'_>)| begins(ticket, now);
        running.extend(waiting.extract_if(.., begun));
    }
    (failed, done)
}

#[test]
fn writes_that_can_meet_their_deadlines_after_a_stall_do() {
    for stall_ms in [1000, 3000, 4500, 6000, 12_000] {
        // Dead, and nearly so.
        for every_ms in [u64::MAX, 50] {
            let end_ms = 5000 + stall_ms;
            let works = |ms| !(5000..end_ms).contains(&ms) || ms % every_ms == 0;
            let (mut failed, _) = offer(100, 0, works);
            // The window's writes come first, and then one round has to end.
            failed.retain(|began_ms| began_ms + 5000 > end_ms + 200);
            assert_eq!(failed, [0; 0], "after a stall until {end_ms} ms");
        }
    }
}

#[test]
fn overloaded_cluster_does_little_in_vain_even_if_clients_give_up_early() {
    let (_, done) = offer(600, 100, |ms| ms % 5 == 0);
    // A write that runs alone is so quick that a window of late ones follows it.
    assert!(done > 1800, "{done} of 2000");
}
