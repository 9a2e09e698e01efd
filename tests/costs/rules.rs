//! What must hold whatever the table says, so that recording it cannot hide a fault.

use crate::measure::{Cost, Load};
use crate::row::{Flag, Row};
use crate::work::SLICE;

/// What batching may add to a row's round trips.
const TRIPS_SLACK: f64 = 0.3;

/// How much dearer an item or a call may be among many: a logarithm fits, a square does not.
const GROWTH_MAX: u64 = 3;

/// What it takes for more items to reach every shard, in messages for each call.
const SPREAD_MESSAGES: u64 = 16;

/// A turn may grow until it fills so many time slices: one, and the step that it has begun.
const TURN_SLICES: u64 = 3;

/// The rules that `cost` breaks. `others` has the row's costs under smaller loads.
pub fn broken(row: &Row, load: Load, cost: Cost, others: &[(Load, Cost)]) -> Vec<String> {
    let mut broken = Vec::new();
    let is_burst = load.calls > 1 && load.rate.is_none();
    let trips = row.trips_at_once.filter(|_| is_burst).unwrap_or(row.trips);
    let trips = trips[usize::from(load.is_at_follower)];
    if cost.trips > trips + TRIPS_SLACK {
        broken.push(format!("{:.2} round trips instead of {trips}", cost.trips));
    }
    let under = |load| others.iter().find(|it| it.0 == load).map(|it| it.1.counts);
    let (counts, calls) = (cost.counts, load.calls as u64);
    let mut bound = |what, count, base, most| {
        if count > most {
            broken.push(format!("{what}: {base}, then {count}"));
        }
    };
    if let Some(few) = under(Load {
        n: load.n / 10,
        ..load
    }) {
        let turn_max = match row.one_turn {
            Some(_) => 10 * GROWTH_MAX * few.turn,
            // A step takes longer in a deeper index.
            None => (few.turn * 3 / 2).max(TURN_SLICES * SLICE),
        };
        bound(
            "the longest turn grows with the items",
            counts.turn,
            few.turn,
            turn_max,
        );
        bound(
            "work grows faster than the items",
            counts.work,
            few.work,
            10 * GROWTH_MAX * few.work,
        );
        for (what, count, base) in [
            (
                "messages between members grow with the items",
                counts.messages,
                few.messages,
            ),
            (
                "messages between cores grow with the items",
                counts.mail,
                few.mail,
            ),
        ] {
            if !row.flags.contains(&Flag::MailPerItem) && !row.is_filled() {
                bound(
                    what,
                    count,
                    base,
                    GROWTH_MAX * base + SPREAD_MESSAGES * calls,
                );
            }
        }
    }
    if let Some(alone) = under(Load { calls: 1, ..load }) {
        let most = calls * GROWTH_MAX * alone.work;
        bound(
            "work grows faster than the calls",
            counts.work,
            alone.work,
            most,
        );
    }
    broken
}
