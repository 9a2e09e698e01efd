//! The stored values and the requests that `side_by_side` and `scaling` have in common.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{StreamExt, TryStreamExt, stream};
use loadgen::client::calls::{self, Values, op, paths, prefix_end};
use loadgen::client::{Channel, Status, frame};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use testkit::target::Target;

use crate::{Failure, connect, cpu_ns};

pub const SWAP_BYTES: usize = 2048;

const PUTS_PER_TXN: usize = 125;
const TXNS_IN_FLIGHT: usize = 8;
const KEYS_PER_READ: usize = 1000;

/// Values under one prefix, which loads only read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stock {
    prefix: &'static str,
    keys: usize,
    value_bytes: usize,
}

impl Stock {
    /// Each five keys have a parent of their own.
    fn parent(self, number: usize) -> String {
        format!("{}{:017}/", self.prefix, number / 5)
    }

    fn key(self, number: usize) -> String {
        format!("{}{}", self.parent(number), number % 5)
    }

    /// Writes the values and reads them into every member's cache, unless an earlier load has.
    pub async fn fill(self, members: &[Target]) -> Result<(), Failure> {
        let leader = connect(members[Target::leader(members).await].addr()).await?;
        if leader.range(&calls::read(self.key(0))).await?.count > 0 {
            return Ok(());
        }
        self.write(&leader).await?;
        for member in members {
            let channel = connect(member.addr()).await?;
            for first in (0..self.keys).step_by(KEYS_PER_READ) {
                let mut some = calls::read(self.key(first));
                some.range_end = self.key(first + KEYS_PER_READ).into();
                let request = frame(&mut BytesMut::new(), &some);
                channel.count(paths::RANGE, request).await?;
            }
        }
        Ok(settle(members).await?)
    }

    async fn write(self, channel: &Channel) -> Result<(), Status> {
        let mut values = Values::new(0, 1 << 20);
        let txns = (0..self.keys).step_by(PUTS_PER_TXN).map(|first| {
            let numbers = (first..self.keys).take(PUTS_PER_TXN);
            let puts = numbers.map(|it| calls::put(self.key(it), values.cut(self.value_bytes)));
            let request = pb::TxnRequest {
                success: puts.map(Request::RequestPut).map(op).collect(),
                ..Default::default()
            };
            async move { channel.txn(&request).await.map(drop) }
        });
        let written = stream::iter(txns).buffered(TXNS_IN_FLIGHT);
        written.try_collect().await
    }
}

/// Gives the members up to ten seconds to fall below a fifth of a CPU, so that reads are not
/// charged with storing their values.
async fn settle(members: &[Target]) -> io::Result<()> {
    for _ in 0..50 {
        let before = cpu_ns(members)?;
        tokio::time::sleep(Duration::from_millis(200)).await;
        if cpu_ns(members)? < before + 40_000_000 {
            break;
        }
    }
    Ok(())
}

/// A linearizable read of a [`Stock`]. A page runs from some key to the stock's end, with a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Read {
    Get,
    Prefix,
    Page,
    /// As kube-apiserver fills its caches.
    LargePage,
}

impl Read {
    pub fn stock(self) -> Stock {
        let (prefix, keys, value_bytes) = match self {
            Self::LargePage => ("/stock/large/", 150_000, 2500),
            _ => ("/stock/small/", 40_000, 2048),
        };
        Stock {
            prefix,
            keys,
            value_bytes,
        }
    }

    fn keys(self) -> usize {
        match self {
            Self::Get => 1,
            Self::Prefix => 5,
            Self::Page => 500,
            Self::LargePage => 10_000,
        }
    }

    /// The size of the values in an answer.
    pub fn bytes(self) -> usize {
        self.keys() * self.stock().value_bytes
    }

    /// Reads at a place that `random` picks, early enough for a full answer.
    pub fn request(self, random: u32) -> pb::RangeRequest {
        let stock = self.stock();
        let first = random as usize % (stock.keys - self.keys() + 1);
        match self {
            Self::Get => calls::read(stock.key(first)),
            Self::Prefix => under(&stock.parent(first)),
            Self::Page | Self::LargePage => pb::RangeRequest {
                key: stock.key(first).into(),
                limit: self.keys() as i64,
                ..under(stock.prefix)
            },
        }
    }
}

/// A transaction with the 128 operations that etcd allows by default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wide {
    Gets,
    /// Reads prefixes of five keys.
    Prefixes,
    /// Puts 8 keys and deletes 120 empty prefixes, none of them another client's.
    Deletes,
}

impl Wide {
    const OPERATIONS: usize = 128;
    const PUTS: usize = 8;

    pub const STOCK: Stock = Stock {
        prefix: "/stock/short/",
        keys: 10_000,
        value_bytes: 256,
    };

    /// The size of the values in an answer.
    pub fn bytes(self) -> usize {
        let keys = match self {
            Self::Gets => 1,
            Self::Prefixes => 5,
            Self::Deletes => 0,
        };
        Self::OPERATIONS * keys * Self::STOCK.value_bytes
    }

    pub fn request(self, client: u64, mut random: impl FnMut() -> u32) -> pb::TxnRequest {
        let stock = Self::STOCK;
        let operation = |number| {
            let at = random() as usize % stock.keys;
            let own = || format!("/wide/{client:08}/{number:016}/");
            match self {
                Self::Gets => Request::RequestRange(calls::read(stock.key(at))),
                Self::Prefixes => Request::RequestRange(under(&stock.parent(at))),
                Self::Deletes if number < Self::PUTS => {
                    Request::RequestPut(calls::put(own() + "0", vec![b'v'; stock.value_bytes]))
                }
                Self::Deletes => Request::RequestDeleteRange(pb::DeleteRangeRequest {
                    key: own().into(),
                    range_end: prefix_end(own().as_str()),
                    prev_kv: false,
                }),
            }
        };
        pb::TxnRequest {
            success: (0..Self::OPERATIONS).map(operation).map(op).collect(),
            ..Default::default()
        }
    }
}

fn under(prefix: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        range_end: prefix_end(prefix),
        ..calls::read(prefix.to_owned())
    }
}

/// What `Mutex` of etcd's concurrency package sends to lock and to unlock mutex `number`, in the
/// session of `lease`.
pub fn mutex(number: u64, lease: i64) -> (pb::TxnRequest, pb::DeleteRangeRequest) {
    let prefix = format!("/mutex/{number:08}/");
    let key = Bytes::from(format!("{prefix}{lease:x}"));
    let is_new = pb::Compare {
        target: pb::compare::CompareTarget::Create as i32,
        target_union: Some(pb::compare::TargetUnion::CreateRevision(0)),
        ..calls::unchanged(&key, 0)
    };
    let put = pb::PutRequest {
        lease,
        ..calls::put(key.clone(), "")
    };
    let owner = op(Request::RequestRange(pb::RangeRequest {
        limit: 1,
        sort_order: pb::range_request::SortOrder::Ascend as i32,
        sort_target: pb::range_request::SortTarget::Create as i32,
        ..under(&prefix)
    }));
    let lock = pb::TxnRequest {
        compare: vec![is_new],
        success: vec![op(Request::RequestPut(put)), owner.clone()],
        failure: vec![op(Request::RequestRange(calls::read(key.clone()))), owner],
    };
    let unlock = pb::DeleteRangeRequest {
        key,
        ..Default::default()
    };
    (lock, unlock)
}
