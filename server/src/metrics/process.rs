//! Process statistics, named as in Prometheus' process collector. `etcdctl check datascale` relies
//! on `process_resident_memory_bytes`. They come from `/proc/self`, which never blocks on disk;
//! unreadable values are omitted.

use super::page::Page;

/// The process start time in Unix seconds, or 0 if unavailable.
pub fn start_time_s() -> f64 {
    let ticks_per_s = rustix::param::clock_ticks_per_second() as f64;
    let begun = read("/proc/self/stat")
        .and_then(|text| Stat::parse(&text))
        .map(|s| s.start_ticks);
    let booted = read("/proc/stat").and_then(|text| {
        let line = text.lines().find_map(|line| line.strip_prefix("btime "))?;
        line.trim().parse::<f64>().ok()
    });
    match (begun, booted) {
        (Some(ticks), Some(booted)) => booted + ticks as f64 / ticks_per_s,
        _ => 0.0,
    }
}

pub fn render(started_s: f64, page: &mut Page) {
    let ticks_per_s = rustix::param::clock_ticks_per_second() as f64;
    let page_bytes = rustix::param::page_size() as u64;
    if let Some(stat) = read("/proc/self/stat").and_then(|text| Stat::parse(&text)) {
        let name = "process_cpu_seconds_total";
        page.head(name, "CPU time used in seconds.", "counter");
        page.sample(name, &[], stat.cpu_ticks as f64 / ticks_per_s);
        let (resident, space) = (stat.resident_pages * page_bytes, stat.virtual_bytes);
        for (name, help, value) in [
            (
                "resident_memory_bytes",
                "Resident memory in bytes.",
                resident,
            ),
            ("virtual_memory_bytes", "Virtual memory in bytes.", space),
            ("threads", "Threads.", stat.threads),
        ] {
            page.gauge(&format!("process_{name}"), help, value);
        }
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
    let text = read("/proc/self/net/netstat").unwrap_or_default();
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

/// The fields used of `/proc/self/stat` (see proc(5)).
#[derive(Debug, PartialEq, Eq)]
struct Stat {
    cpu_ticks: u64,
    threads: u64,
    start_ticks: u64,
    virtual_bytes: u64,
    resident_pages: u64,
}

impl Stat {
    /// The second field is the process name in parentheses and may itself contain parentheses and
    /// spaces, so fields are counted from the last `)`.
    fn parse(text: &str) -> Option<Self> {
        let (_, after_name) = text.rsplit_once(')')?;
        let fields: Vec<&str> = after_name.split_whitespace().collect();
        let number = |field: usize| fields.get(field - 3)?.parse::<u64>().ok();
        Some(Self {
            cpu_ticks: number(14)? + number(15)?,
            threads: number(20)?,
            start_ticks: number(22)?,
            virtual_bytes: number(23)?,
            resident_pages: number(24)?,
        })
    }
}

fn read(path: &str) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

#[cfg(test)]
mod tests;
