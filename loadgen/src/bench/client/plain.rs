//! Encodes plain puts, gets and swaps without allocating, and reads what a swap must know of its
//! response. All clients of a thread use one buffer, which therefore stays in the CPU's cache.

use std::cell::RefCell;

use bytes::{Bytes, BytesMut};
use prost::Message;
use proto::etcdserverpb as pb;

use crate::client::frame;

/// A `PutRequest` or a `RangeRequest`: a field that is not set is not sent.
#[derive(Message)]
pub struct Plain {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub value: Vec<u8>,
    #[prost(bool, tag = "7")]
    pub serializable: bool,
}

/// A `TxnRequest` that puts a key unless that has changed.
#[derive(Message)]
struct Swap {
    #[prost(message, required, tag = "1")]
    compare: Unchanged,
    #[prost(message, required, tag = "2")]
    success: PutOp,
}

/// A `Compare` for equality.
#[derive(Message)]
struct Unchanged {
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(bytes = "vec", tag = "3")]
    key: Vec<u8>,
    #[prost(int64, required, tag = "6")]
    mod_revision: i64,
}

/// A `RequestOp`.
#[derive(Message)]
struct PutOp {
    #[prost(message, required, tag = "2")]
    put: Plain,
}

/// The fields with which a `TxnResponse` begins.
#[derive(Message)]
struct Swapped {
    #[prost(message, required, tag = "1")]
    header: pb::ResponseHeader,
    #[prost(bool, tag = "2")]
    succeeded: bool,
}

thread_local! {
    static SCRATCH: RefCell<(Swap, BytesMut)> = RefCell::default();
}

/// With `mod_revision`, the request is a swap with the put that `fill` makes.
pub fn encode(mod_revision: Option<i64>, fill: impl FnOnce(&mut Plain)) -> Bytes {
    SCRATCH.with_borrow_mut(|(swap, buffer)| {
        let request = &mut swap.success.put;
        request.clear();
        fill(request);
        let Some(mod_revision) = mod_revision else {
            return frame(buffer, request);
        };
        swap.compare.target = pb::compare::CompareTarget::Mod as i32;
        swap.compare.key.clone_from(&request.key);
        swap.compare.mod_revision = mod_revision;
        frame(buffer, swap)
    })
}

/// The revision of a swap whose response begins with `start`, if it has succeeded.
pub fn swapped_at(start: &[u8]) -> Option<i64> {
    let mut swapped = Swapped::default();
    // The field that is cut off is an error, and those before it are read by then.
    let _ = swapped.merge(start);
    swapped.succeeded.then_some(swapped.header.revision)
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::request_op::Request;

    use super::*;
    use crate::client::calls;

    #[test]
    fn swap_has_the_bytes_of_a_transaction() {
        for revision in [0, 7] {
            let txn = pb::TxnRequest {
                compare: vec![calls::unchanged(&"key".into(), revision)],
                success: vec![calls::op(Request::RequestPut(calls::put("key", "value")))],
                failure: Vec::new(),
            };
            let fill = |put: &mut Plain| (put.key, put.value) = ("key".into(), "value".into());
            assert_eq!(encode(Some(revision), fill)[5..], txn.encode_to_vec());
        }
    }

    #[test]
    fn first_fifty_bytes_of_any_response_tell_a_swaps_revision() {
        for succeeded in [true, false] {
            let response = pb::TxnResponse {
                header: Some(pb::ResponseHeader {
                    cluster_id: u64::MAX,
                    member_id: u64::MAX,
                    revision: i64::MAX,
                    raft_term: u64::MAX,
                }),
                succeeded,
                responses: vec![pb::ResponseOp::default(); 9],
            };
            let expected = succeeded.then_some(i64::MAX);
            assert_eq!(swapped_at(&response.encode_to_vec()[..50]), expected);
        }
    }
}
