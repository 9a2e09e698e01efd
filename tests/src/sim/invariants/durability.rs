//! Acknowledged writes are permanent: a node that has caught up has every revision that any client
//! or watcher was ever given. `same_state` checks the contents.

use crate::sim::model::Model;

impl Model {
    pub(super) fn check_durable(&self, settled: i64) -> Result<(), String> {
        let promise = self.promise();
        if settled < promise {
            return Err(format!(
                "revision {promise} was told or shown; {settled} is settled"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::invariants::examples::{acknowledged, assert_violation};

    #[test]
    fn lost_acknowledged_revision_is_detected() {
        let mut model = Model::new();
        acknowledged(&mut model, "a", "1", 2);
        assert_violation(model.close(1), "revision 2 was told or shown; 1 is settled");
    }
}
