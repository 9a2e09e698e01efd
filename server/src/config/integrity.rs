//! The flags of the hash checks, the scrubber and healing.

use std::num::NonZeroU64;
use std::time::Duration;

use client::span;
use engine::node::options::Checks;

use super::gates::Gates;
use super::number::{go_uint, zero_if_negative};

#[derive(Clone, Debug, clap::Args)]
pub struct IntegrityFlags {
    /// Time between hash checks, in which the leader compares all members' data; 0 disables them.
    #[arg(long, value_parser = zero_if_negative, value_name = "DURATION", default_value = "1h")]
    corrupt_check_time: Duration,
    /// With the gate CompactHashCheck, how often the leader looks for a new compaction, after which
    /// it runs a hash check.
    #[arg(long, value_parser = positive, value_name = "DURATION", default_value = "1m")]
    compact_hash_check_time: Duration,
    /// Bytes per second that the scrubber, which looks for damage in this member's files, may read;
    /// 0 disables it [default: 4194304, which is 4 MiB]
    #[arg(long, value_parser = go_uint::<u64>, value_name = "BYTES", default_value = "4194304")]
    scrub_rate: u64,
    /// Pause between the scrubber's passes over the data.
    #[arg(long, value_parser = span::parse, value_name = "DURATION", default_value = "24h")]
    scrub_interval: Duration,
    /// If this member's files are damaged and the other members have a quorum, set the files aside
    /// and copy the data from them, instead of exiting with code 21.
    #[arg(long, default_value = "true")]
    pub heal_damage: bool,
}

impl IntegrityFlags {
    pub fn checks(&self, gates: &Gates) -> Checks {
        let after_compaction = gates.is_on("CompactHashCheck");
        Checks {
            is_initial: gates.is_on("InitialCorruptCheck"),
            periodic: Some(self.corrupt_check_time).filter(|time| !time.is_zero()),
            compaction: after_compaction.then_some(self.compact_hash_check_time),
            scrub_rate: NonZeroU64::new(self.scrub_rate),
            scrub_interval: self.scrub_interval,
        }
    }
}

fn positive(text: &str) -> Result<Duration, String> {
    match zero_if_negative(text)? {
        Duration::ZERO => Err("give a duration above 0".to_owned()),
        time => Ok(time),
    }
}
