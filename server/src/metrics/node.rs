//! Metrics of the node as a whole, most of them set by core 0.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use engine::node::cores::transfers::Transfers;

use super::cell::{Counter, Gauge};
use super::page::Page;
use super::transfers;
use crate::config::version;
use crate::tls::expiry::DaysLeft;

/// Declares the struct and its rendering. A field's doc comment is its HELP text.
macro_rules! node_metrics {
    ($($(#[doc = $doc:literal])+ $field:ident: $kind:ident => $show:ident $name:literal;)+) => {
        /// Node-wide metrics. A counter that several cores increment may lose updates.
        #[derive(Debug)]
        pub struct NodeMetrics {
            $($(#[doc = $doc])+ pub $field: $kind,)+
            /// The cluster's level ([`engine::level`]).
            pub level: Gauge,
            member_id: u64,
            checks: Mutex<BTreeMap<(&'static str, &'static str), Checked>>,
            alarms: Mutex<Vec<(u64, u8)>>,
            certificates: Mutex<[DaysLeft; 2]>,
            promotions: Mutex<BTreeMap<String, u64>>,
            /// Checkpoints sent and received.
            transfers: Mutex<(Transfers, Transfers)>,
        }

        impl NodeMetrics {
            pub fn new(member_id: u64) -> Self {
                Self {
                    $($field: $kind::default(),)+
                    level: Gauge::default(),
                    member_id,
                    checks: Mutex::default(),
                    alarms: Mutex::default(),
                    certificates: Mutex::default(),
                    promotions: Mutex::default(),
                    transfers: Mutex::default(),
                }
            }

            pub fn member_id(&self) -> u64 {
                self.member_id
            }

            fn render_fields(&self, page: &mut Page) {
                $(page.$show($name, concat!($($doc),+), self.$field.get());)+
            }
        }
    };
}

node_metrics! {
    /// Whether a leader is known: 1 or 0.
    has_leader: Gauge => gauge "etcd_server_has_leader";
    /// Whether this member is the leader: 1 or 0.
    is_leader: Gauge => gauge "etcd_server_is_leader";
    /// Whether this member is a learner: 1 or 0.
    is_learner: Gauge => gauge "etcd_server_is_learner";
    /// Leader changes seen by this member since it started.
    leader_changes: Counter => counter "etcd_server_leader_changes_seen_total";
    /// The quota in bytes, at which puts are refused; -1 means no limit.
    quota_bytes: Gauge => gauge "etcd_server_quota_backend_bytes";
    /// Bytes in use, plus the garbage in page files that are not being rewritten or removed, which
    /// a defragmentation would free. It may exceed the quota.
    data_bytes: Gauge => gauge "etcd_mvcc_db_total_size_in_bytes";
    /// Bytes of keys, values and uncompacted history. This is what the quota limits.
    data_in_use_bytes: Gauge => gauge "etcd_mvcc_db_total_size_in_use_in_bytes";
    /// The latest revision that clients can read on this member.
    current_revision: Gauge => gauge "etcd_debugging_mvcc_current_revision";
    /// The revision of the last compaction.
    compact_revision: Gauge => gauge "etcd_debugging_mvcc_compact_revision";
    /// Unix time in seconds of the last compaction, up to 15 s late; 0 if none since startup.
    last_compaction_s: Gauge => gauge "etcd_debugging_mvcc_db_compaction_last";
    /// The revision of the auth configuration.
    auth_revision: Gauge => gauge "etcd_debugging_auth_revision";
    /// Requests for /health that found the member healthy.
    health_success: Counter => counter "etcd_server_health_success";
    /// Requests for /health that found the member unhealthy.
    health_failures: Counter => counter "etcd_server_health_failures";
    /// Whether this member is fetching or installing another member's checkpoint: 1 or 0.
    snapshots_applying: Gauge => gauge "etcd_server_snapshot_apply_in_progress_total";
    /// Revisions that are assigned to writes, but not yet visible to clients.
    unsettled_revisions: Gauge => gauge "stoa_unsettled_revisions";
    /// Whether the disk is full, so that puts are refused: 1 or 0.
    disk_full: Gauge => gauge "stoa_disk_full";
    /// Whether --unsafe-no-fsync is set, so that a crash of the host can lose data: 1 or 0.
    unsafe_no_fsync: Gauge => gauge "stoa_unsafe_no_fsync";
    /// Bytes of memory that the member may use: the machine's, or its cgroup's limit if lower.
    memory_limit_bytes: Gauge => gauge "stoa_memory_limit_bytes";
    /// Bytes of stoa_memory_limit_bytes that are lost to other processes in the member's cgroup, or
    /// in one above it.
    memory_others_bytes: Gauge => gauge "stoa_memory_others_bytes";
    /// Bytes of memory that the member counts against its limit: about its resident memory, without
    /// the program's file.
    memory_used_bytes: Gauge => gauge "stoa_memory_used_bytes";
    /// Bytes that the member has allocated and not freed; part of stoa_memory_used_bytes.
    memory_allocated_bytes: Gauge => gauge "stoa_memory_allocated_bytes";
    /// Bytes of stoa_memory_used_bytes that are page cache, which shrinks when memory is scarce.
    memory_cache_bytes: Gauge => gauge "stoa_memory_cache_bytes";
    /// Bytes of stoa_memory_used_bytes that are pages which the cache has let go of, but which
    /// requests or unread responses still use.
    memory_pinned_bytes: Gauge => gauge "stoa_memory_pinned_bytes";
    /// Whether stoa_index_bytes has reached stoa_index_limit_bytes: 1 or 0.
    memory_full: Gauge => gauge "stoa_memory_full";
    /// Requests and connections refused for lack of memory.
    memory_refusals: Counter => counter "stoa_memory_refusals_total";
    /// Bytes of memory that the index of keys and the leases take. It grows with the keys and their
    /// uncompacted versions.
    index_bytes: Gauge => gauge "stoa_index_bytes";
    /// The value of stoa_index_bytes at which this member is full. Puts are refused once the
    /// members that are not full make no quorum.
    index_limit_bytes: Gauge => gauge "stoa_index_limit_bytes";
    /// Whether this cluster is the standby of a live migration, and so refuses writes: 1 or 0.
    standby: Gauge => gauge "stoa_standby";
    /// Rises with each new leader, by varying amounts. To count leaders, use
    /// etcd_server_leader_changes_seen_total.
    epoch: Gauge => gauge "stoa_epoch";
    /// Milliseconds from the last contact with the previous leader until this member could take
    /// writes, when it last took over; 0 if it never has.
    fail_over_ms: Gauge => gauge "stoa_fail_over_milliseconds";
    /// Revisions dropped at a change of leader. None of their writes had been acknowledged.
    void_revisions: Counter => counter "stoa_void_revisions_total";
    /// Checkpoints written. A restart replays the write-ahead log from the last one.
    checkpoints: Counter => counter "stoa_checkpoints_total";
}

/// Results of one `/livez` or `/readyz` check.
#[derive(Clone, Copy, Debug, Default)]
struct Checked {
    passes: bool,
    passed: u64,
    failed: u64,
}

impl NodeMetrics {
    /// Records the result of check `name` of `probe` (`/livez` or `/readyz`).
    pub fn checked(&self, probe: &'static str, name: &'static str, passes: bool) {
        let mut checks = self.checks.lock().unwrap_or_else(PoisonError::into_inner);
        let checked = checks.entry((probe, name)).or_default();
        checked.passes = passes;
        match passes {
            true => checked.passed += 1,
            false => checked.failed += 1,
        }
    }

    /// Sets the active alarms, as member ID and alarm type.
    pub fn set_alarms(&self, alarms: Vec<(u64, u8)>) {
        *self.alarms.lock().unwrap_or_else(PoisonError::into_inner) = alarms;
    }

    fn render_checks(&self, page: &mut Page) {
        let checks = self.checks.lock().unwrap_or_else(PoisonError::into_inner);
        let name = "etcd_server_healthcheck";
        let help = "Whether a check of /livez or /readyz passed when it last ran: 1 or 0.";
        page.head(name, help, "gauge");
        for ((probe, check), checked) in checks.iter() {
            let labels = [("name", *check), ("type", *probe)];
            page.sample(name, &labels, u8::from(checked.passes));
        }
        let name = "etcd_server_healthchecks_total";
        let help = "Checks run for /livez and /readyz, by status: success or error.";
        page.head(name, help, "counter");
        for ((probe, check), checked) in checks.iter() {
            for (status, sum) in [("success", checked.passed), ("error", checked.failed)] {
                if sum > 0 {
                    let labels = [("name", *check), ("status", status), ("type", *probe)];
                    page.sample(name, &labels, sum);
                }
            }
        }
    }

    fn render_alarms(&self, page: &mut Page) {
        let name = "etcd_debugging_server_alarms";
        let help = "1 for each active alarm, NOSPACE or CORRUPT.";
        page.head(name, help, "gauge");
        let alarms = self.alarms.lock().unwrap_or_else(PoisonError::into_inner);
        for (member, kind) in alarms.iter() {
            let member = format!("{member:x}");
            let labels = [("alarm_type", alarm_name(*kind)), ("server_id", &member)];
            page.sample(name, &labels, 1);
        }
    }

    /// Sets the days until certificates expire. `listeners` is 0 for clients and 1 for peers.
    pub fn set_certificates(&self, listeners: usize, left: DaysLeft) {
        let all = self.certificates.lock();
        all.unwrap_or_else(PoisonError::into_inner)[listeners] = left;
    }

    fn render_certificates(&self, page: &mut Page) {
        let name = "stoa_certificate_days_left";
        let help = "Days until the first certificate expires, negative afterwards. A series covers \
                    a configured file, or the certificates shown_by clients or members.";
        page.head(name, help, "gauge");
        let all = self.certificates.lock();
        let all = all.unwrap_or_else(PoisonError::into_inner);
        let mut least = BTreeMap::new();
        for (whose, left) in ["clients", "members"].into_iter().zip(all.iter()) {
            for ((label, known), days) in left {
                // These names identify users, so they appear only in the log, not in metrics.
                let sample = match *label {
                    "name" => ("shown_by", whose),
                    label => (label, known.as_str()),
                };
                let least = least.entry(sample).or_insert(*days);
                *least = (*least).min(*days);
            }
        }
        for (sample, days) in least {
            page.sample(name, &[sample], days);
        }
    }

    /// Sets the learner promotion counts by failure reason. The empty key counts successes.
    pub fn set_promotions(&self, promotions: BTreeMap<String, u64>) {
        *self
            .promotions
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = promotions;
    }

    fn render_promotions(&self, page: &mut Page) {
        let promotions = self.promotions.lock();
        let promotions = promotions.unwrap_or_else(PoisonError::into_inner);
        let help = "Successful learner promotions while this member was the leader.";
        let successes = promotions.get("").copied().unwrap_or(0);
        page.counter("etcd_server_learner_promote_successes", help, successes);
        let name = "etcd_server_learner_promote_failures";
        let help = "Failed learner promotions while this member was the leader.";
        page.head(name, help, "counter");
        for (reason, count) in promotions.iter().filter(|(reason, _)| !reason.is_empty()) {
            page.sample(name, &[("Reason", reason)], count);
        }
    }

    pub fn set_transfers(&self, sent: Transfers, received: Transfers) {
        let both = self.transfers.lock();
        *both.unwrap_or_else(PoisonError::into_inner) = (sent, received);
    }

    fn render_transfers(&self, page: &mut Page) {
        let both = self.transfers.lock();
        let both = both.unwrap_or_else(PoisonError::into_inner);
        transfers::render("send", "To", &both.0, page);
        transfers::render("receive", "From", &both.1, page);
    }

    pub fn render(&self, page: &mut Page) {
        self.render_fields(page);
        self.render_checks(page);
        self.render_alarms(page);
        self.render_certificates(page);
        self.render_promotions(page);
        self.render_transfers(page);
        let cluster = format!("3.{}", self.level.get());
        let id = format!("{:x}", self.member_id);
        for (label, value, help) in [
            ("cluster_version", &cluster, "Cluster version"),
            (
                "server_version",
                &version::RELEASE.etcd,
                "Reported etcd version",
            ),
            ("server_id", &id, "ID of this member"),
        ] {
            let (name, help) = (format!("etcd_{label}"), format!("{help}; always 1."));
            page.labelled_gauge(&name, &help, &[(label, value)], 1);
        }
    }
}

pub fn alarm_name(kind: u8) -> &'static str {
    match kind {
        1 => "NOSPACE",
        2 => "CORRUPT",
        _ => "UNKNOWN",
    }
}
