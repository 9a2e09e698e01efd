//! A limited range within a write to several shards. Each shard leaves out its values at first, and
//! reads those that can be within the limit of all shards together.

use bytes::Bytes;

use crate::event::KeyValue;
use crate::ids::ShardId;
use crate::request::ReadStrategy;
use crate::request::txn::program::{FlatOp, ShardPlan};
use crate::request::txn::range_reply::{self, Part};

/// Keeps the unread pairs that the response may hold, and returns them as `Work::Values` takes
/// them.
pub fn choose(ops: &[FlatOp], plans: &mut [ShardPlan]) -> Vec<(ShardId, Bytes, i64)> {
    let mut all = Vec::new();
    for (at, plan) in plans.iter_mut().enumerate() {
        for place in std::mem::take(&mut plan.unread) {
            all.push((plan.parts[place.0].0, pair(plan, place).clone(), at, place));
        }
    }
    all.sort_by(|a, b| (a.0, &a.1.key).cmp(&(b.0, &b.1.key)));
    let mut wanted = Vec::new();
    for of_op in all.chunk_by_mut(|a, b| a.0 == b.0) {
        let FlatOp::Range(request) = &ops[of_op[0].0] else {
            unreachable!("only ranges leave values unread");
        };
        if let ReadStrategy::Sorted(_) = request.way() {
            of_op.sort_by(|a, b| range_reply::order(request, &a.1, &b.1));
        }
        let len = request.limit() + usize::from(matches!(request.way(), ReadStrategy::Cut(_)));
        for (_, kv, at, place) in of_op.iter().take(len) {
            plans[*at].unread.push(*place);
            wanted.push((plans[*at].shard, kv.key.clone(), kv.mod_revision));
        }
    }
    wanted.sort_by_key(|pair| pair.0);
    wanted
}

/// Completes `plans` with what the same shards have `read`.
pub fn fill(plans: &mut [ShardPlan], read: Vec<ShardPlan>) {
    for (plan, read) in plans.iter_mut().zip(read) {
        assert_eq!(
            (plan.shard, plan.unread.len()),
            (read.shard, read.values.len())
        );
        for (place, value) in std::mem::take(&mut plan.unread)
            .into_iter()
            .zip(read.values)
        {
            pair(plan, place).value = value;
        }
    }
}

fn pair(plan: &mut ShardPlan, (part, at): (usize, usize)) -> &mut KeyValue {
    match &mut plan.parts[part].1 {
        Part::Range { kvs, .. } => &mut kvs[at],
        Part::Put { .. } | Part::Delete { .. } => unreachable!("only ranges leave values unread"),
    }
}
