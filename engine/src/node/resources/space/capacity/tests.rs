//! The options chosen for various volume sizes.

use super::*;
use crate::node::options::{self, Limits};
use crate::wal::LaneOptions;

fn fitted(bytes: u64, lanes: u16) -> NodeOptions {
    let mut options = NodeOptions {
        new_shards: 2,
        cores: 2,
        lanes,
        ..options::for_tests()
    };
    let room = DiskCapacity {
        log: bytes,
        data: bytes,
        log_free: bytes,
        kept: 0,
        is_spent: false,
    };
    room.fit(&mut options);
    options
}

#[test]
fn large_disk_uses_default_limits() {
    let options = fitted(1 << 40, 2);
    assert_eq!(options.lane, LaneOptions::default());
    let (limits, usual) = (options.limits, Limits::default());
    assert_eq!(limits.checkpoint_bytes, usual.checkpoint_bytes);
    assert_eq!(limits.seal_bytes, usual.seal_bytes);
    assert_eq!(limits.page_file_bytes, usual.page_file_bytes);
    let kept = limits.reserve_total_bytes();
    assert!(kept < 512 << 20, "{kept}");
}

#[test]
fn a_small_disk_keeps_two_fifths_for_data() {
    for lanes in [1, 2] {
        for mib in [96_u64, 123, 200, 500, 1000, 4000] {
            let options = fitted(mib << 20, lanes);
            let LaneOptions {
                segment_bytes,
                spare_segments,
                ..
            } = options.lane;
            let log = segment_bytes * (1 + spare_segments as u64) * u64::from(lanes);
            let fixed = log + options.limits.reserve_total_bytes();
            assert!(
                fixed < (mib << 20) / 5 * 3,
                "{fixed} of {mib} MiB, {lanes} logs"
            );
            assert!(segment_bytes >= WAL_SEGMENT_BYTES_MIN);
            assert!(options.limits.checkpoint_bytes <= (mib << 20) / 4);
            assert!(options.limits.kept_log_bytes * u64::from(lanes) <= (mib << 20) / 16);
        }
    }
}
