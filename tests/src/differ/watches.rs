//! Drains a session's watches to a point at which servers can be compared.
//!
//! Every stream has a watch on a marker key. The event for a put of that key follows all earlier
//! events on the stream, so reading up to it drains the stream. This holds only for synced watches,
//! so a historical watch is awaited when it is created.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use testkit::client::{self, Status, pb};
use testkit::page::page;

use super::outcome::Outcome;
use super::session::{LIMIT, Session};
use super::step::{WATCH, plain};

/// Number of watch streams. Watches with a future start use the last one, since they suppress
/// progress notifications on their stream.
pub const WATCH_STREAMS: usize = 4;

/// The outcome of a progress request that gets no response.
pub(super) const NO_NOTICE: &str = "no notice";

/// The marker key.
pub const SETTLED: &[u8] = b"\xfe/settled";

/// The id of each stream's marker watch.
const SETTLING: i64 = 1_000_000;

/// The id of a temporary barrier watch (see `Session::answered`).
const PASSING: i64 = SETTLING + 1;

/// Polling interval while a historical watch catches up.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Session {
    /// Creates the marker watch on every stream.
    pub(super) async fn watch_settling(&mut self) -> Result<(), Status> {
        for stream in 0..self.streams.len() {
            let create = pb::WatchCreateRequest {
                key: Bytes::from_static(SETTLED),
                watch_id: SETTLING,
                filters: vec![1],
                ..Default::default()
            };
            let outcome = self.watch(stream, &create).await;
            self.watches.remove(&(stream, SETTLING));
            if let Outcome::Refused(status) = outcome {
                return Err(status);
            }
        }
        Ok(())
    }

    /// Creates a watch and returns the server's response.
    pub async fn watch(&mut self, stream: usize, create: &pb::WatchCreateRequest) -> Outcome {
        let request = client::create(create.clone());
        if let Err(status) = self.streams[stream].requests.send(&request) {
            return Outcome::Refused(status);
        }
        loop {
            match self.next(stream).await {
                Err(status) => return Outcome::Refused(status),
                Ok(response) if response.created => {
                    if !response.canceled {
                        let at = (stream, response.watch_id);
                        self.last.remove(&at);
                        self.watches.insert(at, create.clone());
                    }
                    return Outcome::of(WATCH, Ok(response));
                }
                Ok(response) => self.note(stream, response),
            }
        }
    }

    /// Cancels a watch and returns the server's response, if one is expected.
    pub async fn cancel(&mut self, stream: usize, id: i64) -> Outcome {
        let known = self.watches.contains_key(&(stream, id));
        if let Err(status) = self.streams[stream].requests.send(&client::cancel(id)) {
            return Outcome::Refused(status);
        }
        if !known {
            // An unknown id gets no response; an unexpected one shows up at the next settle.
            return Outcome::word("no such watch");
        }
        loop {
            match self.next(stream).await {
                Err(status) => return Outcome::Refused(status),
                Ok(response) if response.canceled && response.watch_id == id => {
                    self.watches.remove(&(stream, id));
                    return Outcome::of(WATCH, Ok(response));
                }
                Ok(response) => self.note(stream, response),
            }
        }
    }

    /// Requests progress and reports the notifications that arrive, if any.
    pub async fn progress(&mut self, stream: usize) -> Outcome {
        if let Err(status) = self.answered(stream).await {
            return Outcome::Refused(status);
        }
        self.streams[stream].notices.clear();
        if let Err(status) = self.streams[stream].requests.send(&client::progress()) {
            return Outcome::Refused(status);
        }
        if let Err(status) = self.answered(stream).await {
            return Outcome::Refused(status);
        }
        let notices = std::mem::take(&mut self.streams[stream].notices);
        match notices.as_slice() {
            [] => Outcome::word(NO_NOTICE),
            [one] => Outcome::Message(WATCH, one.clone()),
            more => Outcome::word(format!("{} notices", more.len())),
        }
    }

    /// Waits until all earlier requests on a stream are processed. Requests run in order and a
    /// create always gets a response, so it serves as a barrier.
    async fn answered(&mut self, stream: usize) -> Result<(), Status> {
        let create = pb::WatchCreateRequest {
            key: Bytes::from_static(SETTLED),
            watch_id: PASSING,
            filters: vec![0, 1],
            ..Default::default()
        };
        for outcome in [
            self.watch(stream, &create).await,
            self.cancel(stream, PASSING).await,
        ] {
            if let Outcome::Refused(status) = outcome {
                return Err(status);
            }
        }
        Ok(())
    }

    /// Drains every stream up to `revision`, at which [`SETTLED`] was put.
    pub async fn settle(&mut self, revision: i64) {
        for stream in 0..self.streams.len() {
            while self.streams[stream].settled < revision {
                match self.next(stream).await {
                    Ok(response) => self.note(stream, response),
                    Err(status) => {
                        let fault = format!("stream {stream} is not told of {revision}: {status}");
                        self.faults.push(fault);
                        return;
                    }
                }
            }
        }
    }

    /// Waits until a historical watch has caught up or, if `ends`, was cancelled.
    pub async fn caught_up(&mut self, at: (usize, i64), ends: bool) {
        let result = match self.party.is_etcd {
            _ if ends => self.ended(at).await,
            true => self.etcd_caught_up().await,
            false => self.notified(at.0).await,
        };
        if let Err(why) = result {
            self.faults
                .push(format!("watch {at:?} from the past: {why}"));
        }
    }

    /// Waits until no watch on these streams lags. A Stoa watch falls behind once its stream has 8
    /// MiB unread.
    pub async fn all_up(&mut self, streams: &[usize]) {
        if self.party.is_etcd {
            return;
        }
        for stream in streams {
            if let Err(why) = self.notified(*stream).await {
                let fault = format!("stream {stream} does not come up: {why}");
                self.faults.push(fault);
            }
        }
    }

    async fn ended(&mut self, at: (usize, i64)) -> Result<(), String> {
        while self.watches.contains_key(&at) {
            let response = self.next(at.0).await.map_err(|e| e.to_string())?;
            self.note(at.0, response);
        }
        Ok(())
    }

    /// Waits for a progress notification, which Stoa sends once all the stream's watches have
    /// caught up.
    async fn notified(&mut self, stream: usize) -> Result<(), String> {
        let end = tokio::time::Instant::now() + LIMIT;
        while tokio::time::Instant::now() < end {
            let sent = self.streams[stream].requests.send(&client::progress());
            sent.map_err(|e| e.to_string())?;
            let soon = tokio::time::Instant::now() + POLL_INTERVAL;
            while let Ok(next) = tokio::time::timeout_at(soon, self.next(stream)).await {
                self.note(stream, next.map_err(|e| e.to_string())?);
                if self.streams[stream].notices.pop().is_some() {
                    // Discard the responses to repeated requests, so that the next wait does not
                    // see them.
                    self.answered(stream).await.map_err(|e| e.to_string())?;
                    self.streams[stream].notices.clear();
                    return Ok(());
                }
            }
        }
        Err("no progress".into())
    }

    /// Polls etcd's slow-watcher metric, since it may report no progress (see `known::STALLED`).
    async fn etcd_caught_up(&mut self) -> Result<(), String> {
        let end = tokio::time::Instant::now() + LIMIT;
        while tokio::time::Instant::now() < end {
            let (_, page) = page(self.party.addr, "/metrics").map_err(|e| e.to_string())?;
            let mut lines = page.lines();
            if lines.any(|l| l.trim_end() == "etcd_debugging_mvcc_slow_watcher_total 0") {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err("etcd counts it among the slow ones".into())
    }

    async fn next(&mut self, stream: usize) -> Result<pb::WatchResponse, Status> {
        let next = self.streams[stream].responses.recv();
        match tokio::time::timeout(LIMIT, next).await {
            Ok(Some(Ok(mut response))) => {
                plain(&mut response.header);
                Ok(response)
            }
            Ok(Some(Err(status))) => Err(Status::transport(format!("ended by {status}"))),
            Ok(None) => Err(Status::transport("the watch stream ended")),
            Err(_) => Err(Status::transport("the watch stream is silent")),
        }
    }

    /// Checks that revisions are ordered and that only fragments split one across responses.
    fn check_order(&mut self, at: (usize, i64), response: &pb::WatchResponse) {
        let revisions = || {
            let kvs = response.events.iter().filter_map(|e| e.kv.as_ref());
            kvs.map(|kv| kv.mod_revision)
        };
        let (last, more) = self.last.get(&at).copied().unwrap_or_default();
        let least = if more { last } else { last + 1 };
        if revisions().any(|r| r < least) || !revisions().is_sorted() {
            let fault = format!("watch {at:?}: told of {least} and more, then {response:.500?}");
            self.faults.push(fault);
        }
        if let Some(revision) = revisions().next_back() {
            self.last.insert(at, (revision, response.fragment));
        }
    }

    /// Records an unsolicited response.
    fn note(&mut self, stream: usize, mut response: pb::WatchResponse) {
        let id = response.watch_id;
        if id == SETTLING {
            let kvs = response.events.iter().filter_map(|e| e.kv.as_ref());
            let last = kvs.map(|kv| kv.mod_revision).max().unwrap_or_default();
            self.streams[stream].settled = self.streams[stream].settled.max(last);
            return;
        }
        if id == -1 && !response.canceled {
            let bytes = Bytes::from(response.encode_to_vec());
            self.streams[stream].notices.push(bytes);
            return;
        }
        if !response.events.is_empty() {
            // Other watches may see the marker key before or after the marker watch does.
            let is_own = |e: &pb::Event| e.kv.as_ref().is_some_and(|kv| kv.key == SETTLED);
            response.events.retain(|e| !is_own(e));
            if response.events.is_empty() && !response.fragment && !response.canceled {
                return;
            }
        }
        let lives = self.watches.contains_key(&(stream, id));
        // etcd sends a second cancellation when a watch that was already compacted is cancelled.
        if !lives && response.canceled && response.events.is_empty() {
            return;
        }
        if !lives {
            let fault = format!("stream {stream}: news for a watch that is not: {response:?}");
            self.faults.push(fault);
        }
        if response.canceled {
            self.watches.remove(&(stream, id));
        }
        self.check_order((stream, id), &response);
        self.told.entry((stream, id)).or_default().push(response);
    }
}
