//! The load that a plan is made for: its rate, its keys and the history that it leaves.

use serde::Serialize;

use crate::model::{EVENT_TTL, Model, Resource};

/// Assumed length of a key below `/registry/`.
const REGISTRY_KEY_BYTES: f64 = 50.0;

/// The objects of a type in a cluster that has run for as long as its events last.
pub fn objects(model: &Model, resource: Resource) -> usize {
    let writes = model.writes().into_iter().filter(|one| one.0 == resource);
    match resource {
        Resource::Events => (writes.map(|one| one.2).sum::<f64>() * EVENT_TTL as f64) as usize,
        _ => model.objects(resource),
    }
}

#[derive(Clone, Copy, Debug, Serialize)]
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
}

impl Demand {
    /// The same rate and history for the objects of `model`, with an hour of events.
    pub fn of_cluster(self, model: &Model) -> Demand {
        let writes = model.writes_per_second();
        let scale = self.operations_per_second / (writes + model.gets_per_second());
        let events = objects(model, Resource::Events) as f64 * scale;
        let objects: usize = Resource::ALL.map(|one| model.objects(one)).iter().sum();
        let keys = objects as f64 + events;
        let values = model.bytes() as f64 + events * model.sizes.of(Resource::Events) as f64;
        Demand {
            keys,
            live_bytes: values + keys * REGISTRY_KEY_BYTES,
            writes_per_second: writes * scale,
            write_bytes: model.bytes_per_second() / writes + REGISTRY_KEY_BYTES,
            ..self
        }
    }

    /// The writes that are not compacted yet.
    pub fn history(&self) -> f64 {
        self.writes_per_second * self.history_seconds
    }

    /// All keys and values just before a compaction.
    pub fn bytes(&self) -> f64 {
        self.live_bytes + self.history() * self.write_bytes
    }
}
