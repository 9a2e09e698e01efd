//! Tests of profile selection by flag, saved file and probe, and of invalid files.
#![allow(clippy::unwrap_used)]

use std::path::{Path, PathBuf};

use super::{find, summary, together};
use crate::fatal::Exit;
use tuning::{Durable, Profile};

/// A data directory ready for `find`, and the path of its saved profile.
fn data_dir() -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let member = dir.path().join("member");
    std::fs::create_dir(&member).unwrap();
    (dir, member.join("TUNING.toml"))
}

#[test]
fn first_start_probes_and_saves_profile() {
    let (dir, kept) = data_dir();
    let first = find(dir.path(), None, None).unwrap();
    assert!(first.why.contains(" us"), "{}", first.why);
    let names = |dir: &Path| -> Vec<_> {
        let entries = std::fs::read_dir(dir).unwrap();
        entries.map(|entry| entry.unwrap().file_name()).collect()
    };
    assert_eq!(names(dir.path()), ["member"], "the probe leaves nothing");
    assert_eq!(names(kept.parent().unwrap()), ["TUNING.toml"]);
    let text = std::fs::read_to_string(&kept).unwrap();
    assert!(text.contains(&first.why), "{text}");

    // Manual edits apply to later starts.
    let mut changed = first.profile.clone();
    changed.name = "mine".to_owned();
    changed.wal.segment_count = 5;
    // Use the location of earlier builds.
    std::fs::remove_file(&kept).unwrap();
    std::fs::write(dir.path().join("TUNING.toml"), changed.to_toml()).unwrap();
    for _ in 0..2 {
        let later = find(dir.path(), None, None).unwrap();
        assert_eq!(later.profile, changed);
        assert!(later.why.contains("TUNING.toml"), "{}", later.why);
        assert_eq!(names(dir.path()), ["member"]);
    }
}

#[test]
fn explicit_profile_overrides_and_is_not_saved() {
    let (dir, kept) = data_dir();
    let given = Profile::built_in("spinning").unwrap();
    assert_eq!(find(dir.path(), None, Some(&given)).unwrap().profile, given);
    assert!(!kept.exists());
}

#[test]
fn invalid_profile_error_has_line() {
    let (dir, path) = data_dir();
    std::fs::write(&path, "name = \"x\"\n???\n").unwrap();
    match find(dir.path(), None, None) {
        Err(Exit::BadConfig(text)) => {
            assert!(
                text.contains(&format!("{}, line 2", path.display())),
                "{text}"
            );
            assert!(text.contains("remove"), "{text}");
        }
        other => panic!("{other:?}"),
    }
}

fn durable(p50_us: u64, mean_us: u64, p99_us: u64) -> Durable {
    Durable {
        p50_us,
        mean_us,
        p99_us,
    }
}

#[test]
fn summary_computes_median_mean_and_p99() {
    assert_eq!(summary(vec![7]), durable(7, 7, 7));
    assert_eq!(summary((1..=101).rev().collect()), durable(51, 51, 100));
}

#[test]
fn one_noisy_probe_round_is_ignored() {
    let quiet = durable(150, 180, 400);
    let busy = durable(2_600, 3_000, 9_000);
    for looks in [
        vec![quiet, quiet, busy],
        vec![busy, quiet, quiet],
        vec![quiet, busy, quiet],
    ] {
        assert_eq!(together(looks), quiet);
    }
    // An IOPS limit shows in every round but the first.
    let burst = durable(90, 95, 200);
    let limited = durable(90, 6_600, 98_000);
    let seen = together(vec![burst, limited, limited]);
    assert!(seen.is_throttled(), "{seen:?}");
}
