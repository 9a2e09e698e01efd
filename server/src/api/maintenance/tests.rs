//! Tests of the snapshot stall timeout.
#![allow(clippy::unwrap_used)]

use std::future::{pending, ready};

use super::*;

fn patience() -> StallTimeout<tokio::time::Sleep, impl Fn() -> tokio::time::Sleep> {
    StallTimeout::new(|| tokio::time::sleep(STALL))
}

#[test]
fn stalled_snapshot_reader_is_aborted() {
    crate::testing::run(async {
        let mut patience = patience();
        let begun = tokio::time::Instant::now();
        patience.wait(ready(()), 1000).await.unwrap();
        let status = patience.wait(pending(), 1000).await.unwrap_err();
        assert_eq!(status.code, Code::Aborted);
        assert!(status.message.contains("snapshot aborted"));
        assert!(begun.elapsed() >= STALL);
    });
}

#[test]
fn snapshot_reader_needs_minimum_rate() {
    crate::testing::run(async {
        let minute = || tokio::time::sleep(Duration::from_secs(60));
        let mut steady = patience();
        for _ in 0..100 {
            steady.wait(minute(), STALL_BYTES / 3).await.unwrap();
        }
        let mut trickle = patience();
        let mut blobs = 0;
        while blobs < 100 && trickle.wait(minute(), 32 << 10).await.is_ok() {
            blobs += 1;
        }
        assert!(blobs <= 5, "{blobs} blobs of 32 KiB in minutes");
    });
}
