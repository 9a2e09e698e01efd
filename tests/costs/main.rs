//! What every RPC costs, by counts. Each row of `rows.toml` runs through the server's gRPC, API and
//! forwarding on simulated members. It must keep the `rules`, and stay near `table.txt`.
//!
//! `STOA_ROWS=Lease,Put` selects rows by parts of their names. `STOA_RECORD=1` rewrites the lines
//! that have moved.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod client;
mod cluster;
mod deletes;
mod fail_over;
mod floods;
mod locks;
mod measure;
mod row;
mod rules;
mod table;
mod watches;
mod work;

use std::panic::catch_unwind;

use server::rpc::Method;

use measure::{Load, measure};
use row::{Flag, Row, Rows};
use table::Table;

/// Calls per round trip, and in all: idle, overlapping, and enough for writes to be batched.
const RATES: [(f64, usize); 3] = [(0.1, 2), (3.0, 20), (20.0, 100)];

/// A row's loads, the smaller first.
fn loads(row: &Row) -> Vec<Load> {
    let mut loads = Vec::new();
    // A call at a follower also covers the turns of the leader.
    for is_at_follower in [false, true].into_iter().skip(row.is_filled().into()) {
        let mut add = |calls, n, round_trip_ms, rate| {
            loads.push(Load {
                is_at_follower,
                calls,
                n,
                round_trip_ms,
                rate,
            });
        };
        let at_once = (!row.flags.contains(&Flag::Alone) && !row.is_filled()).then_some(100);
        for calls in [1].into_iter().chain(at_once) {
            for n in row.n.map_or(vec![0], |n| vec![n, 10 * n]) {
                add(calls, n, 5, None);
            }
        }
        if row.flags.contains(&Flag::Steady) {
            for round_trip_ms in [2, 5, 20] {
                for (rate, calls) in RATES {
                    add(calls, 0, round_trip_ms, Some(rate));
                }
            }
        }
    }
    loads
}

#[test]
fn every_rpc_has_a_row() {
    let rows = Rows::read().rows;
    for method in Method::ALL {
        let has_row = rows.values().any(|row| row.call.method == *method);
        assert!(has_row, "tests/costs/rows.toml has no row for {method:?}");
    }
    assert!(
        rows.keys().eq(Table::read().0.keys()),
        "table.txt has other rows: record it"
    );
}

/// The items of most rows fit in one slice, so those say little about turns.
#[test]
fn every_rpc_with_items_is_measured_on_many_or_is_an_exception_in_the_manual() {
    let rows = Rows::read().rows;
    let limits = std::fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/limits.md"
    ))
    .unwrap();
    for (name, row) in rows.iter().filter(|it| it.1.n.is_some()) {
        let covers = |other: &Row| {
            other.call.method == row.call.method
                && other.one_turn.is_none()
                && other.n >= Some(1000)
        };
        match &row.one_turn {
            Some(exception) => assert!(
                limits.contains(&format!("| {exception} |")),
                "limits.md lacks {exception}"
            ),
            None => assert!(
                rows.values().any(covers),
                "{name} needs a row with many items"
            ),
        }
    }
}

#[test]
#[ignore = "tests/run release"]
fn costs_keep_the_rules_and_match_the_table() {
    let records = std::env::var("STOA_RECORD").is_ok_and(|it| it == "1");
    check(|_, _| true, records);
}

#[test]
#[ignore = "tests/run system"]
fn single_calls_keep_the_rules_and_match_the_table() {
    check(|row, load| load.calls == 1 && !row.is_filled(), false);
}

fn check(is_chosen: fn(&Row, &Load) -> bool, records: bool) {
    let (rows, mut table, mut faults) = (Rows::read(), Table::read(), Vec::new());
    let wanted = std::env::var("STOA_ROWS").unwrap_or_default();
    let is_wanted = |name: &str| wanted.split(',').any(|part| name.contains(part));
    assert!(
        rows.rows.keys().any(|it| is_wanted(it)),
        "no row matches {wanted}"
    );
    for (name, row) in rows.rows.iter().filter(|it| is_wanted(it.0)) {
        println!("{name}");
        let (mut costs, mut lines) = (Vec::new(), Vec::new());
        for load in loads(row).into_iter().filter(|load| is_chosen(row, load)) {
            let Ok(cost) = catch_unwind(|| measure(&rows, row, load)) else {
                faults.push(format!("{name} ({load}): it panicked"));
                break;
            };
            let broken = rules::broken(row, load, cost, &costs);
            faults.extend(broken.iter().map(|rule| format!("{name} ({load}): {rule}")));
            costs.push((load, cost));
            let line = table::line(load, cost);
            println!("{line}");
            match table.find(name, &line) {
                _ if records => lines.push(line),
                Some(recorded) if table::is_near(recorded, &line) => {}
                recorded => faults.push(format!(
                    "{name} has moved; if that is meant, run with STOA_RECORD=1\n-{}\n+{line}",
                    recorded.map_or("", String::as_str)
                )),
            }
        }
        table.0.insert(name.clone(), lines);
    }
    if records {
        table
            .0
            .retain(|name, lines| rows.rows.contains_key(name) && !lines.is_empty());
        table.write();
    }
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}
