//! Ties the engine's ledger to the allocator, the kernel and the cgroup's limit.

use std::sync::Arc;
use std::time::Duration;

use engine::env::task::next_period;
use engine::ids::CoreId;
use engine::memory::{Heap, Ledger, Mapping, Purpose};
use libmimalloc_sys::{
    mi_collect, mi_option_arena_purge_mult, mi_option_get, mi_option_purge_delay, mi_option_set,
};

use super::segment::Supply;
use crate::sizing;
use crate::sizing::memory::{Budget, Host};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The cgroups are read this often: at most, and at least.
const READ_INTERVALS: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(1)];

/// Another process under the same limit is noticed in time, unless it takes memory faster.
const OTHERS_BYTES_PER_SECOND: f64 = 1e9;

/// With a lower limit, what the heap has freed goes back to the kernel promptly.
const LITTLE_BYTES: u64 = 2 << 30;

/// The page cache leaves 1/N of the host's memory, or of its own limit, available on the host.
const HOST_SPARE_PARTS: u64 = 4;

/// How long the allocator keeps freed memory, with plenty of it and with little. With mimalloc's
/// second, a loaded server releases and faults in hundreds of megabytes a second.
const KEEP_FREED_MS: [i64; 2] = [10_000, 10];

/// Freed memory counts against the cache. It goes back at once if it exceeds 1/N of the limit.
const FREED_PARTS: u64 = 16;

/// With plenty of memory, a thread collects at every Nth poll.
const COLLECT_POLLS: u64 = 10;

/// mimalloc's own purge delay.
const DEFAULT_KEEP_MS: i64 = 1000;

#[derive(Debug)]
struct Process(Supply);

impl Heap for Process {
    fn allocated(&self) -> u64 {
        program::allocator::allocated()
    }

    fn resident(&self) -> u64 {
        sizing::memory::resident()
    }

    fn release(&self) {
        collect(true);
    }

    fn map(&self, len: usize) -> Option<Box<dyn Mapping>> {
        Some(Box::new(self.0.take(len)?))
    }
}

fn collect(is_urgent: bool) {
    program::allocator::release_spares();
    // SAFETY: any thread may call this at any time. If mimalloc is not the global allocator (in
    // tests), there is nothing to collect.
    unsafe { mi_collect(is_urgent) };
}

/// Sets how long freed memory is kept, for a process that has `limit` bytes.
pub fn tune_allocator(limit: u64) {
    let keep_ms = KEEP_FREED_MS[usize::from(limit < LITTLE_BYTES)];
    // SAFETY: any thread may read and set an option at any time.
    let now = unsafe { mi_option_get(mi_option_purge_delay) };
    // Any other value comes from the environment, and stays.
    if now == DEFAULT_KEEP_MS || KEEP_FREED_MS.contains(&now) {
        // SAFETY: as above.
        unsafe {
            mi_option_set(mi_option_purge_delay, keep_ms);
            // By default, the arenas wait four times as long.
            mi_option_set(mi_option_arena_purge_mult, 1);
        }
    }
}

/// The most that the page cache may take, whatever the ledger has left. On a `host` that is shared,
/// that depends on others: `own` is what the cache has of it.
fn cache_max(asked: Option<u64>, host: Option<Host>, own: u64) -> u64 {
    let spare = |host: Host| {
        let left = (own + host.available).saturating_sub(host.total / HOST_SPARE_PARTS);
        left.max(host.assured)
    };
    host.map_or(u64::MAX, spare)
        .max(engine::limits::PAGE_CACHE_BYTES_MIN as u64)
        .min(asked.unwrap_or(u64::MAX))
}

/// For a process with so many `executors`. `cache` is `--page-cache-bytes`.
pub fn ledger(executors: u16, cache: Option<u64>) -> Arc<Ledger> {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let supply = Supply::start(cpus > executors.into());
    let ledger = Ledger::new(Some(Box::new(Process(supply))));
    ledger.set_limit(sizing::memory::usable(), cache_max(cache, None, 0));
    read_budget(&ledger, cache);
    ledger.measure();
    let ledger = Arc::new(ledger);
    let (followed, thread) = (
        ledger.clone(),
        std::thread::Builder::new().name("stoa-memory".to_owned()),
    );
    if let Err(error) = thread.spawn(move || follow_limit(&followed, cache)) {
        tracing::warn!(%error, "a change of the memory limit will need a restart");
    }
    ledger
}

/// Runs on a thread of its own, since reading the cgroups takes a lock that the whole host shares.
fn follow_limit(ledger: &Ledger, cache: Option<u64>) {
    let ([shortest, longest], mut has_warned) = (READ_INTERVALS, false);
    loop {
        let (others, limit) = (ledger.others(), ledger.total());
        if others > limit / 2 && !has_warned {
            tracing::warn!(
                others,
                limit,
                "other processes use over half of the memory limit"
            );
        }
        has_warned = others > limit / if has_warned { 4 } else { 2 };
        let until_full = Duration::from_secs_f64(ledger.free() as f64 / OTHERS_BYTES_PER_SECOND);
        let is_shared = others > 0;
        std::thread::sleep(if is_shared {
            until_full.clamp(shortest, longest)
        } else {
            longest
        });
        read_budget(ledger, cache);
    }
}

fn read_budget(ledger: &Ledger, cache: Option<u64>) {
    let Some(Budget {
        usable,
        others,
        host,
    }) = Budget::read()
    else {
        return;
    };
    if usable != ledger.total() {
        tracing::info!(
            from = ledger.total(),
            to = usable,
            "the memory limit has changed"
        );
    }
    ledger.set_limit(
        usable,
        cache_max(cache, host, ledger.balance(Purpose::Segments)),
    );
    ledger.set_others(others);
    tune_allocator(ledger.limit());
}

/// Task that returns this thread's freed memory to the kernel, which mimalloc does only while the
/// thread allocates. It calls `evict` first.
pub(super) async fn release_freed(core: CoreId, ledger: Arc<Ledger>, evict: impl Fn()) {
    for poll in (0..COLLECT_POLLS).rev().cycle() {
        next_period(POLL_INTERVAL, core).await;
        evict();
        let is_much = ledger.used() > ledger.allocated() + ledger.limit() / FREED_PARTS;
        if is_much || ledger.limit() < LITTLE_BYTES || poll == 0 {
            collect(is_much);
            ledger.measure();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_gives_way_on_a_shared_host_and_keeps_to_its_flag() {
        let host = |gib: u64| {
            Some(Host {
                total: 16 << 30,
                available: gib << 30,
                assured: 0,
            })
        };
        assert_eq!(cache_max(None, host(10), 3 << 30), 9 << 30);
        assert_eq!(cache_max(None, host(2), 3 << 30), 1 << 30);
        assert_eq!(cache_max(None, host(0), 3 << 30), 64 << 20);
        assert_eq!(cache_max(Some(1000), host(10), 0), 1000);
        assert_eq!(cache_max(None, None, 0), u64::MAX);
    }
}
