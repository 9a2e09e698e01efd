//! Counts the physical cores that executors may use, and chooses their CPU pinning.
//!
//! A pinned thread waits while another process uses its CPU, even if other CPUs are idle. So
//! threads are pinned only on isolated CPUs (`isolcpus=`), in an exclusive cpuset, or if the flag
//! or the profile requests it. Otherwise the scheduler places them, which costs nothing on an
//! otherwise idle host.
//!
//! Running an executor on every CPU has the same problem: executors wake each other, and a woken
//! thread waits until its CPU is free. Clients, an apiserver and kernel workers also need a CPU.

use std::num::NonZero;
use std::path::Path;
use std::{fs, thread};

use procfs::ProcessCGroup;
use runtime::executor::Pinning;
use rustix::thread::CpuSet;

use super::cgroups;
use crate::config::PinCores;

/// Lists the CPUs that the kernel reserves for pinned threads.
const ISOLATED: &str = "devices/system/cpu/isolated";

const ONLINE: &str = "devices/system/cpu/online";

/// The cgroup mount point, relative to `/sys`.
const GROUPS: &str = "fs/cgroup";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chosen {
    pub pinning: Pinning,
    pub why: String,
}

/// The physical cores that are assigned or exclusive to this process, or one fewer if it shares the
/// whole host. Capped by `most`, and by the container's CPU quota, since additional executors would
/// only be throttled.
pub(super) fn count(asked: PinCores, most: u16) -> u16 {
    let groups = cgroups::own().unwrap_or_default();
    let quota = thread::available_parallelism().map_or(usize::MAX, NonZero::get);
    count_on(asked, &allowed(), quota, &groups, Path::new("/sys")).min(most)
}

fn count_on(
    asked: PinCores,
    allowed: &[usize],
    quota: usize,
    groups: &[ProcessCGroup],
    sys: &Path,
) -> u16 {
    let has_own = are_isolated(allowed, sys) || is_exclusive(groups, sys);
    let online = fs::read_to_string(sys.join(ONLINE)).unwrap_or_default();
    let is_part = allowed.len() < list(&online).len();
    let (_, physical) = by_core(allowed, sys);
    let count = match asked == PinCores::Always || has_own || is_part {
        true => physical,
        false => physical.saturating_sub(1),
    };
    u16::try_from(count.min(quota).max(1)).unwrap_or(u16::MAX)
}

/// Returns `cpus` with one of each physical core first, and the number of those cores. A CPU whose
/// SMT siblings are not reported counts as a core.
fn by_core(cpus: &[usize], sys: &Path) -> (Vec<usize>, usize) {
    let ranked = |cpu: &usize| {
        let file = format!("devices/system/cpu/cpu{cpu}/topology/thread_siblings_list");
        let siblings = list(&fs::read_to_string(sys.join(file)).unwrap_or_default());
        let before = siblings.iter().filter(|it| *it < cpu && cpus.contains(it));
        (before.count(), *cpu)
    };
    let mut cpus: Vec<_> = cpus.iter().map(ranked).collect();
    cpus.sort_unstable();
    let cores = cpus.partition_point(|(rank, _)| *rank == 0);
    (cpus.into_iter().map(|(_, cpu)| cpu).collect(), cores)
}

/// `most` is the cap on the default number of executors.
pub(super) fn choose(asked: PinCores, cores: u16, most: u16) -> Chosen {
    let groups = cgroups::own().unwrap_or_default();
    decide(asked, cores, most, &allowed(), &groups, Path::new("/sys"))
}

/// `allowed` are the CPUs this process may use, `groups` its cgroups, `sys` is `/sys`.
fn decide(
    asked: PinCores,
    cores: u16,
    most: u16,
    allowed: &[usize],
    groups: &[ProcessCGroup],
    sys: &Path,
) -> Chosen {
    let count = usize::from(cores);
    let (allowed, physical) = &by_core(allowed, sys);
    let fills_cpus = [allowed.len(), *physical, usize::from(most).min(*physical)].contains(&count);
    let pin = |why: &str| Chosen {
        pinning: Pinning::Cpus(allowed[..count.min(allowed.len())].to_vec()),
        why: why.to_owned(),
    };
    let leave = |why: &str| Chosen {
        pinning: Pinning::Unbound,
        why: why.to_owned(),
    };
    let is_isolated = are_isolated(allowed, sys) || is_isolated_partition(groups, sys);
    match asked {
        PinCores::Never => leave("not pinned: set by --pin-cores"),
        PinCores::Always => pin("pinned: set by --pin-cores or the tuning profile"),
        // The scheduler moves no thread between isolated CPUs, so unpinned executors would all stay
        // on one of them.
        PinCores::Auto if is_isolated && (count > 1 || allowed.len() == 1) => Chosen {
            pinning: Pinning::Cpus(allowed.iter().copied().cycle().take(count).collect()),
            why: "pinned: these CPUs are isolated".to_owned(),
        },
        PinCores::Auto if !fills_cpus => {
            leave("not pinned: the number of CPUs differs from --cores")
        }
        PinCores::Auto if is_exclusive(groups, sys) => {
            pin("pinned: these CPUs are in an exclusive cpuset")
        }
        PinCores::Auto => leave("not pinned: these CPUs are shared with other processes"),
    }
}

/// CPUs that this process may use; none if the kernel does not report them.
fn allowed() -> Vec<usize> {
    let set = rustix::thread::sched_getaffinity(None).unwrap_or_default();
    (0..CpuSet::MAX_CPU)
        .filter(|cpu| set.is_set(*cpu))
        .collect()
}

fn are_isolated(cpus: &[usize], sys: &Path) -> bool {
    let isolated = fs::read_to_string(sys.join(ISOLATED)).unwrap_or_default();
    let isolated = list(&isolated);
    !cpus.is_empty() && cpus.iter().all(|cpu| isolated.contains(cpu))
}

/// Whether this process's cgroup is a cpuset partition without load balancing.
fn is_isolated_partition(groups: &[ProcessCGroup], sys: &Path) -> bool {
    let mut unified = groups.iter().filter(|it| it.controllers.is_empty());
    unified.any(|group| {
        let path = group.pathname.trim_start_matches('/');
        let file = sys.join(GROUPS).join(path).join("cpuset.cpus.partition");
        fs::read_to_string(file).is_ok_and(|kind| kind.trim() == "isolated")
    })
}

/// Whether this process's cgroup has an exclusive cpuset. The root cgroup does not count, because
/// it is shared.
fn is_exclusive(groups: &[ProcessCGroup], sys: &Path) -> bool {
    let mount = sys.join(GROUPS);
    groups.iter().any(|group| {
        let path = group.pathname.trim_start_matches('/');
        let says = |dir: &Path, file: &str| {
            fs::read_to_string(dir.join(path).join(file)).unwrap_or_default()
        };
        match &group.controllers[..] {
            // The unified hierarchy has no list of controllers, and no such file at its root.
            [] => {
                let partition = says(&mount, "cpuset.cpus.partition");
                matches!(partition.trim(), "root" | "isolated")
            }
            names if path.is_empty() || !names.iter().any(|name| name == "cpuset") => false,
            _ => says(&mount.join("cpuset"), "cpuset.cpu_exclusive").trim() == "1",
        }
    })
}

/// Parses a kernel CPU list such as `0-3,8`.
fn list(text: &str) -> Vec<usize> {
    let mut numbers = Vec::new();
    for part in text.trim().split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        if let (Ok(first), Ok(last)) = (first.parse::<usize>(), last.parse::<usize>()) {
            numbers.extend(first..=last.min(CpuSet::MAX_CPU));
        }
    }
    numbers
}

#[cfg(test)]
mod tests;
