//! Turns the simulator's requests into etcd's messages, and the responses back.

use bytes::Bytes;
use engine::error::Error;
use engine::event::{Event, KeyValue, Previous};
use engine::ids::Revision;
use engine::keys::KeyRange;
use engine::request::{
    Compare, CompareResult, CompareTarget, DeleteReply, DeleteRequest, Op, OpReply, PutReply,
    PutRequest, RangeReply, RangeRequest, TxnReply, TxnRequest,
};
use prost::Message;
use proto::mvccpb::event::EventType;
use testkit::client::{Status, delete_op, pb, put_op, range_op, txn_op};

use crate::sim::workload::REFUSALS;

/// gRPC's `DEADLINE_EXCEEDED` and `UNAVAILABLE`.
const UNKNOWN_OUTCOMES: [u32; 2] = [4, 14];

/// The response, the refusal, or [`Error::Timeout`] if the outcome is unknown. Any other status
/// fails the test.
pub fn outcome<T>(answer: Result<T, Status>) -> Result<Result<T, Error>, String> {
    match answer {
        Ok(response) => Ok(Ok(response)),
        Err(status) if UNKNOWN_OUTCOMES.contains(&status.code) => Ok(Err(Error::Timeout)),
        Err(status) => {
            let refusal = REFUSALS
                .into_iter()
                .find(|it| it.to_string() == status.message);
            refusal
                .map(Err)
                .ok_or(format!("a request failed: {status}"))
        }
    }
}

pub fn end(range: &KeyRange) -> Bytes {
    match range {
        KeyRange::One(_) => Bytes::new(),
        KeyRange::Span(_, end) => end.clone(),
        KeyRange::From(_) => "\0".into(),
    }
}

pub fn range(request: &RangeRequest) -> pb::RangeRequest {
    pb::RangeRequest {
        key: request.range.start().clone(),
        range_end: end(&request.range),
        limit: request.limit,
        revision: request.revision,
        serializable: request.serializable,
        count_only: request.count_only,
        ..Default::default()
    }
}

pub fn put(request: &PutRequest) -> pb::PutRequest {
    pb::PutRequest {
        key: request.key.clone(),
        value: request.value.clone(),
        lease: request.lease,
        prev_kv: request.prev_kv,
        ignore_value: request.ignore_value,
        ignore_lease: request.ignore_lease,
    }
}

pub fn delete(request: &DeleteRequest) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: request.range.start().clone(),
        range_end: end(&request.range),
        prev_kv: request.prev_kv,
    }
}

pub fn txn(request: &TxnRequest) -> pb::TxnRequest {
    let op = |op: &Op| match op {
        Op::Range(request) => range_op(range(request)),
        Op::Put(request) => put_op(put(request)),
        Op::Delete(request) => delete_op(delete(request)),
        Op::Txn(request) => txn_op(txn(request)),
        Op::Refused(_) => unreachable!("workloads make valid requests"),
    };
    pb::TxnRequest {
        compare: request.compare.iter().map(compare).collect(),
        success: request.success.iter().map(op).collect(),
        failure: request.failure.iter().map(op).collect(),
    }
}

fn compare(compare: &Compare) -> pb::Compare {
    use pb::compare::{CompareResult as Relation, CompareTarget as Target, TargetUnion as Union};
    let result = match compare.result {
        CompareResult::Equal => Relation::Equal,
        CompareResult::Greater => Relation::Greater,
        CompareResult::Less => Relation::Less,
        CompareResult::NotEqual => Relation::NotEqual,
        CompareResult::Other => unreachable!("workloads make valid requests"),
    };
    let (target, union) = match compare.target.clone() {
        CompareTarget::Version(it) => (Target::Version, Union::Version(it)),
        CompareTarget::Create(it) => (Target::Create, Union::CreateRevision(it)),
        CompareTarget::Mod(it) => (Target::Mod, Union::ModRevision(it)),
        CompareTarget::Value(it) => (Target::Value, Union::Value(it)),
        CompareTarget::Lease(it) => (Target::Lease, Union::Lease(it)),
        CompareTarget::Other => unreachable!("workloads make valid requests"),
    };
    pb::Compare {
        result: result.into(),
        target: target.into(),
        key: compare.range.start().clone(),
        range_end: end(&compare.range),
        target_union: Some(union),
    }
}

pub fn revision(header: Option<pb::ResponseHeader>) -> i64 {
    header.unwrap_or_default().revision
}

fn pair(kv: pb::KeyValue) -> KeyValue {
    KeyValue {
        key: kv.key,
        value: kv.value,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
    }
}

pub fn range_reply(response: pb::RangeResponse) -> RangeReply {
    let pairs = pb::RangeResponse {
        kvs: response.kvs,
        ..Default::default()
    };
    RangeReply {
        revision: revision(response.header),
        kvs: vec![pairs.encode_to_vec().into()],
        more: response.more,
        count: response.count,
        ..RangeReply::default()
    }
}

pub fn put_reply(response: pb::PutResponse) -> PutReply {
    PutReply {
        revision: revision(response.header),
        prev: response.prev_kv.map(pair),
    }
}

pub fn delete_reply(response: pb::DeleteRangeResponse) -> DeleteReply {
    DeleteReply {
        revision: revision(response.header),
        deleted: response.deleted,
        prev: response.prev_kvs.into_iter().map(pair).collect(),
    }
}

pub fn txn_reply(response: pb::TxnResponse) -> TxnReply {
    use pb::response_op::Response;
    let reply = |response| match response {
        Response::ResponseRange(it) => OpReply::Range(range_reply(it)),
        Response::ResponsePut(it) => OpReply::Put(put_reply(it)),
        Response::ResponseDeleteRange(it) => OpReply::Delete(delete_reply(it)),
        Response::ResponseTxn(it) => OpReply::Txn(txn_reply(it)),
    };
    let responses = response.responses.into_iter().filter_map(|it| it.response);
    TxnReply {
        revision: revision(response.header),
        succeeded: response.succeeded,
        responses: responses.map(reply).collect(),
    }
}

/// The events of a watch. Their sub-revisions are right if it has all keys.
pub fn events(response: pb::WatchResponse) -> Vec<Event> {
    let mut events = Vec::<Event>::new();
    for event in response.events {
        let delete = event.r#type() == EventType::Delete;
        let kv = pair(event.kv.unwrap_or_default());
        let before = events
            .last()
            .filter(|it| it.revision.main == kv.mod_revision);
        events.push(Event {
            revision: Revision::new(kv.mod_revision, before.map_or(0, |it| it.revision.sub + 1)),
            kv,
            delete,
            prev: event
                .prev_kv
                .map_or(Previous::Absent, |kv| Previous::Known(pair(kv).into())),
        });
    }
    events
}
