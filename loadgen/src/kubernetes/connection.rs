//! A connection that moves on to the next endpoint when its own fails.

use std::cell::Cell;
use std::time::{Duration, Instant};

use proto::etcdserverpb as pb;

use crate::client::{Channel, Options, Slot, Status};

pub const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long an unmeasured call is retried after its first failure.
const RETRY_LIMIT: Duration = Duration::from_secs(30);

pub struct Connection {
    channels: Vec<Slot>,
    current: Cell<usize>,
}

impl Connection {
    /// Begins with the endpoint that `first` selects round-robin.
    pub fn new(options: &Options, first: usize) -> Connection {
        let count = options.parsed_endpoints().map_or(1, |all| all.len());
        let channels = (first..first + count).map(|number| Slot::fixed(options, number));
        Connection {
            channels: channels.collect(),
            current: Cell::new(0),
        }
    }

    pub async fn call<T>(
        &self,
        call: impl AsyncFnOnce(Channel) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let used = self.current.get();
        let result = self.channels[used].call(call).await;
        match result.as_ref().map_err(|status| status.code) {
            Err(Status::UNAVAILABLE | Status::DEADLINE_EXCEEDED) if self.current.get() == used => {
                self.current.set((used + 1) % self.channels.len());
            }
            // A new connection replaces an expired token.
            Err(Status::UNAUTHENTICATED) => self.channels[used].close(),
            _ => {}
        }
        result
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

    /// The next call connects anew, to the first endpoint.
    pub fn close(&self) {
        self.channels.iter().for_each(Slot::close);
        self.current.set(0);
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
