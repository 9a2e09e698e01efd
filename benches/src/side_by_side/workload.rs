//! The workloads. Sizes follow etcd's published benchmark: 32-byte keys and 256-byte values.

use std::time::Duration;

use clap::ValueEnum;
use clap::builder::{PossibleValue, PossibleValuesParser};
use loadgen::bench::keys::Space;
use loadgen::bench::load::{Load, Mix, Operation};
use loadgen::session::Schedule;
use loadgen::threads::Share;

use super::script::Script;
use crate::requests::{Read, SWAP_BYTES, Wide};

pub const VALUE_BYTES: usize = 256;
/// Number of keys that puts pick from at random.
pub const PUT_KEYS: u64 = 100_000;
/// Number of keys that other loads cycle through.
pub const KEYS: u64 = 10_000;
pub const RANGE_KEYS: u64 = 1000;
/// Default operations a second and connections of a steady load.
pub const STEADY_RATE: u32 = 100;
pub const STEADY_CONNECTIONS: u16 = 4;
/// The keys of a steady load, which are quickly filled at any distance.
const STEADY_KEYS: u64 = 256;

#[derive(Clone, Copy, Debug)]
pub struct Workload {
    pub name: &'static str,
    pub about: &'static str,
    pub operation: Operation,
    pub shape: Shape,
    pub conns: usize,
    /// Number of clients, each with one request in flight, multiplexed over the connections.
    pub clients: usize,
}

/// How a workload departs from the usual sizes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    Usual,
    /// This many operations a second, whether or not the earlier ones have been answered.
    Steady(u32),
    /// This many watchers on the one prefix, in 100 streams.
    Watchers(u64),
    /// `stoa-loadgen kubernetes`, at its own pace. Latency is that of writes.
    Kubernetes(Cluster),
    /// Values of this many bytes.
    Values(usize),
    /// This runs in place of the operation, which only names its kind.
    Script(Script),
}

/// A played Kubernetes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cluster {
    pub nodes: u32,
    pub apiservers: u32,
    /// Whether an apiserver restarts halfway, and lists everything again.
    pub relists: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Figure {
    Throughput,
    P50,
    P99,
    ServerCpu,
    ClientCpu,
    Memory,
    Cache,
    WakeUps,
    SystemCalls,
    PageFaults,
}

impl Figure {
    pub const ALL: [Figure; 10] = [
        Figure::Throughput,
        Figure::P50,
        Figure::P99,
        Figure::ServerCpu,
        Figure::ClientCpu,
        Figure::Memory,
        Figure::Cache,
        Figure::WakeUps,
        Figure::SystemCalls,
        Figure::PageFaults,
    ];

    /// The JSON key, and the label with unit.
    fn names(self) -> [&'static str; 2] {
        match self {
            Figure::Throughput => ["operations_per_second", "per second"],
            Figure::P50 => ["latency_p50_us", "p50, us"],
            Figure::P99 => ["latency_p99_us", "p99, us"],
            Figure::ServerCpu => ["server_cpu_us_per_operation", "server CPU each, us"],
            Figure::ClientCpu => ["client_cpu_us_per_operation", "client CPU each, us"],
            Figure::Memory => ["server_rss_mb", "server RSS, MB"],
            Figure::Cache => ["server_cache_mb", "of it cache, MB"],
            Figure::WakeUps => ["wake_ups_per_operation", "wake-ups each"],
            Figure::SystemCalls => ["system_calls_per_operation", "system calls each"],
            Figure::PageFaults => ["page_faults_per_operation", "page faults each"],
        }
    }

    pub fn key(self) -> &'static str {
        self.names()[0]
    }

    pub fn label(self) -> &'static str {
        self.names()[1]
    }
}

pub const ALL: &[Workload] = &[
    Workload {
        name: "put-1",
        about: "puts of 1 client",
        operation: Operation::Put,
        shape: Shape::Usual,
        conns: 1,
        clients: 1,
    },
    Workload {
        name: "put-8",
        about: "puts of 8 clients",
        operation: Operation::Put,
        shape: Shape::Usual,
        conns: 8,
        clients: 8,
    },
    Workload {
        name: "put-64",
        about: "puts of 64 clients",
        operation: Operation::Put,
        shape: Shape::Usual,
        conns: 8,
        clients: 64,
    },
    Workload {
        name: "put-512",
        about: "puts of 512 clients",
        operation: Operation::Put,
        shape: Shape::Usual,
        conns: 32,
        clients: 512,
    },
    Workload {
        name: "get-64",
        about: "linearizable gets of 64 clients",
        operation: Operation::Get,
        shape: Shape::Usual,
        conns: 8,
        clients: 64,
    },
    Workload {
        name: "put-1152",
        about: "puts with 64 in flight on each of 18 connections",
        operation: Operation::Put,
        shape: Shape::Usual,
        conns: 18,
        clients: 1152,
    },
    Workload {
        name: "get-1152",
        about: "linearizable gets with 64 in flight on each of 18 connections",
        operation: Operation::Get,
        shape: Shape::Usual,
        conns: 18,
        clients: 1152,
    },
    Workload {
        name: "txn-64",
        about: "compare-and-put transactions of 64 clients",
        operation: Operation::CompareAndPut,
        shape: Shape::Usual,
        conns: 8,
        clients: 64,
    },
    Workload {
        name: "range-1000",
        about: "linearizable ranges of 1000 keys by 4 clients",
        operation: Operation::Range,
        shape: Shape::Usual,
        conns: 4,
        clients: 4,
    },
    Workload {
        name: "watch-64",
        about: "events delivered to 64 watchers from 8 writers",
        operation: Operation::WatchFanout,
        shape: Shape::Usual,
        conns: 8,
        clients: 8,
    },
    Workload {
        name: "watch-10000",
        about: "events delivered to 10,000 watchers of one prefix from 1 writer",
        operation: Operation::WatchFanout,
        shape: Shape::Watchers(10_000),
        conns: 8,
        clients: 1,
    },
    Workload {
        name: "keep-alive-64",
        about: "lease renewals of 64 clients",
        operation: Operation::LeaseKeepalive,
        shape: Shape::Usual,
        conns: 8,
        clients: 64,
    },
    Workload {
        name: "txn-4-keys",
        about: "transactions of 64 clients that put 4 keys, of several shards if there are any",
        operation: Operation::Txn,
        shape: Shape::Usual,
        conns: 8,
        clients: 64,
    },
    Workload {
        name: "kubernetes",
        about: "the requests of 2 kube-apiservers for 2,000 nodes, for at least 15 s",
        operation: Operation::CompareAndPut,
        shape: Shape::Kubernetes(Cluster {
            nodes: 2000,
            apiservers: 2,
            relists: true,
        }),
        conns: 2,
        clients: 2,
    },
    Workload {
        name: "kubernetes-1000",
        about: "the same of 3 kube-apiservers for 1,000 nodes, without a relist",
        operation: Operation::CompareAndPut,
        shape: Shape::Kubernetes(Cluster {
            nodes: 1000,
            apiservers: 3,
            relists: false,
        }),
        conns: 3,
        clients: 3,
    },
    Workload {
        name: "mutex",
        about: "locks and unlocks of 64 clients, each with a mutex of its own",
        operation: Operation::Lock,
        shape: Shape::Script(Script::Mutex),
        conns: 8,
        clients: 64,
    },
    Workload {
        name: "lease-life",
        about: "leases that 64 clients grant, put a key with, and revoke",
        operation: Operation::LeaseGrant,
        shape: Shape::Script(Script::LeaseLife),
        conns: 8,
        clients: 64,
    },
    steady("get-steady", "linearizable gets", Operation::Get),
    steady("put-steady", "puts", Operation::Put),
    steady(
        "grant-steady",
        "pairs of a grant and a revoke",
        Operation::LeaseGrant,
    ),
    steady("renew-steady", "lease renewals", Operation::LeaseKeepalive),
    wide("txn-gets-1", Wide::Gets, 1),
    wide("txn-gets-64", Wide::Gets, 64),
    wide("txn-prefixes-1", Wide::Prefixes, 1),
    wide("txn-prefixes-64", Wide::Prefixes, 64),
    wide("txn-deletes-1", Wide::Deletes, 1),
    wide("txn-deletes-256", Wide::Deletes, 256),
    // The rest make the store large, which would show in the memory of any load after them.
    Workload {
        name: "get-2k",
        about: "gets of 64 clients among 40,000 values of 2 KiB",
        operation: Operation::Get,
        shape: Shape::Script(Script::Read(Read::Get)),
        conns: 8,
        clients: 64,
    },
    Workload {
        name: "prefix-5",
        about: "prefixes with 5 of 40,000 values of 2 KiB, read by 64 clients",
        operation: Operation::Range,
        shape: Shape::Script(Script::Read(Read::Prefix)),
        conns: 8,
        clients: 64,
    },
    Workload {
        name: "page-500",
        about: "pages with 500 of 40,000 values of 2 KiB, read by 4 clients",
        operation: Operation::Range,
        shape: Shape::Script(Script::Read(Read::Page)),
        conns: 4,
        clients: 4,
    },
    Workload {
        name: "page-10000",
        about: "pages with 10,000 of 150,000 values of 2,500 B, read by 1 client",
        operation: Operation::Range,
        shape: Shape::Script(Script::Read(Read::LargePage)),
        conns: 1,
        clients: 1,
    },
    Workload {
        name: "swap-2k",
        about: "compare-and-put transactions of 64 clients with values of 2 KiB",
        operation: Operation::CompareAndPut,
        shape: Shape::Values(SWAP_BYTES),
        conns: 8,
        clients: 64,
    },
    Workload {
        name: "swap-1152",
        about: "the same with 64 in flight on each of 18 connections",
        operation: Operation::CompareAndPut,
        shape: Shape::Values(SWAP_BYTES),
        conns: 18,
        clients: 1152,
    },
    Workload {
        name: "swap-one-conn",
        about: "the same with 512 in flight on one connection, as kube-apiserver sends its pods",
        operation: Operation::CompareAndPut,
        shape: Shape::Values(SWAP_BYTES),
        conns: 1,
        clients: 512,
    },
];

const fn steady(name: &'static str, about: &'static str, operation: Operation) -> Workload {
    Workload {
        name,
        about,
        operation,
        shape: Shape::Steady(STEADY_RATE),
        conns: STEADY_CONNECTIONS as usize,
        clients: STEADY_CONNECTIONS as usize,
    }
}

const fn wide(name: &'static str, wide: Wide, clients: usize) -> Workload {
    Workload {
        name,
        about: match wide {
            Wide::Gets => "transactions of 128 gets",
            Wide::Prefixes => "transactions that read 128 prefixes of 5 keys",
            Wide::Deletes => "transactions that put 8 keys and delete 120 empty prefixes",
        },
        operation: Operation::Txn,
        shape: Shape::Script(Script::Wide(wide)),
        conns: if clients == 1 { 1 } else { 8 },
        clients,
    }
}

impl Workload {
    /// The offered rate of a steady load.
    pub fn rate(&self) -> Option<u32> {
        match self.shape {
            Shape::Steady(rate) => Some(rate),
            _ => None,
        }
    }

    /// A steady load at each of `rates` on `conns` connections, or any other load as it is.
    pub fn at_rates(self, rates: &[u32], conns: usize) -> Vec<Workload> {
        let at = |rate: &u32| Workload {
            shape: Shape::Steady(*rate),
            conns,
            clients: conns,
            ..self
        };
        match self.shape {
            Shape::Steady(_) => rates.iter().map(at).collect(),
            _ => vec![self],
        }
    }

    /// The name, with the offered rate unless that is the default.
    pub fn label(&self) -> String {
        match self.rate() {
            None | Some(STEADY_RATE) => self.name.to_owned(),
            Some(rate) => format!("{} at {rate}", self.name),
        }
    }

    /// Rounds the connection count up to a multiple of `nodes`, unless it is 1.
    pub fn conns_to(&self, nodes: usize) -> usize {
        match self.conns {
            1 => 1,
            conns => conns.next_multiple_of(nodes),
        }
    }

    pub fn load(&self, nodes: usize, warmup: Duration, duration: Duration, seed: u64) -> Load {
        let (watchers, watches_per_stream) = match self.shape {
            Shape::Watchers(watchers) => (watchers, watchers / 100),
            _ => (64, 1),
        };
        let (keys, key_space) = match self.operation {
            _ if self.rate().is_some() => (STEADY_KEYS, Space::Sequential),
            Operation::Put => (PUT_KEYS, Space::Uniform),
            _ => (KEYS, Space::Sequential),
        };
        Load {
            mix: Mix(vec![(self.operation, 1)]),
            schedule: match self.shape {
                Shape::Steady(rate) => Schedule::Rate(rate.into()),
                _ => Schedule::Closed,
            },
            clients: self.clients,
            conns: self.conns_to(nodes),
            duration,
            warmup,
            value_size: match self.shape {
                Shape::Values(bytes) => bytes,
                _ => VALUE_BYTES,
            },
            keys,
            key_size: 32,
            key_space,
            range_keys: RANGE_KEYS,
            txn_keys: 4,
            watchers,
            watches_per_stream,
            lease_ttl: 60,
            seed,
            check: false,
            threads: 1,
            objective: None,
            share: Share::WHOLE,
            start_at: None,
        }
    }
}

/// The workloads for `disk`: those named in `only`, else all on a plain disk and the puts on
/// others, where nothing but writes depends on the disk.
pub fn chosen(disk: Disk, only: &[String]) -> Vec<&'static Workload> {
    let is_chosen = |w: &&Workload| {
        if only.is_empty() {
            disk == Disk::Plain || (w.operation, w.shape) == (Operation::Put, Shape::Usual)
        } else {
            only.iter().any(|name| name == w.name)
        }
    };
    ALL.iter().filter(is_chosen).collect()
}

/// Accepts the name of a workload, and describes each in `--help`.
pub fn names() -> PossibleValuesParser {
    PossibleValuesParser::new(
        ALL.iter()
            .map(|it| PossibleValue::new(it.name).help(it.about)),
    )
}

/// The disk condition during a measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Disk {
    /// No other load on the disk
    Plain,
    /// The kernel limits the server's write IOPS; the members of a cluster share one limit
    Throttled,
    /// Another process appends 3 MiB a second on the same disk, and syncs after each MiB
    Busy,
}

impl Disk {
    pub fn name(self) -> &'static str {
        match self {
            Disk::Plain => "plain",
            Disk::Throttled => "throttled",
            Disk::Busy => "busy",
        }
    }
}
