//! The forwarded writes whose outcome may have to be found in the log (protocol.md, rule 15). A
//! follower keeps those that it has sent, and a leader those that it must no longer run.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use crate::env::Entropy;
use crate::ids::{CoreId, WriteId};
use crate::memory::Padded;
use crate::request::origin::Logged;

/// A sender is a process's random number, with the core in these bits.
const CORE_BITS: u64 = u16::MAX as u64;

/// One core's writes by number.
type Sent = BTreeMap<NonZeroU64, Write>;

#[derive(Debug, Default)]
struct Write {
    /// Its record, once a shard has applied that.
    logged: Option<Logged>,
    /// Whether that record says that no response will come.
    is_unanswered: bool,
    /// The core to wake at such a record.
    waiter: Option<CoreId>,
}

/// What the log has shown so far of a write that may get no response.
pub(crate) enum Sighting {
    Nothing,
    /// With its revision, which may still become void.
    Unanswered(i64),
    /// Its call has ended.
    Forgotten,
}

#[derive(Debug)]
pub struct Origins {
    /// Drawn when this process first forwards a write.
    process: OnceLock<u64>,
    sent: Box<[Padded<Mutex<Sent>>]>,
    /// For each sender, the number through which its writes are closed in this epoch.
    closed: Mutex<BTreeMap<u64, NonZeroU64>>,
    /// Spares the usual write the lock of `closed`.
    has_closed: AtomicBool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Origins {
    pub(super) fn new(cores: u16) -> Self {
        Self {
            process: OnceLock::new(),
            sent: (0..cores).map(|_| Padded(Mutex::default())).collect(),
            closed: Mutex::default(),
            has_closed: AtomicBool::new(false),
        }
    }

    /// Begins to look out for the write `number` of `core`, until [`Origins::forget`].
    pub(crate) fn track(&self, core: CoreId, number: NonZeroU64, entropy: &dyn Entropy) -> WriteId {
        let process = self.process.get_or_init(|| entropy.next_u64() & !CORE_BITS);
        let former = lock(&self.sent[usize::from(core.0)].0).insert(number, Write::default());
        assert!(former.is_none(), "a number is sent once");
        let sender = process | u64::from(core.0);
        WriteId::new(sender, number)
    }

    /// Returns the core that has waited for the write's record in vain, if there is one.
    pub(crate) fn forget(&self, id: WriteId) -> Option<CoreId> {
        self.sent_by(id)?.remove(&id.number)?.waiter
    }

    /// Whether this process has sent the write.
    pub(crate) fn is_own(&self, id: WriteId) -> bool {
        self.process.get() == Some(&(id.sender & !CORE_BITS))
    }

    fn sent_by(&self, id: WriteId) -> Option<MutexGuard<'_, Sent>> {
        let sent = self.sent.get((id.sender & CORE_BITS) as usize);
        sent.filter(|_| self.is_own(id)).map(|it| lock(&it.0))
    }

    /// Notes a committed record before it can settle, and returns any core to wake.
    pub(crate) fn note(&self, id: WriteId, logged: Logged) -> Option<CoreId> {
        let mut sent = self.sent_by(id)?;
        let write = sent.get_mut(&id.number)?;
        assert!(
            write.logged.replace(logged).is_none(),
            "a write is logged once"
        );
        write.is_unanswered = id.is_unanswered;
        write.waiter.take_if(|_| id.is_unanswered)
    }

    /// If there is nothing to see yet, `core` is woken when there is.
    pub(crate) fn look_out(&self, id: WriteId, core: CoreId) -> Sighting {
        let mut sent = self.sent_by(id);
        match sent.as_mut().and_then(|sent| sent.get_mut(&id.number)) {
            None => Sighting::Forgotten,
            Some(Write {
                logged: Some(logged),
                is_unanswered: true,
                ..
            }) => Sighting::Unanswered(logged.revision),
            Some(write) => {
                write.waiter = Some(core);
                Sighting::Nothing
            }
        }
    }

    /// Ends what [`Origins::look_out`] has begun.
    pub(crate) fn stop_looking_out(&self, id: WriteId) {
        if let Some(mut sent) = self.sent_by(id)
            && let Some(write) = sent.get_mut(&id.number)
        {
            write.waiter = None;
        }
    }

    /// The write's record, which may still become void unless the write is decided.
    pub(crate) fn logged(&self, id: WriteId) -> Option<Logged> {
        self.sent_by(id)?.get(&id.number)?.logged
    }

    /// Refuses the write `through` from now on, and all earlier ones of its sender.
    pub(crate) fn close(&self, through: WriteId) {
        let mut closed = lock(&self.closed);
        let last = closed.entry(through.sender).or_insert(through.number);
        *last = through.number.max(*last);
        self.has_closed.store(true, SeqCst);
    }

    pub(crate) fn is_closed(&self, id: WriteId) -> bool {
        self.has_closed.load(SeqCst) && lock(&self.closed).get(&id.sender) >= Some(&id.number)
    }

    /// Drops the records above `settled`, which are void. Called between epochs.
    pub(crate) fn end_epoch(&self, settled: i64) {
        for sent in &self.sent {
            for write in lock(&sent.0).values_mut() {
                write.logged.take_if(|logged| logged.revision > settled);
            }
        }
        self.has_closed.store(false, SeqCst);
        lock(&self.closed).clear();
    }

    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn count(&self, core: CoreId) -> usize {
        lock(&self.sent[usize::from(core.0)].0).len()
    }
}
