//! Tests of file preparation and cleanup.
#![allow(clippy::unwrap_used)]

use std::io;
use std::time::Duration;

use super::WorkDir;
use crate::progress::Stop;

#[test]
fn work_file_is_filled_and_cleaned_up() {
    let dir = tempfile::tempdir().unwrap();
    let work = WorkDir::below(dir.path()).unwrap();
    let (path, _) = work
        .written("one", 2 << 20, Duration::MAX, Stop::without_signals())
        .unwrap();
    let bytes = std::fs::read(path).unwrap();
    assert_eq!(bytes.len(), 2 << 20);
    assert!(
        bytes
            .chunks(4096)
            .all(|block| block.iter().any(|byte| *byte != 0))
    );
    drop(work);
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn stop_interrupts_file_preparation() {
    let dir = tempfile::tempdir().unwrap();
    let work = WorkDir::below(dir.path()).unwrap();
    let stop = Stop::without_signals();
    stop.set();
    let error = work
        .written("one", 1 << 30, Duration::MAX, stop)
        .unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::Interrupted);
}
