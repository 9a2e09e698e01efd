//! Follows all changes of a cluster's keys, in whole revisions and without a gap.

use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use client::{Keep, Status, Transport};
use futures::FutureExt;
use futures::future::RemoteHandle;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::mvccpb::Event;
use runtime::executor::spawn_scheduled;
use runtime::timer::Sleep;
use server::net::outgoing::within;
use server::rpc::method::Method;

use super::cluster::{Remote, start};
use super::error::is_transient;

/// After this silence the member has to show that it is not cut off.
const SILENT_MAX: Duration = Duration::from_secs(2);

const RETRY_AFTER: Duration = Duration::from_millis(500);

/// A batch takes further responses that have arrived until it has this size.
const BATCH_BYTES: usize = 1 << 20;

/// The events of one revision, in the order of their sub-revisions.
#[derive(Clone, Debug, PartialEq)]
pub struct Revision {
    pub number: i64,
    pub events: Vec<Event>,
}

type Batch = Result<Vec<Revision>, Status>;

/// A watch of all keys that resumes on another member if its own fails.
pub struct Changes {
    batches: flume::Receiver<Batch>,
    _task: RemoteHandle<()>,
}

impl Changes {
    /// Follows the changes after the revision `last`.
    pub fn after(remote: Rc<Remote>, last: i64) -> Self {
        let (out, batches) = flume::bounded(1);
        let watcher = Watcher { remote, last, out };
        let (task, _task) = watcher.run().remote_handle();
        drop(spawn_scheduled(task));
        Self { batches, _task }
    }

    /// Waits for one or more revisions. Dropping the future loses nothing.
    ///
    /// # Errors
    /// After a transient error the changes go on. `OUT_OF_RANGE` if the next revision is compacted
    /// or the cluster has gone back, which like any other error ends them.
    pub async fn next(&self) -> Batch {
        let ended = |_| Status::new(Status::ABORTED, "the watch has ended");
        self.batches.recv_async().await.map_err(ended)?
    }
}

struct Watcher {
    remote: Rc<Remote>,
    /// The last revision that was sent to `out`.
    last: i64,
    out: flume::Sender<Batch>,
}

impl Watcher {
    async fn run(mut self) {
        loop {
            let Err(status) = self.watch().await;
            let goes_on = is_transient(&status);
            if self.out.send_async(Err(status)).await.is_err() || !goes_on {
                return;
            }
            Sleep::new(RETRY_AFTER).await;
        }
    }

    async fn watch(&mut self) -> Result<Infallible, Status> {
        loop {
            let current = self.remote.revision().await?;
            if current < self.last {
                let text = format!("the cluster is at revision {current}, before {}", self.last);
                return Err(Status::new(Status::OUT_OF_RANGE, text));
            }
            // Older releases of etcd accept a watch from the compacted revision, but have lost its
            // deletes.
            if self.remote.is_compacted(self.last.max(1)).await? {
                return Err(compacted(self.last + 1));
            }
            let link = self.remote.link().await?;
            if let Err(status) = self.watch_on(&link).await {
                self.remote.leave_after(&link, &status);
                return Err(status);
            }
        }
    }

    /// Returns once calls have moved to another connection.
    async fn watch_on(&mut self, link: &Rc<Transport>) -> Result<(), Status> {
        // Without fragments, which take etcd quadratic time. One response may then hold 1,000
        // revisions, so it is read in parts.
        let create = pb::WatchCreateRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            start_revision: self.last + 1,
            ..pb::WatchCreateRequest::default()
        };
        let request_union = Some(RequestUnion::CreateRequest(create));
        let request = pb::WatchRequest { request_union };
        let mut body = start(link, Method::Watch, &request, Keep::Fields)?;
        let mut batch = Vec::new();
        while self.remote.uses(link) {
            let Ok(first) = within(SILENT_MAX, body.next_fields().map(Ok)).await else {
                self.remote.revision().await?;
                continue;
            };
            let (mut bytes, mut is_whole) = self.gather(first?, &mut batch)?;
            while bytes < BATCH_BYTES
                && let Some(more) = body.next_fields().now_or_never()
            {
                let more = self.gather(more?, &mut batch)?;
                (bytes, is_whole) = (bytes + more.0, more.1);
            }
            let unfinished = batch.pop_if(|_| !is_whole);
            if let Some(newest) = batch.last() {
                self.last = newest.number;
                // The receiver is dropped together with this task.
                let _ = self.out.send_async(Ok(batch)).await;
            }
            batch = Vec::from_iter(unfinished);
        }
        Ok(())
    }

    /// Adds the events of a response's part to `batch`. Returns their size, and whether it ends.
    fn gather(
        &self,
        response: Option<(pb::WatchResponse, bool)>,
        batch: &mut Vec<Revision>,
    ) -> Result<(usize, bool), Status> {
        let (response, is_last) =
            response.ok_or_else(|| Status::unavailable("the server ended the watch"))?;
        if response.compact_revision > 0 {
            return Err(compacted(self.last + 1));
        }
        // The reason may come in the next part.
        if response.canceled && is_last || !response.cancel_reason.is_empty() {
            let code = match response.cancel_reason.contains("permission denied") {
                true => Status::PERMISSION_DENIED,
                false => Status::UNAVAILABLE,
            };
            return Err(Status::new(code, response.cancel_reason));
        }
        let bytes = prost::Message::encoded_len(&response);
        for event in response.events {
            let number = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            let next = batch.last().map_or(self.last, |it| it.number) + 1;
            match batch.last_mut() {
                Some(newest) if newest.number == number => newest.events.push(event),
                _ if number == next => batch.push(Revision {
                    number,
                    events: vec![event],
                }),
                _ => {
                    let text = format!("the watch sent revision {number} in place of {next}");
                    return Err(Status::new(Status::OUT_OF_RANGE, text));
                }
            }
        }
        Ok((bytes, is_last))
    }
}

fn compacted(revision: i64) -> Status {
    let text = format!("revision {revision} was compacted before it could be read");
    Status::new(Status::OUT_OF_RANGE, text)
}
