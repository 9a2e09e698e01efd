//! The rule for the numbers of executors, shards and WAL lanes, however a store begins.

mod cgroups;
pub mod cpus;
pub mod memory;

use engine::limits::{KEPT_LOG_BYTES, WAL_SEGMENT_BYTES_MIN};
use tuning::{Profile, Wal};

use crate::config::{Flags, PinCores};

/// More shards leave under two puts in a batch of 64 clients, and a batch costs as much as three.
const SHARDS_MAX: u16 = 16;

/// Further executors would only wait for the shards, and each adds hops and peer connections.
const EXECUTORS_MAX: u16 = 2 * SHARDS_MAX;

const MIB: u64 = 1 << 20;

/// `--pin-cores`, or else the profile's setting.
pub fn pin_cores(flags: &Flags, profile: Option<&Profile>) -> PinCores {
    match (flags.pin_cores, profile.and_then(|it| it.runtime.pin_cores)) {
        (PinCores::Auto, Some(true)) => PinCores::Always,
        (PinCores::Auto, Some(false)) => PinCores::Never,
        (asked, _) => asked,
    }
}

/// `--cores`, or else one executor for each physical core that this process should use.
pub fn executors(asked: Option<u16>, pin: PinCores) -> u16 {
    asked.unwrap_or_else(|| cpus::count(pin, EXECUTORS_MAX))
}

pub fn pinning(pin: PinCores, executors: u16) -> cpus::Chosen {
    cpus::choose(pin, executors, EXECUTORS_MAX)
}

/// The shards of a new store. Replication is paid per batch and shard, while about half of a
/// request's work, gRPC and TLS, spreads over all executors anyway.
pub fn shards(executors: u16) -> u16 {
    executors.div_ceil(2).min(SHARDS_MAX)
}

/// The lanes, and the sizes of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lanes {
    pub count: u16,
    pub segment_bytes: u64,
    /// Log that is retained for lagging members.
    pub kept_bytes: u64,
}

/// Each lane fills spare segments and begins one at every start. So the lanes divide the profile's
/// segment size, and together take the space of one.
pub fn lanes(wal: &Wal, executors: u16, shards: u16) -> Lanes {
    let most = u16::try_from(wal.segment_bytes / WAL_SEGMENT_BYTES_MIN).unwrap_or(u16::MAX);
    let count = wal.lanes.count(executors.min(shards)).min(most);
    Lanes {
        count,
        segment_bytes: wal.segment_bytes / u64::from(count) / MIB * MIB,
        kept_bytes: KEPT_LOG_BYTES / u64::from(count),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_are_half_the_executors() {
        let executors = [1, 2, 3, 7, 15, 16, 31, 128];
        assert_eq!(executors.map(shards), [1, 1, 2, 4, 8, 8, 16, 16]);
    }

    #[test]
    fn lanes_together_take_the_space_of_one() {
        for (name, counts) in [
            ("nvme-plp", [1, 2, 3, 8, 8]),
            ("virtio", [1, 1, 3, 4, 4]),
            ("cloud-volume", [1; 5]),
        ] {
            let wal = Profile::built_in(name).expect("built in").wal;
            let found = [1, 3, 5, 15, 128].map(|cores| lanes(&wal, cores, shards(cores)));
            assert_eq!(found.map(|it| it.count), counts, "{name}");
            for it in found {
                assert!(it.segment_bytes >= WAL_SEGMENT_BYTES_MIN);
                assert!(it.segment_bytes * u64::from(it.count) <= wal.segment_bytes);
                assert!(it.kept_bytes * u64::from(it.count) <= KEPT_LOG_BYTES);
            }
        }
    }
}
