//! Watches the members from outside all day: who leads, and each second what they use.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::{join, join_all, join3};
use loadgen::client::{Slot, metrics, within};
use procfs::process::Process;
use procfs::{CurrentSI, KernelStats};
use testkit::client::pb;
use testkit::process::usage_of;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::job::Job;
use super::members::{Host, Hosts};
use super::record::{CpuTicks, Recorder, Sample, Usage};
use crate::disk_bytes;

/// An election is seen up to this much late, which is to the members' advantage.
const STATUS_INTERVAL: Duration = Duration::from_millis(100);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// A member that takes longer is left out of that look.
const PATIENCE: Duration = Duration::from_millis(900);

pub struct Observer {
    leader: Arc<AtomicUsize>,
    _job: Job<()>,
}

impl Observer {
    /// `leader` leads now.
    pub fn start(hosts: Hosts, leader: usize, recorder: Recorder) -> Self {
        let leader = Arc::new(AtomicUsize::new(leader));
        let shared = leader.clone();
        let job = Job::spawn(async move || {
            let term = Cell::new(None);
            let note_leader = |member: usize, now: u64| {
                if term.get() < Some(now) {
                    shared.store(member, Relaxed);
                    let elected = term.replace(Some(now)).map(|_| recorder.now());
                    recorder.day().elections.extend(elected);
                }
            };
            let each = hosts.iter().enumerate();
            let polls = each.map(|(member, host)| poll(host, move |now| note_leader(member, now)));
            join(join_all(polls), sample(&hosts, &recorder)).await;
        });
        Self { leader, _job: job }
    }

    /// The member that was last seen to lead.
    pub fn leader(&self) -> usize {
        self.leader.load(Relaxed)
    }
}

/// Calls `leads` with the term whenever the member says that it leads.
async fn poll(host: &Host, leads: impl Fn(u64)) {
    let slot = Slot::fixed(&host.plain, 0);
    loop {
        let status = slot.call(async |it| it.status(&pb::StatusRequest {}).await);
        if let Ok(status) = within(PATIENCE, status).await
            && status
                .header
                .is_some_and(|it| it.member_id == status.leader)
        {
            leads(status.raft_term);
        }
        sleep(STATUS_INTERVAL).await;
    }
}

async fn sample([a, b, c]: &Hosts, recorder: &Recorder) {
    let mut ticks = interval(SAMPLE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        ticks.tick().await;
        let at = recorder.now();
        let stats = KernelStats::current().ok();
        let cpu = stats.and_then(|it| CpuTicks::of(&it.total));
        let members = join3(usage(a), usage(b), usage(c)).await.into();
        recorder.day().samples.push(Sample { at, members, cpu });
    }
}

async fn usage(host: &Host) -> Usage {
    let pid = host.pid();
    let process = pid.and_then(|pid| usage_of(&pid.to_string()).ok());
    let files = pid.and_then(|pid| std::fs::read_dir(format!("/proc/{pid}/fd")).ok());
    Usage {
        resident_bytes: process.map(|it| it.rss_bytes),
        charged_bytes: host.memory.charged_bytes(),
        read_bytes: host.disk.read_bytes().ok(),
        disk_bytes: disk_bytes(&host.data_dir).ok(),
        descriptors: files.map(|it| it.count() as u64),
        cache_bytes: cache_bytes(host).await,
    }
}

/// etcd's cache is the resident part of its mapped file.
async fn cache_bytes(host: &Host) -> Option<u64> {
    if host.is_stoa {
        let page = timeout(PATIENCE, metrics::page(&host.plain, 0))
            .await
            .ok()??;
        return metrics::value(&page, "stoa_memory_cache_bytes").map(|it| it as u64);
    }
    let status = Process::new(host.pid()? as i32).and_then(|it| it.status());
    Some(status.ok()?.rssfile? << 10)
}
