//! Building blocks for the histories that each invariant is tested on.

use engine::event::{Event, KeyValue};
use engine::ids::Revision;
use engine::request::{PutReply, PutRequest};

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

/// Lease 5 of two seconds gets a key at revision 2, which is deleted at 3.
pub fn with_deleted_key() -> Model {
    let mut model = Model::new();
    let number = model.begin(&Request::Grant { id: 5, ttl_s: 2 });
    model.granted(number, 5).unwrap();
    let mut attached = put("a", "1");
    attached.lease = 5;
    model.begin(&Request::Put(attached));
    let mut event = created("a", "1", 2, 0);
    event.kv.lease = 5;
    model.show(&[event]).unwrap();
    let mut event = created("a", "", 3, 0);
    (event.delete, event.kv.create_revision, event.kv.version) = (true, 0, 0);
    model.show(&[event]).unwrap();
    model
}
