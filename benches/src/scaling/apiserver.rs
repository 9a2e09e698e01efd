//! Updates objects and watches them as kube-apiserver does, with the headers of etcd's Go client.

use std::sync::LazyLock;

use bytes::Bytes;
use futures::future::try_join_all;
use loadgen::client::calls;
use testkit::client::{Client, Receiver, Sender, create, pb, put_op, range_op};
use testkit::limit::WAIT_TIMEOUT;

use crate::Failure;

/// Go sends the microseconds that a call has left, so each call adds an entry to HPACK's table.
/// These are more than that table holds, and long enough for a server under valgrind.
static TIMEOUTS: LazyLock<Vec<String>> =
    LazyLock::new(|| (0..1000).map(|n| format!("99999{n:03}u")).collect());

pub struct Apiserver {
    client: Client,
    /// Each key with its `mod_revision`.
    objects: Vec<(Bytes, i64)>,
    calls: usize,
    value: Bytes,
    /// Keeps the watch open.
    _requests: Sender<pb::WatchRequest>,
    events: Receiver<pb::WatchResponse>,
}

impl Apiserver {
    /// Writes `keys`, and watches their `prefix`.
    pub async fn start(
        client: Client,
        prefix: &str,
        keys: &[String],
        value: Bytes,
    ) -> Result<Self, Failure> {
        let write = async |key: &String| {
            let header = client.put_pair(key.as_str(), value.to_vec()).await?.header;
            let revision = header.unwrap_or_default().revision;
            Ok::<_, Failure>((Bytes::from(key.clone()), revision))
        };
        let objects = try_join_all(keys.iter().map(write)).await?;
        let watcher = with_headers(&client, ("hasleader", "true"));
        let (mut requests, mut events) = watcher.watch().await?;
        requests.send(&create(pb::WatchCreateRequest {
            key: prefix.to_owned().into(),
            range_end: calls::prefix_end(prefix),
            start_revision: objects.iter().map(|it| it.1 + 1).max().unwrap_or(0),
            progress_notify: true,
            prev_kv: true,
            ..Default::default()
        }))?;
        next(&mut events).await?;
        Ok(Self {
            client,
            objects,
            calls: 0,
            value,
            _requests: requests,
            events,
        })
    }

    /// Swaps all objects at once, and waits for their events. Returns their number.
    pub async fn round(&mut self) -> Result<usize, Failure> {
        let numbered = self.objects.iter_mut().zip(self.calls..);
        try_join_all(numbered.map(|(object, call)| swap(&self.client, object, &self.value, call)))
            .await?;
        self.calls += self.objects.len();
        let mut received = 0;
        while received < self.objects.len() {
            let events = next(&mut self.events).await?.events;
            if events.iter().any(|it| it.prev_kv.is_none()) {
                return Err("an event lacks the previous value".into());
            }
            received += events.len();
        }
        Ok(received)
    }
}

async fn swap(
    client: &Client,
    object: &mut (Bytes, i64),
    value: &Bytes,
    call: usize,
) -> Result<(), Failure> {
    let (key, revision) = object;
    let request = pb::TxnRequest {
        compare: vec![calls::unchanged(key, *revision)],
        success: vec![put_op(calls::put(key.clone(), value.clone()))],
        failure: vec![range_op(calls::read(key.clone()))],
    };
    let client = with_headers(client, ("grpc-timeout", &TIMEOUTS[call % TIMEOUTS.len()]));
    let response = client.txn(&request).await?;
    if !response.succeeded {
        return Err("a swap found another revision".into());
    }
    *revision = response.header.unwrap_or_default().revision;
    Ok(())
}

/// The same connection, with the headers of every call and one `more`.
fn with_headers(client: &Client, more: (&'static str, &'static str)) -> Client {
    client.clone().with_metadata(&[
        ("user-agent", "grpc-go/1.83.2"),
        ("grpc-accept-encoding", "gzip"),
        more,
        ("client-api-version", "3.7"),
    ])
}

async fn next(events: &mut Receiver<pb::WatchResponse>) -> Result<pb::WatchResponse, Failure> {
    let response = events.next_within(WAIT_TIMEOUT).await?;
    Ok(response.ok_or("a watch has ended or stands still")?)
}
