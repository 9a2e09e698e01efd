//! Where a unary call's time went. The time between two polls is charged to what the call waited
//! for, by the clock of the connection's turns, so measuring reads no clock of its own.

use std::cell::Cell;
use std::cmp::Reverse;
use std::time::Duration;

use engine::request::wait::Wait;

const NAMES: [(Wait, &str); 10] = [
    (Wait::Client, "client"),
    (Wait::Password, "password"),
    (Wait::Election, "election"),
    (Wait::Leader, "leader"),
    (Wait::CatchUp, "catch-up"),
    (Wait::ReadIndex, "read-index"),
    (Wait::Permit, "permit"),
    (Wait::WriteQueue, "write-queue"),
    (Wait::Commit, "commit"),
    (Wait::Store, "store"),
];

#[derive(Clone, Debug)]
pub(super) struct Phases {
    begun_ns: Cell<u64>,
    /// Microseconds by [`Wait`]. Narrow, because every call's future holds them.
    spent_us: [Cell<u32>; NAMES.len()],
    wait: Cell<Wait>,
    pub write: Cell<WritePhase>,
}

/// Whether a call is a write that has room in the window of writes, or in its overdraft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WritePhase {
    Outside,
    Running,
    /// It runs, but no write has succeeded for so long that its caller is to be told.
    Stalled,
}

impl Phases {
    pub fn new(now_ns: u64) -> Self {
        Self {
            begun_ns: Cell::new(now_ns),
            spent_us: Default::default(),
            wait: Cell::new(Wait::Client),
            write: Cell::new(WritePhase::Outside),
        }
    }

    /// Whether the call is a write that would go on in the cluster if the call were dropped now.
    pub fn is_writing(&self) -> bool {
        let is_held_back = matches!(
            self.wait.get(),
            Wait::Client | Wait::Election | Wait::Permit
        );
        self.write.get() != WritePhase::Outside && !is_held_back
    }

    /// Starts over as the service takes the call: waiting for the client is no server latency.
    pub fn restart(&self, now_ns: u64) {
        self.begun_ns.set(now_ns);
        self.spent_us.iter().for_each(|us| us.set(0));
        self.wait.set(Wait::Store);
    }

    /// The call's latency, which leaves out its waits for the client.
    pub fn took_ns(&self, now_ns: u64) -> u64 {
        now_ns.saturating_sub(self.begun_ns.get())
    }

    fn uncharged_us(&self, now_ns: u64) -> u64 {
        let charged = self.spent_us.iter().map(|us| u64::from(us.get())).sum();
        (self.took_ns(now_ns) / 1000).saturating_sub(charged)
    }

    /// Runs one poll of the call, in the turn that began at `now_ns`.
    pub fn poll<R>(&self, now_ns: u64, poll: impl FnOnce() -> R) -> R {
        if now_ns > self.begun_ns.get() {
            let waited_us = self.uncharged_us(now_ns);
            match self.wait.get() {
                Wait::Client => self.begun_ns.update(|ns| ns + 1000 * waited_us),
                wait => {
                    let waited = u32::try_from(waited_us).unwrap_or(u32::MAX);
                    self.spent_us[wait as usize].update(|us| us.saturating_add(waited));
                }
            }
        }
        Wait::take_change();
        let polled = poll();
        if let Some(wait) = Wait::take_change() {
            self.wait.set(wait);
        }
        polled
    }

    /// Such as `commit 212.4ms, run 31.0µs`, the longest first. `run` is the last turn.
    pub fn describe(&self, now_ns: u64) -> String {
        let waits = NAMES.map(|(wait, name)| (name, u64::from(self.spent_us[wait as usize].get())));
        let mut all: Vec<_> = waits.into_iter().filter(|(_, us)| *us > 0).collect();
        all.push(("run", self.uncharged_us(now_ns)));
        all.sort_by_key(|(_, us)| Reverse(*us));
        let show = |(name, us)| format!("{name} {:.1?}", Duration::from_micros(us));
        all.into_iter().map(show).collect::<Vec<_>>().join(", ")
    }
}
