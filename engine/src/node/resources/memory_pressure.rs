//! What a core does when the [ledger](crate::memory) is short: it has all cores give back what they
//! can, lets large work wait, and then refuses that.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use crate::env::Clock;
use crate::env::task::sleep;
use crate::error::Error;
use crate::memory::{Charge, Ledger, Pressure, Purpose};
use crate::node::resources::index_memory::IndexMemory;

/// The cores are asked for memory no more often.
const INTERVAL: Duration = Duration::from_millis(25);

/// Work is refused after so many intervals. By then, clients that stall have lost their responses.
const INTERVALS_MAX: usize = 200;

/// The node's cores, as far as a wait for memory concerns them.
pub(crate) trait Cores {
    /// Has each core give back what it holds beyond its share.
    fn free_memory(&self);
    /// Fails once the node is stopping.
    fn check_running(&self) -> Result<(), Error>;
}

/// Has the cores give memory back, and lets large work wait for that. One per core.
pub(crate) struct Relief {
    memory: Arc<Ledger>,
    index_memory: Arc<IndexMemory>,
    clock: Rc<dyn Clock>,
    cores: Rc<dyn Cores>,
    /// When the cores were last asked to give back memory.
    freed_at_ns: Cell<u64>,
}

impl Relief {
    pub fn new(
        memory: &Arc<Ledger>,
        index_memory: &Arc<IndexMemory>,
        clock: &Rc<dyn Clock>,
        cores: Rc<dyn Cores>,
    ) -> Self {
        Self {
            memory: memory.clone(),
            index_memory: index_memory.clone(),
            clock: clock.clone(),
            cores,
            freed_at_ns: Cell::new(0),
        }
    }

    /// Records that this core gives back memory now, whoever has asked it to.
    pub fn note_freed(&self) {
        self.freed_at_ns.set(self.clock.now_ns());
    }

    /// Call it wherever memory grows.
    pub fn relieve(&self) {
        let now_ns = self.clock.now_ns();
        self.memory.measure_if_stale(now_ns);
        if self.memory.pressure() >= Pressure::Scarce
            && now_ns >= self.freed_at_ns.get() + INTERVAL.as_nanos() as u64
        {
            self.freed_at_ns.set(now_ns);
            self.cores.free_memory();
        }
    }

    /// Reserves `bytes`, and waits for them unless they can never fit or others have just waited in
    /// vain. Heavy work waits under its permit, so the waits of its whole queue would add up.
    ///
    /// # Errors
    /// `refusal`, or the node is stopping.
    pub async fn reserve(&self, bytes: u64, refusal: Error) -> Result<Charge, Error> {
        let (memory, mut wanted) = (&self.memory, None);
        for _ in 0..INTERVALS_MAX {
            memory.measure_if_stale(self.clock.now_ns());
            if let Some(reserved) = memory.try_reserve(bytes) {
                return Ok(reserved);
            }
            let never_fits = bytes.saturating_add(self.index_memory.bytes()) > memory.usable();
            // Work that has begun to wait keeps its whole time.
            if never_fits || wanted.is_none() && memory.has_just_missed(bytes, self.clock.now_ns())
            {
                return Err(memory.refuse(refusal));
            }
            wanted.get_or_insert_with(|| memory.charge(Purpose::Wanted, bytes));
            self.relieve();
            sleep(INTERVAL).await;
            self.cores.check_running()?;
        }
        memory.note_missed(bytes, self.clock.now_ns());
        Err(memory.refuse(refusal))
    }

    /// Waits, without reserving them, for bytes that the caller allocates at once, or under a
    /// permit.
    pub async fn wait_for_room(&self, bytes: u64, refusal: Error) -> Result<(), Error> {
        match self.memory.fits(bytes) {
            true => Ok(()),
            false => Box::pin(self.reserve(bytes, refusal)).await.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::env::tests::{pass_ms, run, waits_ms};
    use crate::node::tests::cluster;

    #[test]
    fn queue_for_memory_that_does_not_come_waits_once() {
        let [node] = cluster();
        let memory = &node.cores[0].context().memory;
        memory.set_limit(1 << 30, 0);
        let _all = memory.charge(Purpose::Reserved, memory.usable() - (8 << 20));
        let reserve = |core: usize, mib: u64| {
            let relief = &node.cores[core].context().relief;
            relief.reserve(mib << 20, Error::NoMemoryToRead)
        };
        assert!(run(waits_ms(4900, reserve(0, 100))).is_err());
        assert!(matches!(reserve(1, 100).now_or_never(), Some(Err(_))));
        assert!(reserve(1, 10).now_or_never().is_none(), "it needs far less");
        pass_ms(1000);
        assert!(reserve(1, 100).now_or_never().is_none());
    }
}
