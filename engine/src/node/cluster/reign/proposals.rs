//! Changes without a revision whose outcome is not known yet.

use std::cell::RefCell;
use std::collections::BTreeMap;

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::Shared;

/// Resolves once the change is applied, or to an error if it is void.
pub(crate) type Proposal = Shared<oneshot::Receiver<()>>;

/// Proposals by the ID of what they change.
#[derive(Default)]
pub(super) struct InFlight(RefCell<BTreeMap<i64, Proposal>>);

impl InFlight {
    /// The proposal for `id`, unless its outcome is known.
    pub fn get(&self, id: i64) -> Option<Proposal> {
        let found = self.0.borrow().get(&id).cloned();
        found.filter(|it| it.clone().now_or_never().is_none())
    }

    pub fn insert(&self, id: i64, proposal: &Proposal) {
        assert!(self.get(id).is_none(), "one proposal at a time for an ID");
        self.0.borrow_mut().insert(id, proposal.clone());
    }

    /// Frees the entry of a proposal that has ended.
    pub fn forget(&self, id: i64) {
        if self.get(id).is_none() {
            self.0.borrow_mut().remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ended_proposal_neither_counts_nor_displaces_the_next() {
        let (in_flight, (done, first)) = (InFlight::default(), oneshot::channel());
        in_flight.insert(7, &first.shared());
        assert!(in_flight.get(7).is_some());
        done.send(()).expect("it waits");
        assert!(in_flight.get(7).is_none());
        let (_done, second) = oneshot::channel();
        in_flight.insert(7, &second.shared());
        in_flight.forget(7);
        assert!(in_flight.get(7).is_some());
    }
}
