//! Capacity workloads: puts, point reads, range reads and a Kubernetes mix.

use std::fmt;
use std::sync::Mutex;

use bytes::{Bytes, BytesMut};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use rand::RngExt;

use crate::client::calls::{self, Values, op, paths, put};
use crate::client::frame;
use crate::kubernetes::model::{Model, Resource, Verb};

pub const PREFIX: &str = "/stoa-loadgen/capacity/";
/// The length of a key of the simple workloads.
pub const KEY_BYTES: usize = PREFIX.len() + "keys/00000000".len();
const RANGE_KEYS: i64 = 100;

/// The available workloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Name {
    /// Puts of random keys
    Put,
    /// Linearizable reads of random keys
    Get,
    /// Reads of 100 keys
    Range,
    /// Modelled Kubernetes writes and reads, with all objects watched
    Kubernetes,
}

impl Name {
    pub fn name(self) -> &'static str {
        match self {
            Name::Put => "put",
            Name::Get => "get",
            Name::Range => "range",
            Name::Kubernetes => "kubernetes",
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[derive(Clone, Copy, Debug)]
enum Op {
    Put,
    Get,
    Range,
    /// A conditional write like kube-apiserver's.
    Update,
}

/// One weighted component of a workload: an operation on a set of keys.
#[derive(Clone, Debug)]
struct Share {
    op: Op,
    prefix: String,
    keys: usize,
    value_bytes: usize,
    weight: f64,
}

/// A weighted mix of operations.
pub struct Workload {
    name: Name,
    shares: Vec<Share>,
    pub watched: Vec<String>,
    /// The value generator and the request encoding buffer.
    state: Mutex<(Values, BytesMut)>,
    written: Mutex<Written>,
}

/// The puts that a workload has generated, and the size of their keys and values.
#[derive(Clone, Copy, Debug, Default)]
pub struct Written {
    pub count: u64,
    pub bytes: u64,
}

pub struct Call {
    pub path: &'static str,
    pub frame: Bytes,
}

impl Workload {
    pub fn simple(name: Name, keys: usize, value_bytes: usize, seed: u64) -> Workload {
        let op = match name {
            Name::Get => Op::Get,
            Name::Range => Op::Range,
            _ => Op::Put,
        };
        let share = Share {
            op,
            prefix: format!("{PREFIX}keys/"),
            keys,
            value_bytes,
            weight: 1.0,
        };
        Workload::new(name, vec![share], Vec::new(), seed)
    }

    /// Builds the model's mix of writes and reads on at most `keys` objects per type, all watched.
    pub fn kubernetes(model: &Model, keys: usize, seed: u64) -> Workload {
        let prefix = |resource: Resource| format!("{PREFIX}{}/", resource.name());
        let share = |(resource, verb, rate): (Resource, Verb, f64)| Share {
            op: Op::Update,
            prefix: prefix(resource),
            keys: model.objects(resource).clamp(1, keys),
            // A delete logs only its key, so model it as a tiny write.
            value_bytes: match verb {
                Verb::Delete => 16,
                _ => model.sizes.of(resource),
            },
            weight: rate,
        };
        let mut shares: Vec<Share> = model.writes().into_iter().map(share).collect();
        shares.push(Share {
            op: Op::Get,
            prefix: prefix(Resource::Pods),
            keys: model.objects(Resource::Pods).clamp(1, keys),
            value_bytes: model.sizes.pod,
            weight: model.gets_per_second(),
        });
        shares.retain(|share| share.weight > 0.0);
        let watched = Resource::ALL.map(prefix).into();
        Workload::new(Name::Kubernetes, shares, watched, seed)
    }

    fn new(name: Name, shares: Vec<Share>, watched: Vec<String>, seed: u64) -> Workload {
        Workload {
            name,
            shares,
            watched,
            written: Mutex::default(),
            state: Mutex::new((Values::new(seed, 2 << 20), BytesMut::new())),
        }
    }

    pub fn name(&self) -> &'static str {
        self.name.name()
    }

    pub fn written(&self) -> Written {
        *self.written.lock().expect("no thread panics")
    }

    fn count(&self, key: &[u8], value: &[u8]) {
        let mut sum = self.written.lock().expect("no thread panics");
        sum.count += 1;
        sum.bytes += (key.len() + value.len()) as u64;
    }

    /// The puts that prefill the workload's keys.
    pub fn pairs(&self) -> Vec<pb::PutRequest> {
        let values = &mut self.state.lock().expect("no thread panics").0;
        let mut done: Vec<&str> = Vec::new();
        let mut pairs = Vec::new();
        for share in &self.shares {
            if done.contains(&share.prefix.as_str()) {
                continue;
            }
            for number in 0..share.keys {
                let value = values.cut(share.value_bytes);
                let key = key(&share.prefix, number);
                self.count(&key, &value);
                pairs.push(put(key, value));
            }
            done.push(&share.prefix);
        }
        pairs
    }

    pub fn next(&self) -> Call {
        let (values, buffer) = &mut *self.state.lock().expect("no thread panics");
        let sum: f64 = self.shares.iter().map(|share| share.weight).sum();
        let mut left = values.random_fraction() * sum;
        let at = self.shares.iter().position(|share| {
            left -= share.weight;
            left < 0.0
        });
        let last = self.shares.len() - 1;
        let share = &self.shares[at.unwrap_or(last)];
        let number = values.random.random_range(0..share.keys.max(1));
        let key = key(&share.prefix, number);
        let value = match share.op {
            Op::Put | Op::Update => values.cut(share.value_bytes),
            Op::Get | Op::Range => Bytes::new(),
        };
        if matches!(share.op, Op::Put | Op::Update) {
            self.count(&key, &value);
        }
        let (path, frame) = match share.op {
            Op::Put => (paths::PUT, frame(buffer, &put(key, value))),
            Op::Get => (paths::RANGE, frame(buffer, &read(key, Bytes::new(), 1))),
            Op::Range => {
                let end = format!("{}~", share.prefix).into();
                (paths::RANGE, frame(buffer, &read(key, end, RANGE_KEYS)))
            }
            Op::Update => (paths::TXN, frame(buffer, &update(key, value))),
        };
        Call { path, frame }
    }
}

fn key(prefix: &str, number: usize) -> Bytes {
    format!("{prefix}{number:08}").into()
}

fn read(key: Bytes, range_end: Bytes, limit: i64) -> pb::RangeRequest {
    pb::RangeRequest {
        range_end,
        limit,
        ..calls::read(key)
    }
}

/// Puts the key if it exists and reads it otherwise. This costs the server as much as
/// kube-apiserver's update but needs no revision tracking.
fn update(key: Bytes, value: Bytes) -> pb::TxnRequest {
    let compare = pb::Compare {
        result: pb::compare::CompareResult::Greater as i32,
        ..calls::unchanged(&key, 0)
    };
    pb::TxnRequest {
        compare: vec![compare],
        failure: vec![op(Request::RequestRange(calls::read(key.clone())))],
        success: vec![op(Request::RequestPut(put(key, value)))],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_mix_matches_model() {
        let model = Model::of_nodes(5000);
        let workload = Workload::kubernetes(&model, 100, 1);
        let draws = 20_000;
        let mut gets = 0;
        for _ in 0..draws {
            gets += usize::from(workload.next().path == paths::RANGE);
        }
        let asked = model.gets_per_second() + model.writes_per_second();
        let expected = model.gets_per_second() / asked * f64::from(draws);
        assert!(
            (gets as f64 / expected - 1.0).abs() < 0.2,
            "{gets} of {expected}"
        );
        // Each key is prefilled once, even if several shares use it.
        let pairs = workload.pairs();
        let pods = pairs
            .iter()
            .filter(|pair| pair.key.windows(6).any(|w| w == b"/pods/"));
        assert_eq!(pods.count(), 100);
    }
}
