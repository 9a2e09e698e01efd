//! The queue in front of a model of a cluster, which has a bandwidth and a round trip.

use std::collections::VecDeque;

use super::*;

const MS: u64 = 1_000_000;
const MB: usize = 1_000_000;

fn begins(ticket: &mut Ticket<'_>, now_ns: u64) -> Poll<Result<(), Error>> {
    ticket.poll_begin(now_ns, None, &Context::from_waker(Waker::noop()))
}

/// Floods a cluster of 100 MB/s for 30 s, with a connection for each of `sizes`. Returns the MB/s
/// of each and the longest latency in ms, both of the last 10 s.
fn flood(sizes: &[usize], round_trip_ms: impl Fn(u64) -> u64) -> (Vec<usize>, u64) {
    let queue = WriteQueue::new(Arc::default());
    let flows = Vec::from_iter(sizes.iter().map(|_| Rc::default()));
    let mut waiting = Vec::from_iter(sizes.iter().map(|_| VecDeque::new()));
    let mut running = VecDeque::new();
    let (mut now, mut busy_until, mut longest) = (0, 0, 0);
    let mut done = vec![0; sizes.len()];
    while now < 30_000 * MS {
        for (at, own) in waiting.iter_mut().enumerate() {
            own.resize_with(500, || queue.enter(&flows[at], sizes[at], now));
            while let Some(ticket) = own.pop_front_if(|it| begins(it, now).is_ready()) {
                busy_until = now.max(busy_until) + 10 * sizes[at] as u64;
                running.push_back((busy_until + round_trip_ms(now) * MS, at, ticket));
            }
        }
        let (end, at, ticket) = running.pop_front().unwrap();
        now = now.max(end);
        if now > 20_000 * MS {
            done[at] += sizes[at];
            longest = longest.max(now - ticket.since_ns);
        }
        ticket.end(true, now);
    }
    (
        done.iter().map(|bytes| bytes / MB / 10).collect(),
        longest / MS,
    )
}

#[test]
fn window_fills_the_links_at_any_distance_and_little_more() {
    for round_trip in [1, 5, 20, 100] {
        let (rates, longest) = flood(&[100_000], |_| round_trip);
        // The least window takes 13 ms.
        assert!(
            rates[0] >= 90 && longest <= 4 * round_trip + 13,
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
fn abandoned_writes_keep_their_room_until_a_later_one_succeeds() {
    let (queue, flow) = (WriteQueue::new(Arc::default()), Rc::default());
    let burst = |now| Vec::from_iter((0..100).map(|_| queue.enter(&flow, 100_000, now)));
    let admitted = |all: &[Ticket<'_>]| all.iter().filter(|it| !it.is_queued()).count();
    let window = admitted(&burst(0));
    assert!(window > 2);
    assert_eq!(admitted(&burst(MS)), 1);
    queue.enter(&flow, 1, 2 * MS).end(true, 3 * MS);
    assert!(admitted(&burst(4 * MS)) >= window);
    assert_eq!(queue.0.borrow().flooded_cores.load(Relaxed), 0);
}

#[test]
fn waiting_writes_time_out_with_those_that_found_no_leader() {
    let (queue, flow) = (WriteQueue::new(Arc::default()), Rc::default());
    for mut ticket in Vec::from_iter((0..100).map(|_| queue.enter(&flow, MB, 0))) {
        if ticket.is_queued() {
            assert_eq!(
                begins(&mut ticket, 7000 * MS),
                Poll::Ready(Err(Error::Timeout))
            );
        } else {
            ticket.end(false, 7000 * MS);
        }
    }
}

#[test]
fn connection_floods_only_while_its_writes_queue_and_shortly_after() {
    let queue = WriteQueue::new(Arc::default());
    let (large, busy, quiet) = (Rc::default(), Rc::default(), Rc::default());
    let window = [(); 3].map(|()| queue.enter(&large, MB, 0));
    drop([(); 20].map(|()| queue.enter(&busy, 4000, 0)));
    assert!(queue.is_flooded_by(&busy, MS) && queue.enter(&busy, 100, MS).is_queued());
    assert!(!queue.enter(&quiet, 100, MS).is_queued() && !queue.is_flooded_by(&quiet, MS));
    assert!(!queue.is_flooded_by(&busy, 1000 * MS));
    drop(window);
    assert!(!queue.is_flooded_by(&busy, MS));
}

#[test]
fn more_large_transactions_run_at_once_between_zones() {
    let running = |latency_ms| {
        let (queue, flow) = (WriteQueue::new(Arc::default()), Rc::default());
        queue.enter(&flow, 1, 0).end(true, latency_ms * MS);
        let burst =
            Vec::from_iter((0..64).map(|_| queue.enter(&flow, queue.weight(3000, 100), 100 * MS)));
        burst.iter().filter(|it| !it.is_queued()).count()
    };
    assert!((8..=10).contains(&running(1)));
    assert!(running(20) > 40);
}
