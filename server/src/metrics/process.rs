//! Process statistics, named as in Prometheus' process collector. `etcdctl check datascale` relies
//! on `process_resident_memory_bytes`. They come from `/proc/self`, which never blocks on disk;
//! unreadable values are omitted.

use procfs::FromRead;
use procfs::process::Stat;

use super::page::Page;

const STAT: &str = "/proc/self/stat";

/// The process start time in Unix seconds, or 0 if unavailable.
pub fn start_time_s() -> f64 {
    match (procfs::boot_time_secs(), Stat::from_file(STAT)) {
        (Ok(booted), Ok(stat)) => booted as f64 + seconds(stat.starttime),
        _ => 0.0,
    }
}

pub fn render(started_s: f64, page: &mut Page) {
    if let Ok(stat) = Stat::from_file(STAT) {
        let name = "process_cpu_seconds_total";
        page.head(name, "CPU time used in seconds.", "counter");
        page.sample(name, &[], seconds(stat.utime + stat.stime));
        let (name, bytes) = ("process_resident_memory_bytes", procfs::page_size());
        page.gauge(name, "Resident memory in bytes.", stat.rss * bytes);
        let name = "process_virtual_memory_bytes";
        page.gauge(name, "Virtual memory in bytes.", stat.vsize);
        page.gauge("process_threads", "Threads.", stat.num_threads);
    }
    let name = "process_start_time_seconds";
    page.gauge(name, "Process start time in Unix seconds.", started_s);
    if let Ok(entries) = std::fs::read_dir("/proc/self/fd") {
        // Exclude the descriptor used for this listing.
        let open = entries.count().saturating_sub(1);
        page.gauge("process_open_fds", "Open file descriptors.", open);
        page.gauge("os_fd_used", "Open file descriptors.", open);
    }
    let most = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    let most = most.unwrap_or(u64::MAX);
    page.gauge("process_max_fds", "Limit on open file descriptors.", most);
    page.gauge("os_fd_limit", "Limit on open file descriptors.", most);
    let most = rustix::process::getrlimit(rustix::process::Resource::As).current;
    let name = "process_virtual_memory_max_bytes";
    page.gauge(name, "Limit on virtual memory.", most.unwrap_or(u64::MAX));
    render_network(page);
}

/// As in Go's collector, this is the traffic of the whole network namespace.
fn render_network(page: &mut Page) {
    let text = std::fs::read_to_string("/proc/self/net/netstat").unwrap_or_default();
    let mut rows = text.lines().filter(|line| line.starts_with("IpExt:"));
    let mut row = || rows.next().unwrap_or_default().split(' ');
    for (field, value) in row().zip(row()) {
        let (direction, help) = match field {
            "InOctets" => ("receive", "Bytes received in the network namespace."),
            "OutOctets" => ("transmit", "Bytes sent in the network namespace."),
            _ => continue,
        };
        if let Ok(bytes) = value.parse() {
            page.counter(
                &format!("process_network_{direction}_bytes_total"),
                help,
                bytes,
            );
        }
    }
}

fn seconds(ticks: u64) -> f64 {
    ticks as f64 / procfs::ticks_per_second() as f64
}

#[cfg(test)]
mod tests;
