//! Workload parameters: operations, rate and duration.

use std::fmt;
use std::time::{Duration, SystemTime};

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use super::keys::{self, Keys, Space};
use super::start;
use crate::guard::{Part, REGISTRY, Scope};
use crate::objective::Objective;
use crate::session::{DRAIN_TIMEOUT, IN_FLIGHT_MAX, Schedule, When};
use crate::span;
use crate::threads::Share;

/// One kind of operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
pub enum Operation {
    /// Puts a key
    Put,
    /// Reads a key, linearizable
    Get,
    /// Reads a key, serializable
    SerializableGet,
    /// Reads --range-keys keys in one response
    Range,
    /// Reads --range-keys keys in chunks (etcd 3.7)
    RangeStream,
    /// Updates a per-client key if its revision is unchanged
    CompareAndPut,
    /// Deletes a key; it is then put back, which is not counted
    Delete,
    /// Puts --txn-keys keys in one transaction
    Txn,
    /// Puts keys watched by --watchers watchers; counts each delivered event
    WatchFanout,
    /// Creates a watch, waits for the event of one put, and cancels the watch
    WatchChurn,
    /// Grants a lease and revokes it
    LeaseGrant,
    /// Renews the client's own lease
    LeaseKeepalive,
    /// Lets leases expire; measures the time from expiry to the key's delete event
    LeaseExpiry,
    /// Acquires and releases a lock that all clients contend for
    Lock,
    /// Campaigns against all other clients until elected, then resigns
    Election,
}

impl Operation {
    pub fn name(self) -> &'static str {
        match self {
            Operation::Put => "put",
            Operation::Get => "get",
            Operation::SerializableGet => "serializable-get",
            Operation::Range => "range",
            Operation::RangeStream => "range-stream",
            Operation::CompareAndPut => "compare-and-put",
            Operation::Delete => "delete",
            Operation::Txn => "txn",
            Operation::WatchFanout => "watch-fanout",
            Operation::WatchChurn => "watch-churn",
            Operation::LeaseGrant => "lease-grant",
            Operation::LeaseKeepalive => "lease-keepalive",
            Operation::LeaseExpiry => "lease-expiry",
            Operation::Lock => "lock",
            Operation::Election => "election",
        }
    }

    pub fn needs_keys(self) -> bool {
        use Operation::{Delete, Get, Range, RangeStream, SerializableGet};
        matches!(self, Get | SerializableGet | Range | RangeStream | Delete)
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mix(pub Vec<(Operation, u32)>);

impl Mix {
    /// The fraction of all operations that are `operation`.
    pub fn share(&self, operation: Operation) -> f64 {
        let weight = |it: &(Operation, u32)| f64::from(it.1);
        let own = self.0.iter().filter(|it| it.0 == operation);
        own.map(weight).sum::<f64>() / self.0.iter().map(weight).sum::<f64>()
    }

    /// Clap value parser for `put=1,get=9`.
    pub fn parse(text: &str) -> Result<Mix, String> {
        let mut mix = Vec::new();
        for part in text.split(',') {
            let bad = || format!("invalid mix entry {part:?}; expected a mix such as put=1,get=9");
            let (name, share) = part.split_once('=').ok_or_else(bad)?;
            let operation = Operation::from_str(name.trim(), false)
                .map_err(|_| format!("unknown workload {name:?}"))?;
            let share: u32 = share.trim().parse().map_err(|_| bad())?;
            mix.push((operation, share));
        }
        if mix.iter().map(|(_, share)| u64::from(*share)).sum::<u64>() == 0 {
            return Err("a mix needs a weight above 0".to_owned());
        }
        Ok(Mix(mix))
    }

    pub fn operations(&self) -> impl Iterator<Item = Operation> + '_ {
        self.0.iter().filter(|(_, n)| *n > 0).map(|(op, _)| *op)
    }

    /// Maps `place`, from 0 to 1, to an operation in proportion to the weights.
    pub fn at(&self, place: f64) -> Operation {
        let all: f64 = self.0.iter().map(|(_, n)| f64::from(*n)).sum();
        let mut left = place * all;
        for (operation, share) in &self.0 {
            left -= f64::from(*share);
            if left < 0.0 {
                return *operation;
            }
        }
        self.0.last().map_or(Operation::Put, |(last, _)| *last)
    }
}

// All run parameters except the server. Not a doc comment: clap would use it as the command's help.
#[derive(Clone, Debug, clap::Args, Serialize, Deserialize)]
pub struct Load {
    #[arg(skip)]
    pub mix: Mix,
    #[arg(skip)]
    pub schedule: Schedule,
    // Concurrency of a closed loop. An open loop adds clients whenever all are busy.
    #[arg(skip)]
    pub clients: usize,
    #[arg(skip)]
    pub conns: usize,
    #[arg(skip)]
    pub threads: usize,
    /// Measurement duration
    #[arg(long, default_value = "10s", value_parser = span::parse)]
    pub duration: Duration,
    /// Unmeasured warm-up time
    #[arg(long, default_value = "2s", value_parser = span::parse)]
    pub warmup: Duration,
    /// Value size in bytes
    #[arg(long, default_value_t = 256, value_parser = up_to_64_mib)]
    pub value_size: usize,
    /// Number of keys
    #[arg(long, default_value_t = 10_000, value_parser = at_least_one)]
    pub keys: u64,
    /// Key size in bytes, if the naming scheme allows it
    #[arg(long, default_value_t = 32, value_parser = up_to_64_mib)]
    pub key_size: usize,
    /// Key distribution
    #[arg(long, value_enum, default_value_t = Space::Uniform)]
    pub key_space: Space,
    /// Keys per range request
    #[arg(long, default_value_t = 100, value_parser = at_least_one)]
    pub range_keys: u64,
    /// Keys per transaction
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=128))]
    pub txn_keys: u64,
    /// Number of watchers in watch-fanout
    #[arg(long, default_value_t = 64, value_parser = at_least_one)]
    pub watchers: u64,
    /// Watchers multiplexed on each stream, as in one etcd client
    #[arg(long, default_value_t = 1, value_parser = at_least_one)]
    pub watches_per_stream: u64,
    /// Lease TTL in seconds
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(i64).range(1..=86_400))]
    pub lease_ttl: i64,
    /// Random seed; the same seed selects the same keys
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Verifies that acknowledged writes can be read back and reach a watch exactly once, in order
    #[arg(long)]
    pub check: bool,
    /// Exits with 3 unless these limits hold, such as p99<10ms,errors=0: p50, p90, p99, p999 or max
    /// below a duration; errors=0 or errors<1%
    #[arg(long, value_parser = Objective::parse)]
    pub objective: Option<Objective>,
    /// This generator's part of --keys, such as 2/3 on the second of three machines; merge adds up
    /// their reports
    #[arg(long, value_name = "I/N", default_value = "1/1", value_parser = Share::parse,
          requires = "start_at")]
    pub share: Share,
    /// Fills the keys and waits for this time, such as 2027-01-31T14:30:00Z or seconds since 1970
    #[arg(long, value_name = "TIME", value_parser = start::parse)]
    pub start_at: Option<SystemTime>,
}

/// Larger than any request a server accepts, however it is configured.
const BYTES_MAX: usize = 64 << 20;

fn up_to_64_mib(text: &str) -> Result<usize, String> {
    let bytes = text.parse().map_err(|e| format!("not a number: {e}"))?;
    match bytes {
        0..=BYTES_MAX => Ok(bytes),
        _ => Err(format!("must be at most {BYTES_MAX}")),
    }
}

pub(super) fn at_least_one(text: &str) -> Result<u64, String> {
    match text.parse() {
        Ok(0) => Err("must be at least 1".to_owned()),
        Ok(number) if number <= 100_000_000 => Ok(number),
        Ok(_) => Err("must be at most 100000000".to_owned()),
        Err(e) => Err(format!("not a number: {e}")),
    }
}

impl Load {
    /// The part of the store that the load uses.
    pub(super) fn scope(&self) -> Scope {
        let (written, generators) = (self.key_space.prefix(), self.share.count() as u64);
        let reserved = match self.key_space {
            Space::Kubernetes => REGISTRY,
            _ => written,
        };
        let mut scope = Scope {
            reserved: vec![reserved.to_owned()],
            written: vec![written.to_owned()],
            needs_empty: false,
            compacts: false,
            part: (generators > 1).then(|| Part {
                prefix: self.own_keys().prefix().to_owned(),
                generators,
            }),
            // A client may have a key of its own.
            keys: self.keys + self.clients.max(IN_FLIGHT_MAX) as u64 * generators,
            key_bytes: self.key_size.max(written.len() + 16) as u64,
            value_bytes: self.value_size as u64,
        };
        for operation in self.mix.operations() {
            match operation {
                Operation::Lock => scope.add(&format!("{}/", keys::LOCK)),
                Operation::Election => scope.add(&format!("{}/", keys::ELECTION)),
                _ => {}
            }
        }
        scope
    }

    /// The keys of this generator.
    pub fn own_keys(&self) -> Keys {
        Keys::new(self.key_space, self.keys, self.key_size, self.share)
    }

    /// The load's timing, if it begins at once.
    pub fn when(&self) -> When {
        let expiry = self.lease_ttl.unsigned_abs() * u64::from(self.has(Operation::LeaseExpiry));
        When {
            schedule: self.schedule.clone(),
            clients: self.clients,
            begin: None,
            warmup: self.warmup,
            duration: self.duration,
            drain_timeout: DRAIN_TIMEOUT.max(Duration::from_secs(expiry * 3)),
            behind_max: None,
        }
    }

    pub fn has(&self, operation: Operation) -> bool {
        self.mix.operations().any(|op| op == operation)
    }

    pub fn needs_keys(&self) -> bool {
        self.mix.operations().any(Operation::needs_keys)
    }

    /// Whether the run counts watch events instead of puts.
    pub fn is_fanout(&self) -> bool {
        self.has(Operation::WatchFanout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mix_is_parsed_and_sampled_by_weight() {
        let mix = Mix::parse("put=1, get=3,txn=0").expect("a mix");
        let mix = &mix;
        let drawn = |n: u32| (0..n).map(move |i| mix.at((f64::from(i) + 0.5) / f64::from(n)));
        assert_eq!(drawn(400).filter(|op| *op == Operation::Put).count(), 100);
        assert_eq!(drawn(400).filter(|op| *op == Operation::Get).count(), 300);
        assert_eq!(mix.operations().count(), 2);
        for text in ["", "put", "put=x", "put=0", "nothing=1", "put=-1"] {
            assert!(Mix::parse(text).is_err(), "{text}");
        }
        for operation in Operation::value_variants() {
            let name = operation.to_possible_value().expect("named");
            assert_eq!(name.get_name(), operation.name());
        }
    }
}
