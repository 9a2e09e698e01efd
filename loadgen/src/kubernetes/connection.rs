//! A client that sends each call to the next endpoint, as etcd's Go client does.

use std::cell::Cell;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use proto::etcdserverpb as pb;

use crate::client::calls::paths;
use crate::client::{Channel, Options, Slot, Status, Stream};

pub const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long an unmeasured call is retried after its first failure.
const RETRY_LIMIT: Duration = Duration::from_secs(30);

/// The pause between attempts to reach an endpoint that has failed.
const PROBE_EVERY: Duration = Duration::from_secs(1);

struct Endpoint {
    slot: Slot,
    is_down: Cell<bool>,
}

/// Task that waits for an endpoint to serve again.
async fn probe(endpoint: Weak<Endpoint>) {
    loop {
        tokio::time::sleep(PROBE_EVERY).await;
        let Some(endpoint) = endpoint.upgrade() else {
            return;
        };
        let status = endpoint
            .slot
            .call(async |it| it.status(&pb::StatusRequest {}).await)
            .await;
        if status.is_ok_and(|it| it.leader != 0) {
            return endpoint.is_down.set(false);
        }
    }
}

pub struct Connection {
    endpoints: Vec<Rc<Endpoint>>,
    next: Cell<usize>,
}

impl Connection {
    /// Begins with the endpoint that `first` selects round-robin.
    pub fn new(options: &Options, first: usize) -> Connection {
        let count = options.parsed_endpoints().map_or(1, |all| all.len());
        let endpoint = |number| {
            Rc::new(Endpoint {
                slot: Slot::fixed(options, number),
                is_down: Cell::new(false),
            })
        };
        Connection {
            endpoints: (0..count).map(endpoint).collect(),
            next: Cell::new(first),
        }
    }

    pub async fn call<T>(
        &self,
        call: impl AsyncFnOnce(Channel) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let (next, count) = (self.next.get(), self.endpoints.len());
        let used = (next..next + count)
            .find(|it| !self.endpoints[it % count].is_down.get())
            .unwrap_or(next);
        self.next.set(used + 1);
        let endpoint = &self.endpoints[used % count];
        let as_in_go = async |channel: Channel| {
            channel.probe_bandwidth();
            call(channel).await
        };
        let result = endpoint.slot.call(as_in_go).await;
        match result.as_ref().map_err(|status| status.code) {
            Err(Status::UNAVAILABLE | Status::DEADLINE_EXCEEDED)
                if count > 1 && !endpoint.is_down.replace(true) =>
            {
                tokio::task::spawn_local(probe(Rc::downgrade(endpoint)));
            }
            // A new connection replaces an expired token.
            Err(Status::UNAUTHENTICATED) => endpoint.slot.close(),
            _ => {}
        }
        result
    }

    /// Like kube-apiserver's watches, it requires a leader.
    pub async fn watch(
        &self,
        request: pb::WatchCreateRequest,
    ) -> Result<Stream<pb::WatchResponse>, Status> {
        self.call(async |channel| {
            channel.require_leader(Some(paths::WATCH));
            channel.watch(request)
        })
        .await
    }

    pub async fn range(&self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        self.call(async |channel| channel.range(request).await)
            .await
    }

    pub async fn txn(&self, request: &pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        self.call(async |channel| channel.txn(request).await).await
    }

    pub async fn grant(&self, ttl: i64) -> Result<i64, Status> {
        Ok(self
            .call(async |channel| channel.grant(ttl).await)
            .await?
            .id)
    }

    pub async fn status(&self) -> Result<pb::StatusResponse, Status> {
        self.call(async |channel| channel.status(&pb::StatusRequest {}).await)
            .await
    }

    /// Returns false if the store was compacted that far already.
    pub async fn compact(&self, revision: i64, physical: bool) -> Result<bool, Status> {
        let request = pb::CompactionRequest { revision, physical };
        match self
            .call(async |channel| channel.compact(&request).await)
            .await
        {
            Err(status) if status.code == Status::OUT_OF_RANGE => Ok(false),
            compacted => compacted.map(|_| true),
        }
    }

    /// The next calls connect anew.
    pub fn close(&self) {
        self.endpoints.iter().for_each(|it| it.slot.close());
    }
}

/// Repeats an unmeasured call through an election or a restart.
pub async fn retry<T>(call: impl AsyncFn() -> Result<T, Status>) -> Result<T, Status> {
    let mut failed_at = None;
    loop {
        let result = call().await;
        let may_pass = result.as_ref().is_err_and(is_transient);
        if !may_pass || failed_at.get_or_insert_with(Instant::now).elapsed() > RETRY_LIMIT {
            return result;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Whether the same call may succeed later.
pub fn is_transient(status: &Status) -> bool {
    match status.code {
        Status::RESOURCE_EXHAUSTED => status.message.contains("too many requests"),
        // etcd reports a proposal that an election dropped as `UNKNOWN`.
        Status::UNAVAILABLE | Status::UNKNOWN => true,
        Status::DEADLINE_EXCEEDED | Status::UNAUTHENTICATED => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overload_is_retried_but_nospace_is_not() {
        let busy = "etcdserver: too many requests";
        let full = "etcdserver: mvcc: database space exceeded";
        assert!(is_transient(&Status::new(Status::RESOURCE_EXHAUSTED, busy)));
        assert!(is_transient(&Status::unavailable("gone")));
        assert!(!is_transient(&Status::new(
            Status::RESOURCE_EXHAUSTED,
            full
        )));
    }
}
