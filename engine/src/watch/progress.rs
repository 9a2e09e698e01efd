//! Progress notifications, which guarantee that all events up to a revision have been sent. They
//! share the stream's queue with events, so they cannot overtake one (etcd 15220). If the guarantee
//! does not hold, the notification is dropped, not deferred (etcd 17507).

use crate::watch::hub::Hub;
use crate::watch::queue::State;
use crate::watch::response::{Kind, NO_WATCHER};
use crate::watch::stream::StreamId;

impl Hub {
    /// Handles a client's progress request. Sends one notification for the whole stream if all its
    /// watchers are live or awaited, and none starts at a future revision. Otherwise sends nothing.
    pub fn progress_request(&mut self, stream: StreamId) {
        let Some(slot) = self.stream_slot(stream) else {
            return;
        };
        let it = self.stream(slot);
        if it.watchers.is_empty() || it.behind > it.awaited.len() {
            return;
        }
        if it.floor_max > self.delivered {
            let watchers = it.watchers.values();
            let floors = watchers.map(|&watcher| self.watcher(watcher).floor);
            let floor_max = floors.max().unwrap_or_default();
            self.streams[slot as usize].floor_max = floor_max;
            if floor_max > self.delivered {
                return;
            }
        }
        self.push_progress(slot, NO_WATCHER);
    }

    /// Sends the periodic notifications due at `now_ns` to each watcher that requested them, is
    /// live, and received no events in the last interval.
    pub fn progress_tick(&mut self, now_ns: u64) {
        self.now_ns = self.now_ns.max(now_ns);
        while let Some(&(due_ns, slot)) = self.timers.first() {
            if due_ns > self.now_ns {
                break;
            }
            self.timers.remove(&(due_ns, slot));
            let stream = &mut self.streams[slot as usize];
            stream.due_ns = self.now_ns + stream.period_ns;
            self.timers.insert((stream.due_ns, slot));
            self.notify_stream(slot);
        }
    }

    /// How often [`Hub::progress_tick`] should be called.
    pub fn progress_grain_ns(&self) -> u64 {
        self.settings.progress_interval_ns / 8
    }

    /// When the next [`Hub::progress_tick`] is due, if any timer is set.
    #[cfg(test)]
    pub(super) fn next_progress_ns(&self) -> Option<u64> {
        self.timers.first().map(|(due_ns, _)| *due_ns)
    }

    pub(super) fn start_notices(&mut self, slot: u32, watcher: u32) {
        let stream = &mut self.streams[slot as usize];
        if stream.notify.is_empty() {
            stream.due_ns = self.now_ns + stream.period_ns;
            self.timers.insert((stream.due_ns, slot));
        }
        stream.notify.insert(watcher);
    }

    pub(super) fn stop_notices(&mut self, slot: u32, watcher: u32) {
        let stream = &mut self.streams[slot as usize];
        stream.notify.remove(&watcher);
        if stream.notify.is_empty() {
            self.timers.remove(&(stream.due_ns, slot));
        }
    }

    fn notify_stream(&mut self, slot: u32) {
        // Do not grow the queue of a stream that the client is not reading.
        let full = self.stream(slot).queued_bytes() >= self.settings.stream_bytes;
        for watcher in self.stream(slot).notify.iter().copied().collect::<Vec<_>>() {
            let it = &mut self.watchers[watcher as usize];
            let quiet = std::mem::replace(&mut it.quiet, true);
            let can_promise = it.state == State::Live && it.floor <= self.delivered;
            let watch_id = it.id;
            if quiet && can_promise && !full {
                self.push_progress(slot, watch_id);
            }
        }
    }

    fn push_progress(&mut self, slot: u32, watch_id: i64) {
        self.push(slot, watch_id, self.delivered, Kind::Progress);
    }
}
