//! Finds local server processes by listening port and samples their CPU time and memory from
//! `/proc`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::join_all;
use procfs::FromRead;
use procfs::net::{self, TcpState};
use procfs::process::{FDTarget, Process, Stat, all_processes};

use crate::client::{Endpoint, Options, metrics};

/// Interval between searches for a server that has exited. Each search scans all processes.
const FIND_EVERY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Usage {
    /// User plus system time since the process started.
    pub cpu_us: u64,
    pub rss_bytes: u64,
    /// The part of the resident memory that was cache when the load ended, if known.
    pub cache_bytes: Option<u64>,
}

impl Usage {
    /// What a report calls the result of [`Watcher::servers`].
    pub const LABEL: &str = "local servers, summed";
}

/// Reads the usage of a process. `who` is `self` or a PID.
pub fn usage(who: &str) -> Option<Usage> {
    let stat = Stat::from_file(format!("/proc/{who}/stat")).ok()?;
    // The times in `stat` have steps of 10 ms, which are too coarse for a light load.
    let (mut clock, mut time) = (0, libc::timespec::default());
    // SAFETY: each call only writes to the variable that it is given.
    let is_read = unsafe {
        libc::clock_getcpuclockid(stat.pid, &raw mut clock) == 0
            && libc::clock_gettime(clock, &raw mut time) == 0
    };
    is_read.then(|| Usage {
        cpu_us: (time.tv_sec * 1_000_000 + time.tv_nsec / 1000) as u64,
        rss_bytes: stat.rss * procfs::page_size(),
        cache_bytes: None,
    })
}

/// The part of a server's resident memory that is cache: Stoa's page cache, or etcd's mapped files.
/// `pid` serves the endpoint that `number` selects.
pub async fn cache_bytes(options: &Options, number: usize, pid: u32) -> Option<u64> {
    let page = metrics::page(options, number).await?;
    let is_etcd = page.contains("etcd_server_go_version") && !page.contains("stoa_build_info");
    if !is_etcd {
        return metrics::cache_bytes(&page).map(|bytes| bytes as u64);
    }
    Some(Process::new(pid as i32).ok()?.status().ok()?.rssfile? << 10)
}

/// The PID listening on a local `port`, if this user may inspect that process.
pub fn find(port: u16) -> Option<u32> {
    let mut sockets = Vec::from_iter([net::tcp(), net::tcp6()].into_iter().flatten().flatten());
    sockets.retain(|it| it.state == TcpState::Listen && it.local_address.port() == port);
    if sockets.is_empty() {
        return None;
    }
    let listens = |inode| sockets.iter().any(|it| it.inode == inode);
    let is_server = |process: &Process| {
        let mut open = process.fd().into_iter().flatten().flatten();
        open.any(|fd| matches!(fd.target, FDTarget::Socket(inode) if listens(inode)))
    };
    Some(all_processes().ok()?.flatten().find(is_server)?.pid as u32)
}

struct Local {
    /// Its place among the endpoints.
    number: usize,
    port: u16,
    pid: Option<u32>,
    last: Usage,
    /// When to search again. A server not found at startup is never retried, since our permissions
    /// do not change.
    find_at: Option<Instant>,
}

/// Samples the resource usage of local servers, following them across restarts.
pub struct Watcher {
    local: RefCell<Vec<Local>>,
    cpu_us: Cell<u64>,
    rss_max: Cell<u64>,
    cache_bytes: Cell<Option<u64>>,
    own: Cell<Option<Usage>>,
    own_us: Cell<u64>,
}

impl Local {
    /// Samples the server's usage. `None` while its process cannot be found.
    fn look(&mut self) -> Option<Usage> {
        let read = |pid: u32| usage(&pid.to_string()).filter(|usage| usage.rss_bytes > 0);
        if let Some(now) = self.pid.and_then(read) {
            return Some(now);
        }
        let now = Instant::now();
        let has_gone = self.pid.take().is_some();
        if has_gone || self.find_at.is_some_and(|at| at <= now) {
            self.pid = find(self.port);
            // All CPU time of a restarted process is new, so reset the baseline.
            self.last = Usage::default();
            self.find_at = Some(now + FIND_EVERY);
        }
        self.pid.and_then(read)
    }
}

impl Watcher {
    /// Monitors those `endpoints` that are on loopback.
    pub fn new(endpoints: &[Endpoint]) -> Watcher {
        let is_local = |host: &str| {
            let address = host.parse::<std::net::IpAddr>();
            host == "localhost" || address.is_ok_and(|address| address.is_loopback())
        };
        let local = endpoints
            .iter()
            .enumerate()
            .filter(|(_, e)| e.path.is_none() && is_local(&e.host));
        let ports = BTreeMap::from_iter(local.map(|(number, e)| (e.port, number)));
        let local = ports.into_iter().map(|(port, number)| Local {
            number,
            port,
            pid: find(port),
            last: Usage::default(),
            find_at: None,
        });
        let watcher = Watcher {
            local: RefCell::new(local.collect()),
            cpu_us: Cell::default(),
            rss_max: Cell::default(),
            cache_bytes: Cell::default(),
            own: Cell::new(usage("self")),
            own_us: Cell::default(),
        };
        watcher.begin();
        watcher
    }

    pub fn begin(&self) {
        self.look();
        self.cpu_us.set(0);
        self.rss_max.set(0);
        self.cache_bytes.set(None);
        self.own_us.set(0);
        self.look();
    }

    pub fn look(&self) {
        let mut rss = 0;
        for server in self.local.borrow_mut().iter_mut() {
            let Some(now) = server.look() else { continue };
            let spent = now.cpu_us.saturating_sub(server.last.cpu_us);
            self.cpu_us.set(self.cpu_us.get() + spent);
            server.last = now;
            rss += now.rss_bytes;
        }
        self.rss_max.set(rss.max(self.rss_max.get()));
        if let (Some(before), Some(now)) = (self.own.get(), usage("self")) {
            let spent = now.cpu_us.saturating_sub(before.cpu_us);
            self.own_us.set(self.own_us.get() + spent);
            self.own.set(Some(now));
        }
    }

    /// Notes how much of the memory is cache. A scrape costs the servers CPU, so it follows a load.
    pub async fn look_at_caches(&self, options: &Options) {
        let found = |it: &Local| Some((it.number, it.pid?));
        let found = Vec::from_iter(self.local.borrow().iter().filter_map(found));
        let each = found
            .into_iter()
            .map(|(number, pid)| cache_bytes(options, number, pid));
        let sum: Option<u64> = join_all(each).await.into_iter().sum();
        self.cache_bytes.set(sum);
    }

    /// Total CPU time and peak memory of the local servers. `None` if none is currently found.
    pub fn servers(&self) -> Option<Usage> {
        let is_known = self
            .local
            .borrow()
            .iter()
            .any(|server| server.pid.is_some());
        is_known.then(|| Usage {
            cpu_us: self.cpu_us.get(),
            rss_bytes: self.rss_max.get(),
            cache_bytes: self.cache_bytes.get(),
        })
    }

    pub fn own_us(&self) -> u64 {
        self.own_us.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_process_by_listening_port() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("bound").port();
        assert_eq!(find(port), Some(std::process::id()));
        let seen = usage(&std::process::id().to_string()).expect("this process");
        assert!(seen.rss_bytes > 100_000);
        drop(listener);
        assert_eq!(find(port), None);
    }

    #[test]
    fn lookup_of_exited_server_is_rate_limited() {
        let local = |pid, find_at| Local {
            number: 0,
            port: 1,
            pid,
            last: Usage::default(),
            find_at,
        };
        // A PID that cannot exist.
        let mut gone = local(Some(u32::MAX), None);
        assert!(gone.look().is_none());
        let again = gone.find_at.expect("it is looked for again");
        assert!(gone.look().is_none());
        assert_eq!(gone.find_at, Some(again));
        let mut unseen = local(None, None);
        assert!(unseen.look().is_none());
        assert_eq!(unseen.find_at, None);
        let mut here = local(Some(std::process::id()), None);
        assert!(here.look().is_some());
    }
}
