//! Reads watches and snapshots, and reports their refusals as a unary call does.

use std::io::Write;
use std::time::Duration;

use testkit::client::{Client, Receiver, Sender, Status, create, pb};
use testkit::limit::WAIT_TIMEOUT;

pub const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";

/// Writes a whole snapshot to `file`, and returns its size.
pub async fn save_snapshot(client: &Client, mut file: impl Write) -> Result<usize, Status> {
    let mut parts: Receiver<pb::SnapshotResponse> = client
        .server_stream(SNAPSHOT, &pb::SnapshotRequest {})
        .await?;
    let mut bytes = 0;
    while let Some(part) = parts.next().await? {
        file.write_all(&part.blob).unwrap();
        bytes += part.blob.len();
    }
    Ok(bytes)
}

pub struct Watcher {
    _requests: Sender<pb::WatchRequest>,
    responses: Receiver<pb::WatchResponse>,
}

impl Watcher {
    /// Returns once the watch is created.
    pub async fn open(client: &Client, watch: pb::WatchCreateRequest) -> Result<Self, Status> {
        let (mut requests, responses) = client.watch().await?;
        requests.send(&create(watch))?;
        let mut watcher = Self {
            _requests: requests,
            responses,
        };
        watcher.events(WAIT_TIMEOUT).await?;
        Ok(watcher)
    }

    /// The events of the next response; none if it takes longer than `limit`.
    pub async fn events(&mut self, limit: Duration) -> Result<Vec<pb::Event>, Status> {
        let response = self.responses.next_within(limit).await?.unwrap_or_default();
        let message = match (response.canceled, response.compact_revision) {
            (false, _) => return Ok(response.events),
            (true, 0) => format!("watch cancelled: {}", response.cancel_reason),
            (true, _) => "watch cancelled: its revision has been compacted".to_owned(),
        };
        Err(Status { code: 1, message })
    }
}
