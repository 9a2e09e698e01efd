//! Chooses a profile from a disk's measured durable write latency, with a reason for logs and
//! reports.

use crate::Profile;

/// A profile's name and why it was picked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    /// Name of a built-in profile.
    pub name: &'static str,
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

/// Device properties reported by the kernel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeviceInfo {
    /// The `queue/rotational` flag, or `None` if unknown. Wrong on most virtual disks.
    pub rotational: Option<bool>,
    /// Whether the device uses a hypervisor's driver.
    pub is_virtual: bool,
}

/// Writes faster than this involve no flush: the drive has power-loss protection or ignores
/// flushes. Set well below other observed drives, where a lane per core would be expensive.
const PROTECTED_US: u64 = 60;
/// Upper bound for a local drive that flushes little or nothing.
const VIRTUAL_US: u64 = 400;
/// Upper bound for a local drive shared with other guests of a hypervisor.
const SHARED_US: u64 = 600;
/// Upper bound for an NVMe cache flush or a round trip to a network volume.
const FLUSH_US: u64 = 2_500;
/// Lower bound for a spinning disk.
const SPINNING_US: u64 = 4_000;
/// Maximum ratio of p99 to typical latency on a network volume. Cache flushes vary more.
const STEADY_RATIO: u64 = 3;

impl Profile {
    /// Chooses a profile from the write latency and the device properties. Latency outweighs
    /// `rotational`, which is meaningless under a hypervisor. A virtual disk is not classified as
    /// its underlying drive, since all its syncs go through one host.
    pub fn choose(durable: Durable, device: DeviceInfo) -> Choice {
        let is_virtual = device.is_virtual;
        let rotational = device.rotational.filter(|_| !is_virtual);
        let (cost_us, p99_us) = (durable.cost_us(), durable.p99_us);
        let mut latency = format!("a durable write takes {cost_us} us (p99 {p99_us} us");
        if durable.is_throttled() {
            latency += &format!(
                "; using the mean, since the disk is throttled and the median is only {} us",
                durable.p50_us
            );
        }
        latency.push(')');
        let choice = |name, why: &str| Choice {
            name,
            reason: format!("{latency}: {why}"),
        };
        let local_us = if is_virtual { SHARED_US } else { VIRTUAL_US };
        match cost_us {
            0..PROTECTED_US if rotational != Some(true) && !is_virtual => {
                choice("nvme-plp", "typical of a drive with power-loss protection")
            }
            _ if cost_us < local_us => choice("virtio", "a local drive behind a hypervisor"),
            0..FLUSH_US if p99_us <= cost_us.saturating_mul(STEADY_RATIO) => choice(
                "cloud-volume",
                "slow but steady, typical of a network volume",
            ),
            0..FLUSH_US if is_virtual => choice("virtio", "a busy drive behind a hypervisor"),
            0..FLUSH_US => choice("nvme-consumer", "each write flushes a volatile cache"),
            SPINNING_US.. if rotational != Some(false) => {
                choice("spinning", "typical of a spinning disk")
            }
            _ => choice("sata-ssd", "each write flushes a volatile cache, slowly"),
        }
    }
}

#[cfg(test)]
mod tests;
