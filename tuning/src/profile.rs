//! A profile's settings, their bounds, and loading. The files under `profiles/` give the reasons
//! for their values.

use std::path::Path;

use serde::{Deserialize, Serialize};

/// Settings for one class of disk.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Profile {
    /// The profile's name; must not be empty.
    pub name: String,
    /// One-line description of the target hardware.
    pub description: String,
    /// How the write-ahead log uses the disk.
    pub wal: Wal,
    /// Executor polling and pinning.
    pub runtime: Runtime,
    /// Recommended Raft timing for such disks. Advisory only: the server uses its flags, because
    /// all members must have the same timing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raft: Option<Raft>,
}

/// Raft timing: `--heartbeat-interval` and `--election-timeout`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Raft {
    /// Milliseconds between a leader's heartbeats: 1 to 10,000.
    pub heartbeat_interval_ms: u64,
    /// Milliseconds without a leader before an election: 5 heartbeats to 50,000.
    pub election_timeout_ms: u64,
}

impl Raft {
    /// The maximum election timeout in milliseconds, as in etcd.
    pub const ELECTION_MS_MAX: u64 = 50_000;
}

/// etcd's defaults.
impl Default for Raft {
    fn default() -> Raft {
        Raft {
            heartbeat_interval_ms: 100,
            election_timeout_ms: 1000,
        }
    }
}

/// How the write-ahead log uses the disk.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Wal {
    /// Number of write-ahead logs.
    pub lanes: Lanes,
    /// How a write is made durable.
    pub durable_writes: DurableWrites,
    /// Microseconds a batch waits for more operations; at most 20,000.
    pub group_commit_delay_us: u32,
    /// Segment size, which the lanes divide: a multiple of 1 MiB, from 32 MiB to 2 GiB.
    pub segment_bytes: u64,
    /// WAL bytes between checkpoints: 64 KiB to 64 GiB. `None` uses the server's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint_bytes: Option<u64>,
    /// Preallocated segments per lane: 2 to 1024.
    pub segment_count: u32,
}

/// Executor polling and pinning.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Runtime {
    /// Microseconds an idle core spins before parking; at most 10,000.
    pub spin_before_park_us: u32,
    /// Whether to pin each core to a CPU, which suits dedicated hosts. `None` pins only on
    /// exclusive CPUs. `--pin-cores` takes precedence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pin_cores: Option<bool>,
}

/// Number of write-ahead logs (lanes).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Lanes {
    /// One for each core that owns shards, as far as the segment size can be divided.
    Core,
    /// One for each device, shared by its cores.
    Device,
    /// The best choice in measurements: [`Lanes::Device`] for up to [`Lanes::SHARE_MAX`] cores,
    /// otherwise [`Lanes::Core`].
    Auto,
}

impl Lanes {
    /// Maximum cores that share a lane under `Auto`. Sharing has not been measured with more.
    pub const SHARE_MAX: u16 = 2;

    /// The most lanes for `cores` cores that own shards.
    pub fn count(self, cores: u16) -> u16 {
        match self {
            Self::Device => 1,
            Self::Auto if cores <= Self::SHARE_MAX => 1,
            Self::Core | Self::Auto => cores,
        }
    }
}

/// How a write is made durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DurableWrites {
    /// Whichever of the two modes below measures faster at runtime.
    Auto,
    /// `O_DSYNC` on every write.
    Dsync,
    /// A write, then a sync.
    WriteSync,
}

/// An invalid profile: a one-line message with the file, line and setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ProfileError(pub String);

const BUILT_IN: [(&str, &str); 6] = [
    (
        "cloud-volume",
        include_str!("../profiles/cloud-volume.toml"),
    ),
    (
        "nvme-consumer",
        include_str!("../profiles/nvme-consumer.toml"),
    ),
    ("nvme-plp", include_str!("../profiles/nvme-plp.toml")),
    ("sata-ssd", include_str!("../profiles/sata-ssd.toml")),
    ("spinning", include_str!("../profiles/spinning.toml")),
    ("virtio", include_str!("../profiles/virtio.toml")),
];

const MIB: u64 = 1 << 20;

impl Profile {
    /// Names of the built-in profiles, sorted.
    pub fn built_in_names() -> impl Iterator<Item = &'static str> {
        BUILT_IN.iter().map(|(name, _)| *name)
    }

    /// The built-in profile called `name`.
    pub fn built_in(name: &str) -> Option<Self> {
        let (_, text) = BUILT_IN.iter().find(|(known, _)| *known == name)?;
        Some(Self::parse(name, text).expect("built-in profiles are valid: a test reads them all"))
    }

    /// Loads a built-in profile by name, or a file if `which` contains a slash or ends in `.toml`.
    ///
    /// # Errors
    /// An unknown name, an unreadable file or an invalid setting.
    pub fn load(which: &str) -> Result<Self, ProfileError> {
        Self::load_with(which, |path| std::fs::read_to_string(path))
    }

    /// As [`Profile::load`], but a file is read by `read`.
    ///
    /// # Errors
    /// As for [`Profile::load`].
    pub fn load_with(
        which: &str,
        read: impl FnOnce(&Path) -> std::io::Result<String>,
    ) -> Result<Self, ProfileError> {
        if let Some(profile) = Self::built_in(which) {
            return Ok(profile);
        }
        if !which.contains('/') && !which.ends_with(".toml") {
            let names: Vec<_> = Self::built_in_names().collect();
            return Err(ProfileError(format!(
                "unknown profile {which:?}; use one of {} or a file (./{which}.toml)",
                names.join(", ")
            )));
        }
        let text =
            read(Path::new(which)).map_err(|error| ProfileError(format!("{which}: {error}")))?;
        Self::parse(which, &text)
    }

    /// Parses a profile. `source` identifies it in error messages.
    ///
    /// # Errors
    /// Invalid TOML, an unknown or missing setting, or a value out of bounds.
    pub fn parse(source: &str, text: &str) -> Result<Self, ProfileError> {
        let profile: Self = toml::from_str(text).map_err(|error| {
            let offset = error.span().map_or(0, |span| span.start.min(text.len()));
            let line = 1 + text.as_bytes()[..offset]
                .iter()
                .filter(|b| **b == b'\n')
                .count();
            let message = error.message().replace('\n', "; ");
            ProfileError(format!("{source}, line {line}: {message}"))
        })?;
        match profile.out_of_bounds() {
            Some(what) => Err(ProfileError(format!("{source}: {what}"))),
            None => Ok(profile),
        }
    }

    /// Serializes the profile without comments. Parsing the result yields the same profile.
    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("a profile is made of plain values")
    }

    fn out_of_bounds(&self) -> Option<String> {
        let wal = &self.wal;
        let bounds = [
            (
                "wal.group_commit_delay_us",
                u64::from(wal.group_commit_delay_us),
                0,
                20_000,
            ),
            ("wal.segment_bytes", wal.segment_bytes, 32 * MIB, 2048 * MIB),
            (
                "wal.checkpoint_bytes",
                wal.checkpoint_bytes.unwrap_or(MIB),
                MIB / 16,
                65_536 * MIB,
            ),
            ("wal.segment_count", u64::from(wal.segment_count), 2, 1024),
            (
                "runtime.spin_before_park_us",
                u64::from(self.runtime.spin_before_park_us),
                0,
                10_000,
            ),
        ];
        for (setting, value, least, most) in bounds {
            if value < least || value > most {
                return Some(format!("{setting} is {value}; give {least} to {most}"));
            }
        }
        if !wal.segment_bytes.is_multiple_of(MIB) {
            return Some(format!(
                "wal.segment_bytes is {}; give whole MiB",
                wal.segment_bytes
            ));
        }
        if let Some(raft) = &self.raft {
            let (heartbeat, election) = (raft.heartbeat_interval_ms, raft.election_timeout_ms);
            let most = Raft::ELECTION_MS_MAX;
            if !(1..=most / 5).contains(&heartbeat) {
                return Some(format!(
                    "raft.heartbeat_interval_ms is {heartbeat}; give 1 to {}",
                    most / 5
                ));
            }
            if !(heartbeat * 5..=most).contains(&election) {
                return Some(format!(
                    "raft.election_timeout_ms is {election}; give {} (5 heartbeats) to {most}",
                    heartbeat * 5
                ));
            }
        }
        if self.name.is_empty() {
            return Some("name is empty; give the profile a name".to_owned());
        }
        None
    }
}

#[cfg(test)]
mod tests;
