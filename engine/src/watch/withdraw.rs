//! Takes from a stream what its caller may no longer read. Called by the server's watch service
//! after a change of users or roles, before it drains the stream.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::event::Event;
use crate::keys::KeyRange;
use crate::watch::hub::Hub;
use crate::watch::response::{Kind, NO_WATCHER, Response};
use crate::watch::stream::StreamId;

impl Hub {
    /// Cancels the watchers of `stream` whose range `may_read` denies, and drops the queued events
    /// that it denies. Those may also be of a watcher that has ended otherwise.
    pub fn withdraw(
        &mut self,
        stream: StreamId,
        may_read: impl Fn(&KeyRange) -> bool,
        reason: &Arc<str>,
    ) {
        let Some(slot) = self.stream_slot(stream) else {
            return;
        };
        let watchers = self.stream(slot).watchers.values().copied();
        let is_denied = |it: &u32| !may_read(self.ranges.range(self.watcher(*it).place.slot));
        for watcher in Vec::from_iter(watchers.filter(is_denied)) {
            let reason = reason.clone();
            self.end(watcher, self.settled, Kind::Failed { reason });
        }

        // A watcher that has lost a response gets only its last one, so that it sees no gap.
        let mut cut = BTreeSet::new();
        let is_denied = |event: &Event| !may_read(&KeyRange::One(event.kv.key.clone()));
        let keeps = |Response { watch_id, kind, .. }: &Response| {
            match kind {
                Kind::Events { batch, .. } if batch.events().iter().any(is_denied) => {
                    cut.insert(*watch_id);
                }
                Kind::Canceled { .. } | Kind::Failed { .. } => {
                    cut.remove(watch_id);
                }
                Kind::Progress if *watch_id == NO_WATCHER => return cut.is_empty(),
                Kind::Created | Kind::Refused { .. } | Kind::Events { .. } | Kind::Progress => {}
            }
            !cut.contains(watch_id)
        };
        let (bytes, events) = self.streams[slot as usize].retain(keeps);
        assert!(cut.is_empty(), "a watcher that loses events has ended");
        self.queued -= bytes;
        self.pending_events -= events;
        self.unblock(slot);
    }
}
