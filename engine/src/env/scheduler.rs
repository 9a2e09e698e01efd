//! Divides a core's time among the classes of work. The class that has had the least time for its
//! shares runs next, so a class that is alone gets the whole core, and none starves. The executors
//! keep the queues, the simulator's too, and ask here which to serve.

use std::cell::Cell;

use super::activity::{Activity, ByClass, Class};
use super::turn::{self, SLICE_NS, TurnClock};

/// The most shares of a class.
pub const FULL_SHARES: u64 = 1000;

const SHARES: ByClass<u64> = [FULL_SHARES, FULL_SHARES, 500, 500, 200];

/// Upkeep has full shares for this long after it was last urgent.
const URGENT_NS: u64 = 100_000_000;

/// How much of its unused time a foreground class keeps. With that, all steps of a short request
/// run before bulk work resumes.
const CREDIT_NS: u64 = 8 * SLICE_NS;

/// No turn is charged more. The thread may have been suspended in it, and its class would then pay
/// with a pause several times as long.
const CHARGE_MAX_NS: u64 = 16 * SLICE_NS;

/// A turn of this length is reported.
pub const LONG_TURN_NS: u64 = 100_000_000;

/// What a class has had since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub run_ns: u64,
    /// The time in which it was ready while another class ran.
    pub wait_ns: u64,
}

/// Some turns that took at least [`LONG_TURN_NS`], and the longest of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LongTurns {
    pub count: u64,
    pub longest_ns: u64,
    pub activity: Activity,
    pub call: Option<&'static str>,
}

/// One per core.
pub struct Scheduler {
    clock: TurnClock,
    /// When the last turn ended, or the core resumed.
    now_ns: Cell<u64>,
    /// The time of each class, weighted by its shares.
    virtual_ns: ByClass<Cell<u64>>,
    /// The highest of those at which a class was chosen. One that has been idle begins here.
    floor_ns: Cell<u64>,
    urgent_until_ns: Cell<u64>,
    run_ns: ByClass<Cell<u64>>,
    wait_ns: ByClass<Cell<u64>>,
    long_turns: Cell<Option<LongTurns>>,
}

impl Scheduler {
    pub fn new(clock: TurnClock) -> Self {
        Self {
            clock,
            now_ns: Cell::new(0),
            virtual_ns: Default::default(),
            floor_ns: Cell::new(CREDIT_NS),
            urgent_until_ns: Cell::new(0),
            run_ns: Default::default(),
            wait_ns: Default::default(),
            long_turns: Cell::new(None),
        }
    }

    /// Call it after anything but a turn has taken time, so that the next is not charged for that.
    #[inline]
    pub fn resume(&self) {
        self.now_ns.set((self.clock)());
    }

    /// The last reading of the clock.
    #[inline]
    pub fn now_ns(&self) -> u64 {
        self.now_ns.get()
    }

    /// The class to run next, of those that are ready.
    #[inline]
    pub fn choose(&self, is_ready: ByClass<bool>) -> Option<Class> {
        let mut chosen = None;
        let mut least_ns = u64::MAX;
        for class in Class::ALL {
            if is_ready[class as usize] {
                let credit_ns = if class.is_background() { 0 } else { CREDIT_NS };
                let own = &self.virtual_ns[class as usize];
                own.set(own.get().max(self.floor_ns.get() - credit_ns));
                if own.get() < least_ns {
                    (chosen, least_ns) = (Some(class), own.get());
                }
            }
        }
        chosen.inspect(|_| self.floor_ns.update(|floor| floor.max(least_ns)))
    }

    /// Runs `poll` as one turn of a task that has waited in `class`.
    #[inline]
    pub fn run<T>(&self, class: Class, activity: Activity, poll: impl FnOnce() -> T) -> T {
        let began_ns = self.now_ns();
        turn::begin(activity, self.clock, began_ns);
        let output = poll();
        let (is_urgent, call) = turn::end();
        self.resume();
        let took_ns = self.now_ns() - began_ns;
        if is_urgent {
            self.urgent_until_ns.set(self.now_ns() + URGENT_NS);
        }
        let weighted_ns = took_ns.min(CHARGE_MAX_NS) * FULL_SHARES / self.shares(class);
        self.virtual_ns[class as usize].update(|ns| ns + weighted_ns);
        self.run_ns[class as usize].update(|ns| ns + took_ns);
        if took_ns >= LONG_TURN_NS {
            self.note_long_turn(took_ns, activity, call);
        }
        output
    }

    #[inline]
    pub fn shares(&self, class: Class) -> u64 {
        if class == Class::Upkeep && self.now_ns() < self.urgent_until_ns.get() {
            return FULL_SHARES;
        }
        SHARES[class as usize]
    }

    #[inline]
    pub fn note_wait(&self, class: Class, waited_ns: u64) {
        self.wait_ns[class as usize].update(|ns| ns + waited_ns);
    }

    pub fn usage(&self, class: Class) -> Usage {
        Usage {
            run_ns: self.run_ns[class as usize].get(),
            wait_ns: self.wait_ns[class as usize].get(),
        }
    }

    /// The long turns since the last call.
    pub fn take_long_turns(&self) -> Option<LongTurns> {
        self.long_turns.take()
    }

    #[cold]
    fn note_long_turn(&self, took_ns: u64, activity: Activity, call: Option<&'static str>) {
        let before = self.long_turns.get();
        let count = before.map_or(0, |it| it.count) + 1;
        self.long_turns.set(Some(match before {
            Some(longer) if longer.longest_ns > took_ns => LongTurns { count, ..longer },
            _ => LongTurns {
                count,
                longest_ns: took_ns,
                activity,
                call,
            },
        }));
    }
}

#[cfg(test)]
mod tests;
