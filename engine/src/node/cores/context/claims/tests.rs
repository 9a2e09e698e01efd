//! Which claims wait for which.

use futures::FutureExt;
use testkit::random::Random;

use super::Access::{Read, Write};
use super::*;
use crate::limits::CLAIMED_SPANS_MAX;

/// "a" is a key, "a-c" and "a-" are spans, and "7" is a lease.
fn on(what: &'static str, access: Access) -> Footprint {
    let resource = match (what.split_once('-'), what.parse()) {
        (Some((start, "")), _) => Resource::Keys(KeyRange::From(start.into())),
        (Some((start, end)), _) => Resource::Keys(KeyRange::Span(start.into(), end.into())),
        (None, Ok(lease)) => Resource::Lease(lease),
        (None, Err(_)) => Resource::Keys(KeyRange::One(what.into())),
    };
    Footprint(vec![(resource, access)])
}

fn is_granted(claim: &Claim) -> bool {
    claim.granted().now_or_never() == Some(Ok(()))
}

#[test]
fn claims_conflict_if_they_overlap_and_one_writes() {
    for (a, b, overlap) in [
        ("a", "a", true),
        ("a", "aa", false),
        ("a-c", "a", true),
        ("a-c", "c", false),
        ("b-", "z", true),
        ("b-", "a", false),
        ("a-c", "b-", true),
        ("a-c", "c-d", false),
        ("7", "7", true),
        ("7", "8", false),
        ("7", "-", false),
    ] {
        for (first, second) in [(Read, Read), (Read, Write), (Write, Read), (Write, Write)] {
            for (a, b) in [(a, b), (b, a)] {
                let claims = Claims::default();
                let _held = claims.claim(on(a, first));
                let waits = claims.claim_if_taken(|| on(b, second)).is_some();
                assert_eq!(waits, overlap && (first, second) != (Read, Read), "{a} {b}");
            }
        }
    }
}

#[test]
fn writer_waits_for_all_earlier_readers_and_no_later_one() {
    let claims = Claims::default();
    let all = [("a", Read), ("b", Read), ("a-", Write), ("a", Read)];
    let [first, second, writer, late] = all.map(|(what, how)| claims.claim(on(what, how)));
    drop(second);
    assert!(!is_granted(&writer) && !is_granted(&late));
    drop(first);
    assert!(is_granted(&writer) && !is_granted(&late));
    drop(writer);
    assert!(is_granted(&late));
    drop(late);
    assert!(claims.0.borrow().queues.is_empty());
}

#[test]
fn step_down_fails_only_those_that_wait() {
    let claims = Claims::default();
    let [holder, gone, waiter] = [(); 3].map(|()| claims.claim(on("a", Write)));
    drop(gone);
    assert!(!is_granted(&waiter));
    claims.refuse_waiting();
    assert!(is_granted(&holder));
    drop(holder);
    assert_eq!(waiter.granted().now_or_never(), Some(Err(Error::NoLeader)));
}

fn key(n: u64) -> Bytes {
    format!("{n:06}").into()
}

/// A range that begins among the first 64 keys, with a bit for each of those that it holds.
fn random_range(rng: &mut Random) -> (KeyRange, u64) {
    let start = rng.below(64);
    let range = match rng.below(40) {
        0 => KeyRange::From(key(start)),
        1..20 => KeyRange::One(key(start)),
        _ => KeyRange::Span(key(start), key(start + rng.below(6))),
    };
    let bits = bits(&range);
    (range, bits)
}

fn bits(range: &KeyRange) -> u64 {
    (0..64)
        .map(|n| u64::from(range.contains(&key(n))) << n)
        .sum()
}

#[test]
fn claim_is_granted_exactly_when_no_earlier_one_conflicts() {
    let (claims, mut rng, mut all) = (Claims::default(), Random(1), Vec::new());
    for _ in 0..3000 {
        let mut footprint = Footprint::default();
        let keys = [Read, Write].map(|access| {
            let (range, bits) = random_range(&mut rng);
            footprint.add_ranges([&range, &range].into_iter(), access);
            bits
        });
        all.push((claims.claim(footprint), keys));
        while rng.below(40) < all.len() as u64 {
            all.remove(rng.below(all.len() as u64) as usize);
        }
        let (mut used, mut written) = (0, 0);
        for (claim, [reads, writes]) in &all {
            assert_eq!(is_granted(claim), (writes & used) | (reads & written) == 0);
            (used, written) = (used | reads | writes, written | writes);
        }
    }
}

#[test]
fn many_spans_are_claimed_as_a_few_that_cover_them() {
    let mut rng = Random(2);
    for count in 0..100 {
        let ranges = Vec::from_iter((0..count).map(|_| random_range(&mut rng)));
        let mut footprint = Footprint::default();
        footprint.add_ranges(ranges.iter().map(|it| &it.0), Write);
        let (mut spans, mut claimed) = (0, 0);
        for (resource, _) in &footprint.0 {
            if let Resource::Keys(range) = resource {
                spans += usize::from(!matches!(range, KeyRange::One(_)));
                claimed |= bits(range);
            }
        }
        assert!(spans <= CLAIMED_SPANS_MAX);
        assert!(ranges.iter().all(|it| it.1 & !claimed == 0));
    }
}

#[test]
fn ten_times_the_claims_take_far_less_than_a_hundred_times_the_work() {
    use KeyRange::{From, One, Span};
    type Ranges = fn(u64) -> [KeyRange; 2];
    let loads: [(&str, Ranges); 5] = [
        ("disjoint", |n| [One(key(n)), Span(key(n), key(n + 1))]),
        ("busy key", |_| [One(key(0)), One(key(0))]),
        ("busy reads", |n| [One(key(0)), One(key(n))]),
        ("mutex", |n| [From(key(0)), One(key(n * 7919 % 10_007))]),
        ("nested", |n| {
            [One(key(n)), Span(key(9999 - n), key(10_000 + n))]
        }),
    ];
    let orders: [fn(u64) -> u64; 3] = [|n| n, |n| !n, |n| n * 7907 % 10_007];
    for ((name, ranges), order) in loads.iter().flat_map(|it| orders.map(|order| (it, order))) {
        let [few, many] = [300, 3000].map(|count| {
            let claims = Claims::default();
            let claim = |n| {
                let resources = ranges(n).map(Resource::Keys).into_iter();
                claims.claim(Footprint(resources.zip([Read, Write]).collect()))
            };
            let mut all = Vec::from_iter((0..count).map(claim));
            all.sort_by_key(|it| order(it.number));
            drop(all);
            let trees = claims.0.take().queues.keys;
            trees
                .into_iter()
                .map(|it| it.visits.into_inner())
                .sum::<u64>()
        });
        assert!(many < 25 * few, "{name}: {few}, then {many}");
    }
}
