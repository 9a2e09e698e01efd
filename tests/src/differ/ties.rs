//! Normalizes ties in sorted responses. etcd uses Go's unstable sort, so the order of ties, and
//! which of them a limit keeps, varies with the Go release. Used only when comparing with etcd;
//! Stoa servers are compared exactly.

use pb::range_request::SortTarget;
use testkit::client::pb;

/// Puts a range response into canonical form.
pub fn settle(request: &pb::RangeRequest, response: &mut pb::RangeResponse) {
    let target = request.sort_target();
    if target == SortTarget::Key {
        return;
    }
    let kvs = &mut response.kvs;
    if target == SortTarget::Value && request.keys_only {
        // The sort key is not in the response.
        if response.more {
            kvs.fill(pb::KeyValue::default());
        }
        kvs.sort_by(|a, b| a.key.cmp(&b.key));
        return;
    }
    let rank = |kv: &pb::KeyValue| match target {
        SortTarget::Version => (kv.version, None),
        SortTarget::Create => (kv.create_revision, None),
        SortTarget::Mod => (kv.mod_revision, None),
        SortTarget::Key | SortTarget::Value => (0, Some(kv.value.clone())),
    };
    if response.more
        && let Some(last) = kvs.last().map(rank)
    {
        for kv in kvs.iter_mut().filter(|kv| rank(kv) == last) {
            kv.key.clear();
            (kv.create_revision, kv.mod_revision, kv.lease) = (0, 0, 0);
            if target != SortTarget::Value {
                kv.value.clear();
            }
            if target != SortTarget::Version {
                kv.version = 0;
            }
        }
    }
    // Ties are adjacent; reorder only within each run.
    let mut begin = 0;
    while begin < kvs.len() {
        let first = rank(&kvs[begin]);
        let equal = kvs[begin..]
            .iter()
            .take_while(|kv| rank(kv) == first)
            .count()
            .max(1);
        kvs[begin..begin + equal].sort_by(|a, b| a.key.cmp(&b.key));
        begin += equal;
    }
}

/// Applies `tidy` to every range in a transaction, recursively.
pub fn each_range(
    request: &pb::TxnRequest,
    response: &mut pb::TxnResponse,
    tidy: fn(&pb::RangeRequest, &mut pb::RangeResponse),
) {
    use pb::request_op::Request;
    use pb::response_op::Response;
    let ops = match response.succeeded {
        true => &request.success,
        false => &request.failure,
    };
    for (op, response) in ops.iter().zip(&mut response.responses) {
        match (&op.request, &mut response.response) {
            (Some(Request::RequestRange(q)), Some(Response::ResponseRange(a))) => tidy(q, a),
            (Some(Request::RequestTxn(q)), Some(Response::ResponseTxn(a))) => {
                each_range(q, a, tidy);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests;
