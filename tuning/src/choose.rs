//! Chooses a profile from the device and its measured durable write latency, with a reason for logs
//! and reports.

use crate::Profile;
use crate::device::{Device, Kind};

/// A profile and why it was picked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    /// A built-in profile, without its group commit delay if the disk is too fast for that.
    pub profile: Profile,
    /// One line for the operator.
    pub reason: String,
}

/// Latency of serial, durable 4 KiB overwrites, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Durable {
    /// The median.
    pub p50_us: u64,
    /// The mean.
    pub mean_us: u64,
    /// The 99th percentile.
    pub p99_us: u64,
}

impl Durable {
    /// A mean above this multiple of the median indicates throttling.
    const BURSTS: u64 = 4;

    /// Whether most writes are fast but throughput is low, as when a cloud or cgroup IOPS limit
    /// admits writes in bursts.
    pub fn is_throttled(self) -> bool {
        self.mean_us > self.p50_us.saturating_mul(Self::BURSTS)
    }

    /// The cost of a write under sustained load.
    fn cost_us(self) -> u64 {
        match self.is_throttled() {
            true => self.mean_us,
            false => self.p50_us,
        }
    }
}

/// Writes faster than this involve no flush: the drive has power-loss protection or ignores
/// flushes. Set well below other observed drives, where a lane per core would be expensive.
const PROTECTED_US: u64 = 60;
/// Upper bound for a local drive that flushes little or nothing.
const LOCAL_US: u64 = 400;
/// Upper bound for a local drive shared with other guests of a hypervisor.
const SHARED_US: u64 = 600;
/// Upper bound for an NVMe cache flush or a round trip to a network volume.
const FLUSH_US: u64 = 2_500;
/// Lower bound for a spinning disk.
const SPINNING_US: u64 = 4_000;
/// Maximum ratio of p99 to typical latency on a network volume. Cache flushes vary more.
const STEADY_RATIO: u64 = 3;

impl Profile {
    /// Chooses a profile by transport, rotation and cache mode. Latency decides where those say
    /// nothing about the medium.
    pub fn choose(durable: Durable, device: &Device) -> Choice {
        let (cost_us, p99_us) = (durable.cost_us(), durable.p99_us);
        let mut latency = format!("a durable write takes {cost_us} us (p99 {p99_us} us");
        if durable.is_throttled() {
            latency += &format!(
                "; using the mean, since the disk is throttled and the median is only {} us",
                durable.p50_us
            );
        }
        let (name, why) = match device.local_drive() {
            Some(kind) => by_drive(kind, device, cost_us),
            None => by_latency(device, cost_us, p99_us),
        };
        let mut profile = Profile::built_in(name).expect("only built-in profiles are chosen");
        let mut reason = format!("{latency}): {why}");
        if cost_us < u64::from(profile.wal.group_commit_delay_us) {
            profile.wal.group_commit_delay_us = 0;
            reason += "; no group commit delay, which would take longer than a write";
        }
        Choice { profile, reason }
    }
}

fn by_drive(kind: Kind, device: &Device, cost_us: u64) -> (&'static str, &'static str) {
    match (kind, cost_us) {
        _ if device.rotational == Some(true) => ("spinning", "a spinning disk"),
        (Kind::Nvme, FLUSH_US..) => ("sata-ssd", "an NVMe drive as slow as a SATA one"),
        (Kind::Nvme, _) if device.is_write_through() => {
            ("nvme-plp", "an NVMe drive without a volatile cache")
        }
        (Kind::Nvme, 0..PROTECTED_US) => ("nvme-plp", "typical of NVMe with power-loss protection"),
        (Kind::Nvme, _) => ("nvme-consumer", "an NVMe drive that flushes its cache"),
        _ => ("sata-ssd", "a solid-state drive with one command queue"),
    }
}

/// A virtual disk is not classified as its underlying drive, since all its syncs go through one
/// host.
fn by_latency(device: &Device, cost_us: u64, p99_us: u64) -> (&'static str, &'static str) {
    let is_steady = p99_us <= cost_us.saturating_mul(STEADY_RATIO);
    match cost_us {
        SPINNING_US.. => ("spinning", "as slow as a spinning disk"),
        _ if device.is_remote => ("cloud-volume", "a network volume"),
        FLUSH_US.. => ("sata-ssd", "as slow as a SATA drive that flushes its cache"),
        0..SHARED_US if device.is_virtual => ("virtio", "a local drive behind a hypervisor"),
        0..PROTECTED_US => ("nvme-plp", "typical of a drive with power-loss protection"),
        LOCAL_US.. if is_steady => ("cloud-volume", "slow but steady, like a network volume"),
        _ if device.is_virtual => ("virtio", "a busy drive behind a hypervisor"),
        _ => ("nvme-consumer", "typical of a drive that flushes its cache"),
    }
}

#[cfg(test)]
mod tests;
