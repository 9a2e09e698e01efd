//! Watch requests and responses, independent of the wire format. The server's watch service builds
//! the requests, and the hub builds the responses.

use std::borrow::Cow;
use std::sync::Arc;

use crate::keys::KeyRange;
use crate::watch::batch::EventBatch;

/// The watch id of a response that belongs to no watcher: a refused create, or a progress notice
/// for a whole stream.
pub(super) const NO_WATCHER: i64 = -1;

/// Kinds of changes a watcher does not want.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Filters {
    pub no_put: bool,
    pub no_delete: bool,
}

impl Filters {
    /// Whether a delete, or a put if `delete` is false, passes the filters.
    pub fn admits(self, delete: bool) -> bool {
        if delete {
            !self.no_delete
        } else {
            !self.no_put
        }
    }

    /// A distinct index in `0..4` for each combination.
    pub(super) fn class(self) -> usize {
        usize::from(self.no_put) | usize::from(self.no_delete) << 1
    }

    /// Filters that exclude only what both `self` and `other` exclude.
    pub(super) fn common(self, other: Self) -> Self {
        Self {
            no_put: self.no_put && other.no_put,
            no_delete: self.no_delete && other.no_delete,
        }
    }
}

/// A request for a new watcher, as etcd's `WatchCreateRequest`.
#[derive(Clone, Debug)]
pub struct CreateRequest {
    /// The keys to watch. An empty range is rejected.
    pub range: KeyRange,
    /// The first revision to send. 0 starts after the current revision; negative values are
    /// rejected.
    pub start_revision: i64,
    pub filters: Filters,
    /// Send the state before each change.
    pub prev_kv: bool,
    /// Send a progress notice after each interval without events.
    pub progress_notify: bool,
    /// Split large responses.
    pub fragment: bool,
    /// The requested id, or 0 to have one assigned.
    pub watch_id: i64,
}

impl CreateRequest {
    /// Everything in `range` from `start_revision`, with all options off.
    pub fn new(range: KeyRange, start_revision: i64) -> Self {
        Self {
            range,
            start_revision,
            filters: Filters::default(),
            prev_kv: false,
            progress_notify: false,
            fragment: false,
            watch_id: 0,
        }
    }
}

/// One message of a watch stream.
#[derive(Clone, Debug)]
pub struct Response {
    /// The watcher, or -1.
    pub watch_id: i64,
    /// The events' own revision for live events, the store's for catch-up, and 0 for a cancellation
    /// due to compaction.
    pub header_revision: i64,
    pub kind: Kind,
}

/// The content of a [`Response`].
#[derive(Clone, Debug)]
pub enum Kind {
    /// `created`: the first response of a watcher.
    Created,
    /// The create request was rejected: `created` and `canceled` are both set, with watch id -1.
    Refused {
        /// etcd's `cancel_reason`.
        reason: Cow<'static, str>,
    },
    /// `canceled`: the last response of a watcher.
    Canceled {
        /// The compaction revision if compaction cancelled the watcher; otherwise 0.
        compact_revision: i64,
    },
    /// `canceled`: the last response of a watcher whose history cannot be read, or whose caller
    /// may no longer read its keys.
    Failed { reason: Arc<str> },
    /// Events. A revision is never split across responses except by fragmentation.
    Events {
        /// The changes, shared with other watchers that get the same ones.
        batch: Arc<EventBatch>,
        /// Whether the state before each change is to be sent.
        prev_kv: bool,
        /// More fragments of this response follow.
        fragment: bool,
    },
    /// All events up to the header's revision have been sent.
    Progress,
}

impl Response {
    pub fn event_count(&self) -> usize {
        match &self.kind {
            Kind::Events { batch, .. } => batch.events().len(),
            _ => 0,
        }
    }

    /// Approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        const ENVELOPE_BYTES: usize = 64;
        match &self.kind {
            Kind::Events { batch, prev_kv, .. } => ENVELOPE_BYTES + batch.wire_bytes(*prev_kv),
            Kind::Refused { reason } => ENVELOPE_BYTES + reason.len(),
            Kind::Failed { reason } => ENVELOPE_BYTES + reason.len(),
            Kind::Created | Kind::Canceled { .. } | Kind::Progress => ENVELOPE_BYTES,
        }
    }

    /// Whether it has the events of several revisions.
    pub fn has_revisions(&self) -> bool {
        matches!(&self.kind, Kind::Events { batch, .. } if batch.has_revisions())
    }
}
