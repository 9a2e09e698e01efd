//! Capacity workloads: puts, point reads, range reads and a Kubernetes mix.

use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::client::calls::{self, Values, op, paths, put};
use crate::client::frame;
use crate::guard::CAPACITY;
use crate::model::{GETS_PER_REPLACEMENT, Model, PER_REPLACEMENT, PODS_PER_APP, Resource, Verb};
use crate::session::{Called, Caller, Slot, Source};
use crate::shape::Written;
use crate::threads::Share;

/// The length of a key of the simple workloads.
pub const KEY_BYTES: usize = CAPACITY.len() + "keys/00000000".len();
/// Twice the largest value.
const FILLER_BYTES: usize = 2 << 20;
const RANGE_KEYS: i64 = 100;
/// The objects of each type that rollouts work on at a time.
const ROLLING_KEYS: usize = 32;
/// A prime, which spreads those objects over the store.
const STRIDE: usize = 1_000_003;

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
struct Component {
    op: Op,
    prefix: String,
    keys: usize,
    value_bytes: usize,
    weight: f64,
    /// If rollouts use the keys, the operations of theirs after which they turn to one more.
    turnover: Option<usize>,
}

/// A weighted mix of operations.
pub struct Workload {
    pub name: Name,
    /// Never empty. Those with the same keys are adjacent.
    mix: Vec<Component>,
    /// This share of the puts become gets.
    pub read_percent: AtomicU32,
    /// What the watches have received in this trial.
    pub events: AtomicUsize,
    /// Values are slices of this.
    filler: Bytes,
    /// Counts on, so that no trial reads the keys that the one before left in a cache.
    next_seed: AtomicU64,
    written_bytes: AtomicU64,
    rollout_operations: AtomicUsize,
}

impl Workload {
    pub fn simple(name: Name, keys: usize, value_bytes: usize, seed: u64) -> Workload {
        let op = match name {
            Name::Get => Op::Get,
            Name::Range => Op::Range,
            _ => Op::Put,
        };
        let only = Component {
            op,
            prefix: format!("{CAPACITY}keys/"),
            keys,
            value_bytes,
            weight: 1.0,
            turnover: None,
        };
        Workload::new(name, vec![only], seed)
    }

    /// Builds the model's mix of writes and reads on at most `keys` objects per type.
    pub fn kubernetes(model: &Model, keys: usize, seed: u64) -> Workload {
        let watched = PER_REPLACEMENT.iter().filter(|it| it.0.is_cached());
        let per_pod = watched.fold(GETS_PER_REPLACEMENT, |sum, it| sum + it.2) as usize;
        let component = |op, resource: Resource, value_bytes, rate: f64| Component {
            op,
            prefix: format!("{CAPACITY}{}/", resource.name()),
            keys: model.objects_at(Duration::MAX, resource).clamp(1, keys),
            value_bytes,
            weight: rate / model.operations_per_second(),
            turnover: match resource {
                Resource::Leases | Resource::Nodes | Resource::Events => None,
                Resource::Pods => Some(per_pod),
                _ => Some(per_pod * PODS_PER_APP),
            },
        };
        let write = |(resource, verb, rate)| match verb {
            // A delete logs only its key, so model it as a tiny write.
            Verb::Delete => component(Op::Update, resource, 16, rate),
            _ => component(Op::Update, resource, model.sizes.of(resource), rate),
        };
        let mut mix: Vec<Component> = model.writes().into_iter().map(write).collect();
        let gets = model.gets_per_second();
        mix.push(component(Op::Get, Resource::Pods, 0, gets));
        mix.sort_by_key(|one| (one.prefix.clone(), std::cmp::Reverse(one.value_bytes)));
        Workload::new(Name::Kubernetes, mix, seed)
    }

    fn new(name: Name, mix: Vec<Component>, seed: u64) -> Workload {
        Workload {
            name,
            mix,
            events: 0.into(),
            read_percent: 0.into(),
            filler: Values::new(seed, FILLER_BYTES).cut(FILLER_BYTES),
            next_seed: seed.into(),
            written_bytes: 0.into(),
            rollout_operations: 0.into(),
        }
    }

    /// One component for each set of keys.
    fn sets(&self) -> impl Iterator<Item = &Component> {
        let sets = self.mix.chunk_by(|a, b| a.prefix == b.prefix);
        sets.map(|same| &same[0])
    }

    pub fn keys(&self) -> u64 {
        self.sets().map(|set| set.keys as u64).sum()
    }

    /// Each key once.
    pub fn written(&self) -> Written {
        let of = |set: &Component| Written::of(set.keys as f64, KEY_BYTES + set.value_bytes);
        self.sets().fold(Written::default(), |sum, it| sum + of(it))
    }

    /// Keeps only a `share` of the keys.
    pub fn cut(&mut self, share: f64) {
        for one in &mut self.mix {
            one.keys = 1 + (one.keys as f64 * share) as usize;
        }
    }

    /// The prefixes that an apiserver watches.
    pub fn watched(&self) -> Vec<String> {
        let is_watched = |one: &&Resource| self.name == Name::Kubernetes && one.is_cached();
        let all = Resource::ALL.iter().filter(is_watched);
        all.map(|one| format!("{CAPACITY}{}/", one.name()))
            .collect()
    }

    /// The share of the operations that an apiserver hears of.
    pub fn watched_share(&self) -> f64 {
        let writes = self.mix.iter().filter(|one| matches!(one.op, Op::Update));
        let watched = writes.filter(|one| self.watched().contains(&one.prefix));
        watched.map(|one| one.weight).sum()
    }

    pub fn writes(&self) -> bool {
        matches!(self.name, Name::Put | Name::Kubernetes) && self.read_percent.load(Relaxed) < 100
    }

    /// The keys and values of all puts so far.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Relaxed)
    }

    fn random(&self) -> SmallRng {
        SmallRng::seed_from_u64(self.next_seed.fetch_add(1, Relaxed))
    }

    /// One thread's puts that create the keys.
    pub fn fill(&self, share: Share) -> impl Iterator<Item = pb::PutRequest> {
        let mut random = self.random();
        let sets = self.sets();
        sets.flat_map(move |set| share.of(set.keys).map(move |number| (set, number)))
            .map(move |(set, number)| self.put(set, key(set, number), &mut random))
    }

    /// The puts of the mix, until all threads together have written `bytes` in all.
    pub fn history(&self, bytes: u64) -> impl Iterator<Item = pb::PutRequest> {
        let mut random = self.random();
        let next = move || {
            let (one, key) = self.draw(&mut random);
            let is_write = matches!(one.op, Op::Put | Op::Update);
            let is_due = self.writes() && self.written_bytes() < bytes;
            is_due.then(|| is_write.then(|| self.put(one, key, &mut random)))
        };
        std::iter::from_fn(next).flatten()
    }

    fn put(&self, of: &Component, key: Bytes, random: &mut SmallRng) -> pb::PutRequest {
        let from = random.random_range(0..=FILLER_BYTES - of.value_bytes);
        let bytes = (key.len() + of.value_bytes) as u64;
        self.written_bytes.fetch_add(bytes, Relaxed);
        put(key, self.filler.slice(from..from + of.value_bytes))
    }

    fn draw(&self, random: &mut SmallRng) -> (&Component, Bytes) {
        let mut left: f64 = random.random();
        let drawn = self.mix.iter().find(|one| {
            left -= one.weight;
            left < 0.0
        });
        let drawn = drawn.unwrap_or(&self.mix[0]);
        let number = match drawn.turnover {
            Some(turnover) => {
                let first = self.rollout_operations.fetch_add(1, Relaxed) / turnover;
                random.random_range(first..first + ROLLING_KEYS) * STRIDE % drawn.keys
            }
            None => random.random_range(0..drawn.keys),
        };
        (drawn, key(drawn, number))
    }

    /// The path and the request of a random operation.
    fn next(&self, random: &mut SmallRng, buffer: &mut BytesMut) -> (&'static str, Bytes) {
        let (one, key) = self.draw(random);
        match one.op {
            Op::Put if !random.random_ratio(self.read_percent.load(Relaxed), 100) => {
                (paths::PUT, frame(buffer, &self.put(one, key, random)))
            }
            Op::Put | Op::Get => (paths::RANGE, frame(buffer, &read(key, Bytes::new(), 1))),
            Op::Range => {
                let end = calls::prefix_end(&one.prefix);
                (paths::RANGE, frame(buffer, &read(key, end, RANGE_KEYS)))
            }
            Op::Update => (
                paths::TXN,
                frame(buffer, &update(self.put(one, key, random))),
            ),
        }
    }
}

pub struct Client {
    workload: Arc<Workload>,
    slot: Rc<Slot>,
    random: SmallRng,
}

impl Source for Workload {
    type Client = Client;

    fn client(self: &Arc<Self>, slot: &Rc<Slot>, _: u64) -> Client {
        Client {
            workload: self.clone(),
            slot: slot.clone(),
            random: self.random(),
        }
    }
}

impl Caller for Client {
    async fn call(&mut self, due: Instant) -> Called {
        let name = self.workload.name.name();
        let send = async {
            let channel = self.slot.channel().await?;
            let (path, request) = self.workload.next(&mut self.random, &mut BytesMut::new());
            channel.count(path, request).await
        };
        let result = send.await.map(|_| Some(due));
        Called { name, result }
    }
}

fn key(of: &Component, number: usize) -> Bytes {
    format!("{}{number:08}", of.prefix).into()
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
fn update(put: pb::PutRequest) -> pb::TxnRequest {
    let compare = pb::Compare {
        result: pb::compare::CompareResult::Greater as i32,
        ..calls::unchanged(&put.key, 0)
    };
    pb::TxnRequest {
        compare: vec![compare],
        failure: vec![op(Request::RequestRange(calls::read(put.key.clone())))],
        success: vec![op(Request::RequestPut(put))],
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
        let (mut gets, mut random) = (0, workload.random());
        for _ in 0..draws {
            gets += usize::from(workload.next(&mut random, &mut BytesMut::new()).0 == paths::RANGE);
        }
        let asked = model.gets_per_second() + model.writes_per_second();
        let expected = model.gets_per_second() / asked * f64::from(draws);
        assert!(
            (gets as f64 / expected - 1.0).abs() < 0.2,
            "{gets} of {expected}"
        );
        // Each key is prefilled once, even if several components use it.
        let pairs = workload.fill(Share::WHOLE);
        let pods = pairs.filter(|pair| pair.key.windows(6).any(|w| w == b"/pods/"));
        assert_eq!(pods.count(), 100);
    }

    /// Each further pod would cost a read from the disk that no cluster makes.
    #[test]
    fn kubernetes_mix_uses_as_many_pods_as_a_cluster_replaces() {
        let model = Model::of_nodes(5000);
        let workload = Workload::kubernetes(&model, usize::MAX, 1);
        let (minute, mut random) = (model.operations_per_second() * 60.0, workload.random());
        let drawn = (0..minute as usize).map(|_| workload.draw(&mut random));
        let pods = drawn.filter(|it| it.0.prefix.ends_with("/pods/"));
        let pods = std::collections::HashSet::<_>::from_iter(pods.map(|it| it.1)).len();
        assert!((550..700).contains(&pods), "{pods} instead of 600");
    }
}
