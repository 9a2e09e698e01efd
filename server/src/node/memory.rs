//! Ties the engine's ledger to the allocator, the kernel and the cgroup's limit.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use engine::env::task::next_period;
use engine::ids::CoreId;
use engine::memory::{Heap, LITTLE_BYTES, Ledger};

use crate::config::Config;
use crate::sizing;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The page cache defaults to 1/N of the memory. Other processes may need the rest.
const CACHE_PARTS: u64 = 4;

/// How long the allocator keeps freed memory, with plenty of it and with little. With mimalloc's
/// second, a loaded server releases and faults in hundreds of megabytes a second.
const KEEP_FREED_MS: [i64; 2] = [10_000, 10];

/// With plenty of memory, a thread collects at every Nth poll.
const COLLECT_POLLS: u64 = 10;

/// The number of mimalloc's purge delay option, and its default value.
const PURGE_DELAY: (i32, i64) = (15, 1000);

/// `/proc/self/statm`, which stays open since descriptors may run out.
#[derive(Debug)]
struct Process(Option<File>);

impl Process {
    fn anonymous_pages(&self) -> Option<u64> {
        let mut line = [0; 128];
        let len = self.0.as_ref()?.read_at(&mut line, 0).ok()?;
        let mut fields = str::from_utf8(&line[..len]).ok()?.split(' ').skip(1);
        let mut next = || fields.next()?.parse::<u64>().ok();
        let (resident, of_files) = (next()?, next()?);
        resident.checked_sub(of_files)
    }
}

impl Heap for Process {
    fn allocated(&self) -> u64 {
        program::allocator::allocated()
    }

    fn resident(&self) -> u64 {
        self.anonymous_pages().unwrap_or(0) * rustix::param::page_size() as u64
    }

    fn release(&self) {
        collect(true);
    }
}

fn collect(is_urgent: bool) {
    // SAFETY: any thread may call this at any time. If mimalloc is not the global allocator (in
    // tests), there is nothing to collect.
    unsafe { libmimalloc_sys::mi_collect(is_urgent) };
}

/// Where the host's setting is `always`, a heap gets huge pages unasked, and doubles in size.
pub fn refuse_huge_pages() {
    // A sandbox may forbid it, and the ledger then counts what they cost.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Sets how long freed memory is kept, for a process that has `limit` bytes.
pub fn tune_allocator(limit: u64) {
    let keep_ms = KEEP_FREED_MS[usize::from(limit < LITTLE_BYTES)];
    // SAFETY: both calls accept any option number. The comparison skips the change if mimalloc
    // numbers its options differently or the environment has set the value.
    unsafe {
        let now = libmimalloc_sys::mi_option_get(PURGE_DELAY.0);
        if now == PURGE_DELAY.1 || KEEP_FREED_MS.contains(&now) {
            libmimalloc_sys::mi_option_set(PURGE_DELAY.0, keep_ms);
        }
    }
}

/// How the size of the page cache follows from the memory.
#[derive(Clone, Copy)]
pub(super) struct CacheSize {
    asked: Option<u64>,
    quota: Option<u64>,
}

impl CacheSize {
    pub fn of(config: &Config) -> Self {
        Self {
            asked: config.flags.page_cache_bytes,
            quota: config.quota_bytes,
        }
    }

    /// The flag's value, or else a fraction of the memory capped at the quota.
    pub fn within(self, memory: u64) -> u64 {
        let usual = (memory / CACHE_PARTS).min(self.quota.unwrap_or(u64::MAX));
        self.asked
            .unwrap_or(usual.max(engine::limits::PAGE_CACHE_BYTES_MIN as u64))
    }
}

pub(super) fn ledger(cache: CacheSize) -> Arc<Ledger> {
    let process = Process(File::open("/proc/self/statm").ok());
    let (ledger, limit) = (
        Ledger::new(Some(Box::new(process))),
        sizing::memory::usable(),
    );
    ledger.set_limit(limit, cache.within(limit));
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
fn follow_limit(ledger: &Ledger, cache: CacheSize) {
    loop {
        std::thread::sleep(2 * POLL_INTERVAL);
        if let Some(limit) = sizing::memory::try_usable().filter(|it| *it != ledger.limit()) {
            tracing::info!(
                from = ledger.limit(),
                to = limit,
                "the memory limit has changed"
            );
            ledger.set_limit(limit, cache.within(limit));
            tune_allocator(limit);
        }
    }
}

/// Task that returns this thread's freed memory to the kernel, which mimalloc does only while the
/// thread allocates. It calls `evict` first.
pub(super) async fn release_freed(core: CoreId, ledger: Arc<Ledger>, evict: impl Fn()) {
    for poll in 1.. {
        next_period(POLL_INTERVAL, core).await;
        evict();
        if ledger.limit() < LITTLE_BYTES || poll % COLLECT_POLLS == 0 {
            collect(false);
            ledger.measure();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    #[test]
    fn page_cache_is_quarter_of_memory_capped_by_quota() {
        let of = |flags: &str, memory: u64| CacheSize::of(&config(flags)).within(memory);
        assert_eq!(of("", 6 << 30), 3 << 29);
        assert_eq!(of("", 64 << 30), 2 << 30);
        assert_eq!(of("--quota-backend-bytes 8589934592", 64 << 30), 8 << 30);
        assert_eq!(of("--quota-backend-bytes=-1", 64 << 30), 16 << 30);
        assert_eq!(of("", 1 << 20), 64 << 20);
        assert_eq!(of("--page-cache-bytes 1000", 64 << 30), 1000);
    }
}
