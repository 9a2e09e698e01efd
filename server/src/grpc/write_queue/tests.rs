//! The queue in front of a model of a cluster, which has a bandwidth and a round trip.

use std::collections::VecDeque;

use super::*;

const MS: u64 = 1_000_000;
const MB: usize = 1_000_000;

fn begins(ticket: &mut Ticket<'_>, now_ns: u64) -> Poll<Result<(), Error>> {
    ticket.poll_begin(
        now_ns,
        || Duration::from_secs(5),
        &Context::from_waker(Waker::noop()),
    )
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
            own.resize_with(500, || queue.enter(&flows[at], sizes[at], now, None));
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
    let burst = |now| Vec::from_iter((0..100).map(|_| queue.enter(&flow, 100_000, now, None)));
    let admitted = |all: &[Ticket<'_>]| all.iter().filter(|it| !it.is_queued()).count();
    let window = admitted(&burst(0));
    assert!(window > 2);
    assert_eq!(admitted(&burst(MS)), 1);
    queue.enter(&flow, 1, 2 * MS, None).end(true, 3 * MS);
    assert!(admitted(&burst(4 * MS)) >= window);
    assert_eq!(queue.0.borrow().flooded_cores.load(Relaxed), 0);
}

#[test]
fn waiting_writes_time_out_with_those_that_found_no_leader() {
    let (queue, flow) = (WriteQueue::new(Arc::default()), Rc::default());
    for mut ticket in Vec::from_iter((0..100).map(|_| queue.enter(&flow, MB, 0, None))) {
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
    let window = [(); 3].map(|()| queue.enter(&large, MB, 0, None));
    drop([(); 20].map(|()| queue.enter(&busy, 4000, 0, None)));
    assert!(queue.is_flooded_by(&busy, MS) && queue.enter(&busy, 100, MS, None).is_queued());
    assert!(!queue.enter(&quiet, 100, MS, None).is_queued() && !queue.is_flooded_by(&quiet, MS));
    assert!(!queue.is_flooded_by(&busy, 1000 * MS));
    drop(window);
    assert!(!queue.is_flooded_by(&busy, MS));
}

#[test]
fn more_large_transactions_run_at_once_between_zones() {
    let running = |latency_ms| {
        let (queue, flow) = (WriteQueue::new(Arc::default()), Rc::default());
        queue.enter(&flow, 1, 0, None).end(true, latency_ms * MS);
        let burst = Vec::from_iter(
            (0..64).map(|_| queue.enter(&flow, queue.weight(3000, 100), 100 * MS, None)),
        );
        burst.iter().filter(|it| !it.is_queued()).count()
    };
    assert!((8..=10).contains(&running(1)));
    assert!(running(20) > 40);
}

#[test]
fn new_leader_frees_the_room_of_abandoned_writes() {
    let (queue, flow) = (WriteQueue::new(Arc::default()), Rc::default());
    let burst = |now| Vec::from_iter((0..100).map(|_| queue.enter(&flow, 100_000, now, None)));
    drop(burst(0));
    let mut waiting = burst(MS);
    assert!(begins(&mut waiting[10], MS).is_pending());
    queue.note_leader_changes(1);
    assert_eq!(begins(&mut waiting[10], MS), Poll::Ready(Ok(())));
}

/// Begins a write of 32 KB with a deadline of 5 s so many times `per_s`, for 30 s. Its client
/// gives up `lag_ms` earlier. The cluster ends one in each millisecond in which it `works`. Returns
/// when each write that failed was begun, and how many succeeded in the last 10 s.
fn offer(per_s: u64, lag_ms: u64, works: impl Fn(u64) -> bool) -> (Vec<u64>, usize) {
    let queue = WriteQueue::new(Arc::default());
    let flows = [(); 7].map(|()| Rc::default());
    let (mut waiting, mut running) = (Vec::new(), VecDeque::new());
    let (mut failed, mut done, mut sent) = (Vec::new(), 0, 0);
    for ms in 1..=30_000 {
        let now = ms * MS;
        while sent < ms * per_s / 1000 {
            sent += 1;
            let flow = &flows[sent as usize % flows.len()];
            waiting.push((ms, queue.enter(flow, 32_000, now, Some(now + 5000 * MS))));
        }
        let is_over = |began_ms: u64| began_ms + 5000 <= ms + lag_ms;
        if works(ms)
            && let Some((began_ms, ticket)) = running.pop_front()
        {
            Ticket::end(ticket, true, now);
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
        let begun = |(_, ticket): &mut (u64, Ticket<'_>)| {
            let begun =
                ticket.poll_begin(now, || Duration::MAX, &Context::from_waker(Waker::noop()));
            begun.is_ready()
        };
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
