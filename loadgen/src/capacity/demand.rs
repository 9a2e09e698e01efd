//! The load that a plan is made for: its rate, its keys and the history that it leaves.

use std::time::Duration;

use serde::Serialize;

use crate::model::Model;
use crate::shape::Written;

#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Demand {
    pub operations_per_second: f64,
    /// Whether the user gave the rate. Otherwise it is the highest that was found.
    pub given: bool,
    pub keys: f64,
    /// The current keys and values.
    pub live_bytes: f64,
    pub writes_per_second: f64,
    /// The mean key and value of a write.
    pub write_bytes: f64,
    /// The age of the oldest uncompacted revision.
    pub history_seconds: f64,
    /// The Kubernetes cluster that it is the load of, if any.
    #[serde(skip)]
    pub cluster: Option<Model>,
}

impl Demand {
    /// The load of the cluster of `--question`, whose `history` is not compacted.
    pub fn of_question(model: &Model, history: Duration) -> Demand {
        let demand = Demand {
            operations_per_second: model.operations_per_second(),
            given: true,
            history_seconds: history.as_secs_f64(),
            cluster: Some(*model),
            ..Demand::default()
        };
        demand.of_cluster(model)
    }

    /// The same rate and history for the objects of `model`, with an hour of events.
    pub fn of_cluster(self, model: &Model) -> Demand {
        let scale = self.operations_per_second / model.operations_per_second();
        let changes = model.changes * scale;
        let live = Model { changes, ..*model }.live(Duration::MAX);
        let second = model.history(Duration::from_secs(1));
        Demand {
            keys: live.versions,
            live_bytes: live.bytes,
            writes_per_second: second.versions * scale,
            write_bytes: second.bytes / second.versions,
            ..self
        }
    }

    /// The writes that are not compacted yet.
    pub fn history(&self) -> f64 {
        self.writes_per_second * self.history_seconds
    }

    /// All keys and values just before a compaction.
    pub fn written(&self) -> Written {
        Written {
            bytes: self.live_bytes + self.history() * self.write_bytes,
            versions: self.keys + self.history(),
        }
    }
}
