//! Building blocks for the histories that each invariant is tested on.

use engine::event::{Event, KeyValue};
use engine::ids::Revision;
use engine::node::request::{PutReply, PutRequest};

use crate::sim::model::{Model, Reply};
use crate::sim::workload::Request;

pub fn put(key: &'static str, value: &'static str) -> PutRequest {
    PutRequest {
        key: key.into(),
        value: value.into(),
        ..PutRequest::default()
    }
}

/// The event of the first put of a key.
pub fn created(key: &'static str, value: &'static str, revision: i64, sub: i64) -> Event {
    Event {
        revision: Revision::new(revision, sub),
        kv: KeyValue {
            key: key.into(),
            value: value.into(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: 0,
        },
        delete: false,
        prev: Default::default(),
    }
}

pub fn acknowledged(model: &mut Model, key: &'static str, value: &'static str, revision: i64) {
    let number = model.begin(&Request::Put(put(key, value)));
    let reply = PutReply {
        revision,
        prev: None,
    };
    model.changed(number, revision, Reply::Put(reply)).unwrap();
}

pub fn assert_violation(result: Result<(), String>, what: &str) {
    let error = result.unwrap_err();
    assert!(error.contains(what), "{error}");
}
