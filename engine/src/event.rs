//! Key-value pairs and change events, as clients see them.

use std::sync::Arc;

use bytes::Bytes;

use crate::ids::Revision;

/// A key with all fields of etcd's `mvccpb.KeyValue`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyValue {
    /// The key, never empty.
    pub key: Bytes,
    /// The value; empty for keys-only requests.
    pub value: Bytes,
    /// Revision at which the key was most recently created.
    pub create_revision: i64,
    /// Revision of the last put.
    pub mod_revision: i64,
    /// Number of puts since the key was created, starting at 1.
    pub version: i64,
    /// The lease attached, 0 for none.
    pub lease: i64,
}

/// A put or delete of one key. Events are ordered by [`Revision`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The event's position in the global order.
    pub revision: Revision,
    /// The state after the change; for a delete only `key` and `mod_revision` are set.
    pub kv: KeyValue,
    pub delete: bool,
    pub prev: Previous,
}

/// The state before an event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Previous {
    /// Not loaded when the event was created. Read it from the history if needed.
    #[default]
    Unknown,
    /// The key did not exist, or its previous version was compacted. As in etcd, this includes a
    /// put that recreates a key deleted earlier in the same transaction.
    Absent,
    Known(Arc<KeyValue>),
}
