//! The keys and values that the neighbours work on.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use loadgen::client::{Channel, Options, Status, calls};
use proto::etcdserverpb as pb;
use rand::seq::SliceRandom;

pub const PREFIX: &str = "/registry/pods/";

static VALUE: [u8; 2500] = [b'p'; 2500];

pub fn key(pod: u32) -> Bytes {
    format!("{PREFIX}namespace-{:05}/pod-{pod:08}", pod / 100).into()
}

pub fn put(pod: u32) -> pb::PutRequest {
    calls::put(key(pod), &VALUE[..])
}

/// A read of the pods from `first` on.
pub fn range(first: u32, limit: u32) -> pb::RangeRequest {
    pb::RangeRequest {
        range_end: calls::prefix_end(PREFIX),
        limit: limit.into(),
        ..calls::read(key(first))
    }
}

pub fn txn(puts: impl Iterator<Item = pb::PutRequest>) -> pb::TxnRequest {
    let success = puts
        .map(pb::request_op::Request::RequestPut)
        .map(calls::op)
        .collect();
    pb::TxnRequest {
        success,
        ..Default::default()
    }
}

/// Writes the first `count` pods, in no order.
pub async fn fill(options: &Options, count: u32) -> Result<(), Status> {
    write(&Channel::connect(options, 0).await?, count, put).await
}

/// Writes what `put` makes of each number below `count`, in no order.
pub async fn write(
    channel: &Channel,
    count: u32,
    put: impl Fn(u32) -> pb::PutRequest,
) -> Result<(), Status> {
    let mut order = Vec::from_iter(0..count);
    order.shuffle(&mut rand::rng());
    let send = async |some: &[u32]| {
        channel
            .txn(&txn(some.iter().copied().map(&put)))
            .await
            .map(drop)
    };
    stream::iter(order.chunks(50))
        .map(send)
        .buffer_unordered(16)
        .try_collect()
        .await
}
