//! Every node has the same keys and values at a revision: those that the history produces.

use engine::keys::KeyRange;
use engine::request::{RangeReply, RangeRequest};

use crate::sim::exec;
use crate::sim::model::Model;

/// A read of all keys at `revision`.
pub fn request(revision: i64) -> RangeRequest {
    let mut request = RangeRequest::all(KeyRange::From("\0".into()));
    request.revision = revision;
    request
}

impl Model {
    /// Checks a node's reply to [`request`] for a verified revision.
    pub fn check_state(&self, revision: i64, reply: &RangeReply) -> Result<(), String> {
        exec::check_range(&request(revision), reply, &self.state_at(revision))
            .map_err(|error| format!("the state at {revision}: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::invariants::examples::{acknowledged, assert_violation, created};

    #[test]
    fn a_node_that_lacks_a_key_is_detected() {
        let mut model = Model::new();
        acknowledged(&mut model, "a", "1", 2);
        model.show(&[created("a", "1", 2, 0)]).unwrap();
        model.close(2).unwrap();
        let empty = RangeReply::default();
        model.check_state(1, &empty).unwrap();
        assert_violation(model.check_state(2, &empty), "the state at 2");
    }
}
