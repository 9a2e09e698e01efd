//! Tests of merging runs sorted by value or by other fields.
#![allow(clippy::unwrap_used)]

use super::*;

fn run(entries: &[(&str, i64, &str)]) -> Run {
    let mut run = Run::default();
    for (key, number, value) in entries {
        let fields = KvFields {
            key: key.as_bytes(),
            mod_revision: *number,
            value: value.as_bytes(),
            ..KvFields::default()
        };
        fields.write_entry(&mut run.bytes);
        run.ends.push(run.bytes.len());
    }
    run
}

fn told(run: &Run) -> Vec<(String, String)> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    run.fields()
        .map(|kv| (text(kv.key), text(kv.value)))
        .collect()
}

fn pairs(of: &[(&str, &str)]) -> Vec<(String, String)> {
    of.iter()
        .map(|(a, b)| ((*a).to_owned(), (*b).to_owned()))
        .collect()
}

#[test]
fn runs_merge_by_value_with_ties_by_key() {
    let runs = [
        run(&[("a", 1, "m"), ("c", 1, "z"), ("e", 1, "b")]),
        run(&[("b", 1, "m"), ("d", 1, "")]),
    ];
    for (descends, want) in [
        (
            false,
            [("d", ""), ("e", "b"), ("a", "m"), ("b", "m"), ("c", "z")],
        ),
        (
            true,
            [("c", "z"), ("a", "m"), ("b", "m"), ("e", "b"), ("d", "")],
        ),
    ] {
        let sort = Sort {
            target: SortTarget::Value,
            descends,
        };
        let places: Vec<Vec<u32>> = runs
            .iter()
            .map(|run| sort.places(run, 0..run.len()))
            .collect();
        let parts = || {
            let both = runs.iter().zip(&places);
            both.map(|(run, places)| Ordered { run, places }).collect()
        };
        for limit in 0..=6 {
            let mut joining = Joining::new(parts(), sort, limit, false);
            while joining.step(2, usize::MAX) {}
            let joined = joining.finish();
            let most = if limit == 0 { 5 } else { limit.min(5) };
            assert_eq!(told(&joined), pairs(&want[..most]));
        }
        let mut bare = Joining::new(parts(), sort, 1, true);
        assert!(!bare.step(2, usize::MAX));
        assert_eq!(told(&bare.finish()), pairs(&[(want[0].0, "")]));
    }
}

#[test]
fn merge_step_respects_budget() {
    let whole = run(&[("a", 1, "1"), ("b", 2, "2"), ("c", 3, "3")]);
    let parts = vec![Ordered {
        run: &whole,
        places: &[0, 1, 2],
    }];
    let mut joining = Joining::new(parts, Sort::BY_KEY, 0, false);
    assert!(joining.step(usize::MAX, 1));
    assert!(joining.step(1, usize::MAX));
    assert!(!joining.step(1, usize::MAX));
    assert_eq!(joining.finish(), whole);
}
