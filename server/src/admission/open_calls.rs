//! Limits the open calls across a core's connections, each of which can open tens of thousands.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use engine::memory::Ledger;

use super::limits::{ASSURED_CALLS, CALL_BYTES, OWN_CALLS};

#[derive(Clone, Debug)]
pub(crate) struct OpenCalls {
    open: Rc<Cell<usize>>,
    max: usize,
    memory: Arc<Ledger>,
}

#[derive(Debug)]
pub(crate) struct OpenCall {
    core: Rc<Cell<usize>>,
    connection: Rc<Cell<usize>>,
}

impl OpenCalls {
    pub fn new(max: usize, memory: Arc<Ledger>) -> Self {
        Self {
            open: Rc::default(),
            max,
            memory,
        }
    }

    /// Acquires a slot for a new call. `connection` is its connection's open call counter. Returns
    /// `None` if the call must be refused.
    pub fn take(&self, connection: &Rc<Cell<usize>>) -> Option<OpenCall> {
        let open = self.open.get();
        let lacks_memory = open >= ASSURED_CALLS && open as u64 * CALL_BYTES > self.memory.room();
        if open >= self.max && connection.get() >= OWN_CALLS || lacks_memory && connection.get() > 0
        {
            return None;
        }
        self.open.set(self.open.get() + 1);
        connection.set(connection.get() + 1);
        Some(OpenCall {
            core: self.open.clone(),
            connection: connection.clone(),
        })
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.core.set(self.core.get() - 1);
        self.connection.set(self.connection.get() - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_limit_spares_connections_with_few_calls() {
        let calls = OpenCalls::new(1000, Arc::default());
        let [greedy, modest] = [(); 2].map(|()| Rc::new(Cell::new(0)));
        let mut held: Vec<_> = (0..2000).map_while(|_| calls.take(&greedy)).collect();
        assert_eq!(held.len(), 1000);
        let others: Vec<_> = (0..2000).map_while(|_| calls.take(&modest)).collect();
        assert_eq!(others.len(), OWN_CALLS);
        held.truncate(800);
        assert!(calls.take(&greedy).is_some(), "what has ended makes room");
        drop((held, others));
        assert_eq!((calls.open.get(), greedy.get(), modest.get()), (0, 0, 0));
    }
}
