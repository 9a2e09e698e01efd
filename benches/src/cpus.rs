//! Divides the CPUs between servers and their clients.

use rustix::thread::{CpuSet, sched_getaffinity};

/// The CPUs of this process. The threads of a physical core are neighbours.
#[derive(Clone, Debug)]
pub struct Cpus(Vec<usize>);

impl Cpus {
    pub fn available() -> std::io::Result<Self> {
        let set = sched_getaffinity(None)?;
        let mut all = Vec::from_iter((0..CpuSet::MAX_CPU).filter(|cpu| set.is_set(*cpu)));
        all.sort_by_cached_key(|cpu| first_sibling(*cpu).unwrap_or(*cpu));
        Ok(Self(all))
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Those for the servers, and the rest for the clients. Both get all if none would be left.
    pub fn divide(&self, of_servers: Option<usize>) -> [CpuSet; 2] {
        let (clients, servers) = match of_servers {
            Some(count) if count < self.count() => self.0.split_at(self.count() - count),
            _ => (&self.0[..], &self.0[..]),
        };
        [servers, clients].map(|cpus| {
            let mut set = CpuSet::new();
            cpus.iter().for_each(|cpu| set.set(*cpu));
            set
        })
    }
}

fn first_sibling(cpu: usize) -> Option<usize> {
    let list = std::fs::read_to_string(format!(
        "/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list"
    ))
    .ok()?;
    list.trim().split([',', '-']).next()?.parse().ok()
}
