//! Accounts for a completed unary call: its latency, its part in the status page, and the log lines
//! of a slow one. These have etcd's messages, so that existing log filters match.

use std::time::{Duration, SystemTime};

use bytes::Bytes;

use super::context::Node;
use super::metadata::Metadata;
use super::method::Method;
use super::phases::Phases;
use super::service::Service;
use super::status::Code;
use super::summary;
use crate::metrics::activity::{Load, SlowRequest};
use crate::metrics::slow_syncs;
use crate::rpc::scan;

pub(super) struct Answered<'a> {
    pub method: Method,
    pub meta: &'a Metadata,
    pub request: &'a Bytes,
    /// Whether the call is sure to change nothing.
    pub is_read: bool,
    pub code: Code,
    pub response_bytes: usize,
    pub phases: &'a Phases,
    pub now_ns: u64,
}

/// A limit of 0 is disabled.
fn reaches(took: Duration, limit: Duration) -> bool {
    !limit.is_zero() && took >= limit
}

impl Answered<'_> {
    pub fn record<S: Service, T>(&self, node: &Node<S, T>) {
        let (method, counters, limits) = (self.method, &node.counters, &node.limits);
        // A call that completes within one executor turn may measure as 0 ns.
        let took_ns = self.phases.took_ns(self.now_ns).max(1);
        counters.took(method, self.code == Code::Ok, took_ns);
        self.sample(node);
        let took = Duration::from_nanos(took_ns);
        let is_slow_apply = reaches(took, limits.warning_apply) && method.request_type().is_some();
        let is_slow = reaches(took, limits.warning_request);
        let is_listed = counters.activity.is_among_slowest(took_ns) && !method.waits();
        if is_slow_apply {
            counters.slow.inc();
        }
        let is_logged = (is_slow_apply || is_slow) && node.slow_log.admit(took, method.name());
        if !(is_logged || is_listed) {
            return;
        }
        let user = node.service.user(self.meta).unwrap_or_default();
        let slow = SlowRequest {
            ended: SystemTime::now(),
            took,
            method: method.name(),
            code: self.code.label(),
            request: summary::content(method, self.request),
            user: summary::printable(user.as_bytes()),
            remote: self.meta.from.map(|it| it.to_string()).unwrap_or_default(),
            phases: self.phases.describe(self.now_ns),
        };
        if is_logged && is_slow_apply {
            self.log_slow_apply(&slow, limits.warning_apply);
        }
        if is_logged && is_slow {
            self.log_stats(&slow);
        }
        if is_listed {
            counters.activity.note_slow(slow);
        }
    }

    fn sample<S: Service, T>(&self, node: &Node<S, T>) {
        let activity = &node.counters.activity;
        let bytes = self.request.len() + self.response_bytes;
        if let Some(weight) = activity.select(self.now_ns, bytes)
            && let Some(key) = scan::first_key(self.method, self.request)
        {
            let (reads, writes) = match self.is_read {
                true => (weight, 0),
                false => (0, weight),
            };
            let bytes = weight * bytes as u64;
            activity.count(
                key,
                Load {
                    reads,
                    writes,
                    bytes,
                },
            );
        }
    }

    fn log_slow_apply(&self, slow: &SlowRequest, limit: Duration) {
        let prefix = match self.method {
            Method::KvRange => "read-only range ",
            _ => "",
        };
        tracing::warn!(
            took = ?slow.took,
            "expected-duration" = ?limit,
            prefix,
            request = slow.request,
            response = slow.code,
            method = slow.method,
            user = slow.user,
            remote = slow.remote,
            "response size" = self.response_bytes,
            phases = slow.phases,
            "slow-wal-sync" = slow_syncs::longest(slow.took).map(tracing::field::debug),
            "apply request took too long"
        );
    }

    fn log_stats(&self, slow: &SlowRequest) {
        tracing::warn!(
            "time spent" = ?slow.took,
            remote = slow.remote,
            "response type" = format!("/{}/{}", self.method.service(), slow.method),
            "request size" = self.request.len(),
            "response size" = self.response_bytes,
            "request content" = slow.request,
            "response code" = slow.code,
            user = slow.user,
            phases = slow.phases,
            "slow-wal-sync" = slow_syncs::longest(slow.took).map(tracing::field::debug),
            "request stats"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_request_threshold_and_zero_disables() {
        let limit = Duration::from_millis(100);
        assert!(!reaches(limit - Duration::from_nanos(1), limit));
        assert!(reaches(limit, limit));
        assert!(!reaches(limit, Duration::ZERO));
    }
}
