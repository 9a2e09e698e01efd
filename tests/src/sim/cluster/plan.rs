//! Derives the size of a simulated cluster and its kinds of faults from a seed.

use std::num::NonZeroU64;
use std::time::Duration;

use engine::node::options::Checks;

use crate::sim::stream::Stream;

/// Every check, often enough to meet every fault.
pub(super) fn frequent_checks() -> Checks {
    Checks {
        is_initial: true,
        periodic: Some(Duration::from_millis(300)),
        compaction: Some(Duration::from_millis(100)),
        scrub_rate: NonZeroU64::new(1 << 20),
        scrub_interval: Duration::from_secs(1),
    }
}

/// What a healed cluster is put through before its audit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trial {
    /// One member's disk hangs, and the others must serve.
    HungDisk,
    /// Likewise for one core.
    StoppedCore,
    /// Likewise for one connection.
    StalledConnection,
    /// The leadership moves there and back while a lease expires and is renewed.
    Expiries,
    /// A busy leader commits many entries at once while clients read.
    Backlog,
    /// The leader or a link to it is struck, and no call at another member may fail.
    Outage,
}

/// What the members have too little of, until a client has used it up and an operator steps in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    Memory,
    Volume,
    Quota,
}

#[derive(Clone, Copy, Debug)]
pub struct ClusterPlan {
    pub seed: u64,
    pub nodes: u64,
    /// Rounds of faults.
    pub faults: u64,
    pub clients: u64,
    /// Requests of each client.
    pub requests: u64,
    /// Add, promote and remove members.
    pub reconfigures: bool,
    /// New members join as learners and are promoted later.
    pub learners: bool,
    /// Inject process pauses and disk failures.
    pub hosts_fail: bool,
    /// Upgrade and downgrade members between the previous release and this one.
    pub releases: bool,
    /// Give each host its own clock offset and inject forward jumps.
    pub clocks_jump: bool,
    /// Send changes to any node, which forwards them to the leader.
    pub asks_any: bool,
    /// Hold up single logs of single members.
    pub logs_lag: bool,
    /// Restart members with other numbers of cores and lanes.
    pub resizes: bool,
    /// Fill disks, and free them again.
    pub disks_fill: bool,
    /// Damage the files of any minority, which has to heal itself. Ignored if the membership
    /// changes: the damage may surface after the cluster has become too small to repair it.
    pub disks_rot: bool,
    /// Put back, delete, shorten and swap the files of stopped members.
    pub operator_slips: bool,
    /// Run the scrubber and the hash checks, which must find no difference.
    pub checks: bool,
    /// Round trips or syncs are long, and the election timeout matches them.
    pub is_slow: bool,
    /// Lower the engine's limits until a short run reaches them.
    pub has_small_limits: bool,
    /// Hang single disks, cores and connections among the other faults.
    pub parts_hang: bool,
    /// Depose leaders, and strike a core or its connections while the successor takes over.
    pub strikes_takeovers: bool,
    /// Of these two, at least one is on.
    pub crashes: bool,
    pub partitions: bool,
    pub loses_disks: bool,
    /// See [`Network::is_framed`](crate::sim::network::Network::is_framed).
    pub is_framed: bool,
    /// See [`Workload::draw_except`](crate::sim::workload::Workload::draw_except).
    pub requests_off: u16,
    /// Further clients.
    pub has_locks: bool,
    pub has_users: bool,
    pub has_operator: bool,
    /// One connection sends more writes at once than their window holds.
    pub has_flood: bool,
    pub shortage: Option<Shortage>,
    /// After the audit, run a light load through many checkpoints, compactions and disturbances.
    pub grows_old: bool,
    pub trial: Option<Trial>,
    /// Finally kill all members, and force one to form a new cluster.
    pub ends_forced: bool,
    /// Or else have all but one of the members that acknowledged some writes forget them.
    pub ends_in_amnesia: bool,
}

impl ClusterPlan {
    pub fn new(seed: u64) -> Self {
        let mut random = Stream::Plan.of(seed);
        let is_slow = random.one_in(16);
        let trial = match random.below(32) {
            0..3 => Some(Trial::HungDisk),
            3..5 => Some(Trial::StoppedCore),
            5 => Some(Trial::StalledConnection),
            6..8 => Some(Trial::Backlog),
            8..11 => Some(Trial::Expiries),
            11..17 => Some(Trial::Outage),
            _ => None,
        };
        let ends_forced = random.one_in(8);
        let disks_fill = matches!(seed % 17, 3 | 4 | 7);
        let shortage = match random.below(16) {
            _ if is_slow || disks_fill => None,
            0 | 1 => Some(Shortage::Memory),
            2 => Some(Shortage::Volume),
            3 => Some(Shortage::Quota),
            _ => None,
        };
        let crashes = !random.one_in(5);
        // In half of the runs, each kind is off with a chance of a quarter.
        let requests_off = (random.bits() & random.bits()) * random.below(2);
        Self {
            strikes_takeovers: random.one_in(3),
            crashes,
            partitions: !crashes || !random.one_in(4),
            loses_disks: !random.one_in(4),
            is_framed: random.one_in(4),
            requests_off: requests_off as u16,
            has_locks: random.one_in(2),
            has_users: random.one_in(4),
            has_operator: random.one_in(2),
            shortage,
            grows_old: random.one_in(32) && !is_slow,
            seed,
            nodes: match seed % 23 {
                0..4 => 1,
                _ => [3, 3, 3, 5][seed as usize % 4],
            },
            // All runs should cost about the same.
            faults: if is_slow || trial.is_some() { 5 } else { 8 },
            clients: 4,
            requests: 130,
            reconfigures: seed % 8 >= 4,
            learners: seed % 7 >= 4,
            hosts_fail: seed % 5 == 2,
            releases: seed % 3 == 1,
            clocks_jump: matches!(seed % 11, 1 | 3 | 6 | 8),
            asks_any: random.one_in(2),
            logs_lag: seed % 29 % 3 == 1,
            resizes: seed % 31 % 3 == 1,
            disks_fill,
            checks: seed % 37 % 2 == 1 && !is_slow,
            disks_rot: seed % 8 < 4 && matches!(seed % 19, 1..=6),
            is_slow,
            has_small_limits: random.one_in(if ends_forced { 2 } else { 4 }),
            parts_hang: random.one_in(6),
            has_flood: random.one_in(6),
            operator_slips: random.one_in(3),
            ends_in_amnesia: random.one_in(4),
            trial,
            ends_forced,
        }
    }
}
