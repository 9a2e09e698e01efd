//! Runs a model's search for the tests, on one thread so that the result is always the same.

use std::fmt::Debug;
use std::hash::Hash;
use std::time::Instant;

use stateright::{Checker, Model};

/// The name of the property that no violation has happened.
pub const SAFE: &str = "safe";

/// Whether the larger bounds are asked for.
pub fn is_full() -> bool {
    std::env::var("STOA_MODEL").is_ok_and(|size| size == "full")
}

/// A state with a violation. If there is none, asserts that the search reached all that the model
/// says can happen.
pub fn find_violation<M>(model: M) -> Option<M::State>
where
    M: Model + Debug + Send + Sync + 'static,
    M::State: Clone + Debug + Hash + PartialEq + Send + Sync,
    M::Action: Clone + Debug + PartialEq,
{
    let began = Instant::now();
    let search = model.checker();
    let search = search.finish_when(stateright::HasDiscoveries::AnyFailures);
    let checker = search.spawn_bfs().join();
    let (states, took) = (checker.unique_state_count(), began.elapsed());
    println!("{states} states in {took:.1?}: {:?}", checker.model());
    let Some(path) = checker.discovery(SAFE) else {
        checker.assert_properties();
        return None;
    };
    let last = path.last_state().clone();
    println!("  violated after {:?}", path.into_actions());
    Some(last)
}
