//! A batch of events, shared by all watchers that receive the same ones. The hub builds it and the
//! server caches the encoding in it, so that 64 watchers of one key cost one encoding.

use std::sync::{Arc, OnceLock};

use bytes::{Bytes, BytesMut};

use crate::event::{Event, KeyValue, Previous};
use crate::format::kv_wire::{KvFields, varint_len};

/// Events in revision order, at least one.
#[derive(Debug)]
pub struct EventBatch {
    events: Arc<[Event]>,
    /// Encoded size without and with `prev_kv`.
    wire_bytes: [usize; 2],
    lacks_prev: bool,
    /// The keys and values are slices of log entries, which they keep alive.
    pub(crate) is_borrowed: bool,
    encoded: [OnceLock<Bytes>; 2],
}

impl EventBatch {
    pub fn new(events: impl Into<Arc<[Event]>>) -> Self {
        let events = events.into();
        let mut wire_bytes = [0; 2];
        for event in events.iter() {
            wire_bytes[0] += event_wire_bytes(event, false);
            wire_bytes[1] += event_wire_bytes(event, true);
        }
        let lacks_prev = events.iter().any(lacks_prev);
        Self {
            events,
            wire_bytes,
            lacks_prev,
            is_borrowed: false,
            encoded: Default::default(),
        }
    }

    /// The same events, in no more memory than [`Self::held_bytes`] counts. A log entry may be a
    /// thousand times larger than its one event that a watcher wants.
    pub(super) fn detached(self: Arc<Self>) -> Arc<Self> {
        if !self.is_borrowed {
            return self;
        }
        let mut room = BytesMut::with_capacity(self.wire_bytes[1]);
        let mut own = |bytes: &Bytes| {
            room.extend_from_slice(bytes);
            room.split().freeze()
        };
        let copy = |event: &Event| {
            let (key, value) = (own(&event.kv.key), own(&event.kv.value));
            let prev = match &event.prev {
                Previous::Known(prev) => Previous::Known(Arc::new(KeyValue {
                    key: key.clone(),
                    value: own(&prev.value),
                    ..**prev
                })),
                other => other.clone(),
            };
            let kv = KeyValue {
                key,
                value,
                ..event.kv
            };
            Event { kv, prev, ..*event }
        };
        Arc::new(Self::new(Arc::from_iter(self.events.iter().map(copy))))
    }

    /// The same events after their previous values were compacted. Unknown ones stay unknown, so
    /// that the grouping into responses does not depend on other watchers.
    pub(super) fn without_prev(&self) -> Self {
        let bare = |event: &Event| Event {
            prev: match event.prev {
                Previous::Known(_) | Previous::Absent => Previous::Absent,
                Previous::Unknown => Previous::Unknown,
            },
            ..event.clone()
        };
        Self::new(self.events.iter().map(bare).collect::<Vec<_>>())
    }

    /// The revision of the first event.
    pub fn revision(&self) -> i64 {
        self.events[0].revision.main
    }

    pub fn events(&self) -> &[Event] {
        &self.events
    }

    /// Size of the events as a repeated protobuf field, with or without previous values. Exact,
    /// except that unknown previous values are not counted.
    pub fn wire_bytes(&self, prev_kv: bool) -> usize {
        self.wire_bytes[usize::from(prev_kv)]
    }

    /// The encoded events, with or without previous values. Calls `encode` once per variant and
    /// caches the result. The caller chooses the format.
    pub fn encoded(&self, prev_kv: bool, encode: impl FnOnce(&[Event]) -> Bytes) -> Bytes {
        self.encoded[usize::from(prev_kv)]
            .get_or_init(|| encode(&self.events))
            .clone()
    }

    pub fn is_encoded(&self, prev_kv: bool) -> bool {
        self.encoded[usize::from(prev_kv)].get().is_some()
    }

    /// Whether any previous value that a `prev_kv` watcher needs is unknown.
    pub(super) fn lacks_prev(&self) -> bool {
        self.lacks_prev
    }

    /// Approximate memory that the batch keeps alive.
    pub(super) fn held_bytes(&self) -> usize {
        let fixed = size_of::<Self>() + self.events.len() * size_of::<Event>();
        fixed + self.wire_bytes[1]
    }

    /// A batch of the events at the ascending indexes `places`.
    pub(super) fn pick(&self, places: &[u32]) -> Self {
        let picked = places.iter().map(|&at| self.events[at as usize].clone());
        Self::new(picked.collect::<Vec<_>>())
    }

    /// Splits the events into fragments below `limit` encoded bytes, like etcd's `sendFragments`.
    /// An event is never split, so a larger one becomes a fragment of its own.
    pub(super) fn pieces(&self, limit: usize, prev_kv: bool) -> Vec<Self> {
        self.split(limit, prev_kv, |_, _| true)
    }

    /// Like [`EventBatch::pieces`], but splits no revision.
    pub(super) fn runs(&self, limit: usize, prev_kv: bool) -> Vec<Self> {
        self.split(limit, prev_kv, |a, b| a.revision.main != b.revision.main)
    }

    /// Whether the events are those of more than one revision.
    pub(super) fn has_revisions(&self) -> bool {
        let main = |event: &Event| event.revision.main;
        self.events.first().map(main) != self.events.last().map(main)
    }

    fn split(
        &self,
        limit: usize,
        prev_kv: bool,
        may_part: fn(&Event, &Event) -> bool,
    ) -> Vec<Self> {
        let mut pieces = Vec::new();
        let (mut begin, mut bytes) = (0, 0);
        for (at, event) in self.events.iter().enumerate() {
            let size = event_wire_bytes(event, prev_kv);
            if at > begin && bytes + size >= limit && may_part(&self.events[at - 1], event) {
                pieces.push(Self::new(self.events[begin..at].to_vec()));
                (begin, bytes) = (at, 0);
            }
            bytes += size;
        }
        pieces.push(Self::new(self.events[begin..].to_vec()));
        pieces
    }
}

/// Whether the event has a previous value that is unknown. A put that creates its key has none.
pub(super) fn lacks_prev(event: &Event) -> bool {
    let creates = !event.delete && event.kv.create_revision == event.kv.mod_revision;
    !creates && event.prev == Previous::Unknown
}

/// Bytes of one event as a field of `WatchResponse` (tags below 16 take one byte).
pub(super) fn event_wire_bytes(event: &Event, prev_kv: bool) -> usize {
    let mut bytes = if event.delete { 2 } else { 0 };
    bytes += field_bytes(KvFields::from(&event.kv).encoded_len());
    if let (true, Previous::Known(prev)) = (prev_kv, &event.prev) {
        bytes += field_bytes(KvFields::from(&**prev).encoded_len());
    }
    field_bytes(bytes)
}

fn field_bytes(len: usize) -> usize {
    1 + varint_len(len as u64) + len
}
