//! The questions of a plan, and answers that say what they rest on.

use serde::Serialize;

use crate::report::number::Unit;

pub struct Topic {
    /// Its key in the JSON object `plan`.
    pub key: &'static str,
    pub name: &'static str,
    pub unit: Unit,
}

const fn topic(key: &'static str, name: &'static str, unit: Unit) -> Topic {
    Topic { key, name, unit }
}

pub const TOPICS: [Topic; 13] = [
    topic("store_bytes", "Store size", Unit::Bytes),
    topic("quota_bytes", "Quota", Unit::Bytes),
    topic("memory_bytes", "Memory per member", Unit::Bytes),
    topic("disk_bytes", "Disk per member", Unit::Bytes),
    topic("cores", "Cores per member", Unit::Count),
    topic(
        "disk_sync_p99_us",
        "Disk's sync, p99 at most",
        Unit::Microseconds,
    ),
    topic("disk_reads_per_second", "Disk's random reads", Unit::Rate),
    topic(
        "disk_read_mb_per_second",
        "Disk's sequential reads, MB/s",
        Unit::Count,
    ),
    topic(
        "disk_write_mb_per_second",
        "Disk's sequential writes, MB/s",
        Unit::Count,
    ),
    topic("copy_seconds", "Catch-up of an empty member", Unit::Seconds),
    topic("rejoin_seconds", "Catch-up after an outage", Unit::Seconds),
    topic(
        "member_down_per_second",
        "Rate with one member down",
        Unit::Rate,
    ),
    topic(
        "member_down_spare",
        "Headroom with one member down",
        Unit::Fraction,
    ),
];

#[derive(Clone, Debug, Serialize)]
pub struct Answer {
    pub value: Option<f64>,
    /// Whether the value is only a lower bound.
    pub at_least: bool,
    /// `measured`, `estimated` or `unknown`.
    pub basis: &'static str,
    /// What the value comes from, or why there is none.
    pub from: String,
}

impl Answer {
    pub fn measured(value: f64, from: String) -> Answer {
        Answer {
            value: Some(value),
            at_least: false,
            basis: "measured",
            from,
        }
    }

    pub fn estimated(value: f64, from: String) -> Answer {
        Answer {
            value: Some(value),
            at_least: false,
            basis: "estimated",
            from,
        }
    }

    pub fn unknown(from: String) -> Answer {
        Answer {
            value: None,
            at_least: false,
            basis: "unknown",
            from,
        }
    }
}
