//! Reads callgrind's profile of one thread.

use std::collections::HashMap;

/// The entry points of mimalloc that allocate, each also with the suffix `_aligned`.
const ALLOCATING: [&str; 3] = ["mi_malloc", "mi_zalloc", "mi_realloc"];

#[derive(Clone)]
pub struct Profile {
    pub instructions: u64,
    pub allocations: u64,
    pub text: String,
}

impl Profile {
    pub fn parse(text: String) -> Option<Self> {
        let total = text.lines().find_map(|it| it.strip_prefix("totals: "));
        Some(Self {
            instructions: total?.parse().ok()?,
            allocations: allocations(&text)?,
            text,
        })
    }
}

fn allocations(text: &str) -> Option<u64> {
    let mut names = HashMap::new();
    let (mut caller, mut callee, mut sum) = ("", "", 0);
    for (key, value) in text.lines().filter_map(|line| line.split_once('=')) {
        // A function is `(7) name` at first, and `(7)` from then on.
        let (first, rest) = value.split_once(' ').unwrap_or((value, ""));
        match key {
            "fn" => caller = *names.entry(first).or_insert(rest),
            "cfn" => callee = *names.entry(first).or_insert(rest),
            "calls" if is_allocation(caller, callee) => sum += first.parse::<u64>().ok()?,
            _ => {}
        }
    }
    Some(sum)
}

/// The calls that mimalloc makes itself do not count.
fn is_allocation(caller: &str, callee: &str) -> bool {
    ALLOCATING.contains(&callee.trim_end_matches("_aligned"))
        && !caller.trim_start_matches('_').starts_with("mi_")
}

#[cfg(test)]
mod checks {
    use super::Profile;

    #[test]
    fn only_calls_into_the_allocator_are_allocations() {
        let text = "fn=(1) put\ncfn=(2) mi_malloc\ncalls=3 0\n0 60\n\
                    cfn=(3) mi_realloc_aligned\ncalls=20 0\n0 900\n\
                    cfn=(4) mi_free\ncalls=7 0\n0 70\n\
                    fn=(3)\ncfn=(2)\ncalls=20 0\n0 400\n\
                    fn=(5) get\ncfn=(2)\ncalls=100 0\n0 2000\ntotals: 5000\n";
        let profile = Profile::parse(text.to_owned()).expect("it has totals");
        assert_eq!((profile.instructions, profile.allocations), (5000, 123));
    }
}
