//! Gives a planned write its revision, and its shards their parts.

use crate::error::Error;
use crate::ids::{CoreId, Epoch, ShardId, WriteId};
use crate::node::cores::context::CoreContext;
use crate::node::cores::shared::writes::{DeletedEntries, SentPart};
use crate::node::execution::shards::Shards;
use crate::node::execution::write::large_delete::LargeDelete;
use crate::node::shard::admission::{admit_to_node, planned_bytes};
use crate::node::shard::head;
use crate::request::origin::Warrant;
use crate::request::txn::program::{self, ShardPlan};

/// Under which leadership and accounts a write began. Its plans are good under no others.
#[derive(Clone, Copy)]
pub(crate) struct Preconditions {
    epoch: Epoch,
    warrant: Warrant,
}

impl Preconditions {
    pub fn begin(context: &CoreContext, warrant: Warrant) -> Result<Self, Error> {
        let preconditions = Self {
            epoch: context.order.epoch(),
            warrant,
        };
        preconditions.check(context).map(|()| preconditions)
    }

    pub fn check(self, context: &CoreContext) -> Result<(), Error> {
        match context.order.is_open() && context.order.epoch() == self.epoch {
            true => context.check_warrant(self.warrant),
            false => Err(context.stopped().unwrap_or(Error::NoLeader)),
        }
    }
}

/// The changes of an admitted write, cut into parts. Send them without yielding.
pub(crate) struct Parts {
    parts: Vec<(CoreId, SentPart)>,
    count: u32,
    /// Until the first part has it.
    write_id: Option<WriteId>,
}

impl Parts {
    /// Takes the changes out of `plans`, which their shards have admitted, and puts the `large`
    /// deletes between them.
    ///
    /// # Errors
    /// The node does not admit them.
    pub fn of(
        context: &CoreContext,
        plans: &mut [ShardPlan],
        large: Vec<LargeDelete>,
        write_id: Option<WriteId>,
    ) -> Result<Self, Error> {
        admit_to_node(context, plans.iter().map(planned_bytes).sum())?;
        program::number(plans);
        let mut all = Self {
            parts: Vec::with_capacity(plans.len()),
            count: 0,
            write_id,
        };
        let mut deleted = 0;
        for delete in large {
            all.take_before(context, plans, delete.op, deleted);
            deleted += delete.keys;
            for (shard, entries) in delete.parts {
                all.push(context, shard, entries);
            }
        }
        all.take_before(context, plans, usize::MAX, deleted);
        Ok(all)
    }

    /// Takes the changes of the operations before `op`. Large deletes have `deleted` so many keys
    /// before those.
    fn take_before(
        &mut self,
        context: &CoreContext,
        plans: &mut [ShardPlan],
        op: usize,
        deleted: u32,
    ) {
        for plan in plans {
            let end = plan.changes.partition_point(|planned| planned.op < op);
            let cuts = head::cuts(plan.changes[..end].iter().map(|planned| &planned.change));
            let mut changes = plan.changes.drain(..end).map(|mut planned| {
                planned.change.sub += deleted;
                planned.change
            });
            for cut in cuts {
                let changes = (0..cut.changes)
                    .map(|_| changes.next().expect("it was counted"))
                    .collect();
                let part = SentPart {
                    shard: plan.shard,
                    part: self.count,
                    parts: 0,
                    changes,
                    entries: Vec::new(),
                    write_id: self.write_id.take(),
                };
                self.parts.push((context.layout.owner(plan.shard), part));
                self.count += cut.parts;
            }
            assert!(changes.next().is_none(), "every change is in a part");
        }
    }

    /// Adds a part that deletes these entries.
    fn push(&mut self, context: &CoreContext, shard: ShardId, entries: DeletedEntries) {
        let part = SentPart {
            shard,
            part: self.count,
            parts: 0,
            changes: Vec::new(),
            entries,
            write_id: self.write_id.take(),
        };
        self.parts.push((context.layout.owner(shard), part));
        self.count += 1;
    }

    /// Makes the revision, if there is one, wait for log 0: with an empty part if need be.
    pub fn include_log_0(&mut self, context: &CoreContext) {
        if self.count > 0 && self.parts.iter().all(|(_, it)| it.shard != ShardId(0)) {
            self.push(context, ShardId(0), Vec::new());
        }
    }

    /// Takes the next revision and sends the parts. Without parts, returns the last revision.
    pub fn send(self, context: &CoreContext) -> i64 {
        let take = |count| (count > 0).then(|| context.order.take(count));
        self.send_with(context, take)
            .unwrap_or_else(|| context.order.last())
    }

    /// Sends the parts if `take`, which is given their number, takes a revision.
    pub fn send_with(
        mut self,
        context: &CoreContext,
        take: impl FnOnce(u32) -> Option<i64>,
    ) -> Option<i64> {
        for (_, part) in &mut self.parts {
            assert!(part.part < self.count, "a revision waits for all its parts");
            part.parts = self.count;
        }
        context.writes.parts.send(self.parts, || take(self.count))
    }
}

/// Stages all parts that were sent to this core.
pub(super) fn stage_sent(shards: &Shards) {
    let context = &shards.context;
    let sent = context.writes.parts.take(context.core, |_, _| true);
    assert!(
        sent.is_sorted_by_key(|(revision, it)| (*revision, it.part)),
        "parts arrive in order"
    );
    for (revision, part) in sent {
        assert!(
            revision > context.order.settled(),
            "no revision settles without a part"
        );
        shards.own(part.shard).writer.stage_part(revision, part);
    }
}
