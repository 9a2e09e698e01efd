//! Runs each target on its corpus and on mutations of it.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::Path;

use fuzz::TARGETS;
use testkit::mutate;

/// Mutated inputs per target: a few seconds in total.
const CASES: usize = 20_000;

#[test]
fn targets_survive_corpus_and_mutations() {
    for (seed, target) in (1..).zip(TARGETS) {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("corpus")
            .join(target.name);
        let files = fs::read_dir(&dir).unwrap_or_else(|e| panic!("{}: {e}", dir.display()));
        let corpus: Vec<Vec<u8>> = files
            .map(|file| fs::read(file.unwrap().path()).unwrap())
            .collect();
        assert!(!corpus.is_empty(), "{} has no corpus", target.name);
        corpus.iter().for_each(|input| (target.run)(input));
        let inputs: Vec<&[u8]> = corpus.iter().map(Vec::as_slice).collect();
        mutate::feed(seed, CASES, &inputs, target.run);
    }
}
