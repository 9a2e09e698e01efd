//! Writes to a shard's Raft group as the leader: first the fence (protocol.md, rule 6), and then
//! the batches of the head, one at a time.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use crate::env::task::{sleep, within};
use crate::format::effects::BatchWriter;
use crate::group::GroupError;
use crate::group::types::{LogId, Members, Payload};
use crate::ids::{Epoch, MemberId};
use crate::node::cores::context::counts;
use crate::node::shard::data::ShardData;
use crate::node::shard::head::{Batch, Head};
use crate::node::shard::{Error, Group, Lead, ShardId};

/// After a batch of at least this many operations, the next waits `batch_delay` for more.
const GROUP_COMMIT_MIN_OPS: usize = 4;

/// Under which leadership a group is to be taken over.
#[derive(Clone, Debug)]
pub struct TakeLead {
    /// The term in which this node leads group 0.
    pub reign: u64,
    /// The members in group 0's log.
    pub members: Arc<Members>,
    /// How long to wait for entries that another member has.
    pub patience: Duration,
}

pub(crate) struct Proposer {
    pub(super) data: Rc<ShardData>,
    pub(super) head: Rc<RefCell<Head>>,
    pub(super) lead: Rc<Lead>,
    pub(super) group: Group,
}

impl Proposer {
    /// Proposes batches one at a time. Writes that arrive meanwhile accumulate in the next.
    pub async fn run(self: Rc<Self>) {
        let mut was_large = false;
        loop {
            self.wait_for_round(was_large).await;
            let mut batch = match poll_fn(|cx| self.head.borrow_mut().poll_batch(cx)).await {
                Batch::Encoded(batch) => batch,
                first @ Batch::Deletes(..) => self.encode_deletes(first),
            };
            was_large = batch.records() >= GROUP_COMMIT_MIN_OPS;
            counts::add(&self.data.context.counts.batches, 1);
            counts::add(&self.data.context.counts.batched, batch.records() as u64);
            batch.set_level(self.data.context.members().level());
            let batch = batch.finish(self.lead.epoch().0);
            if self
                .lead
                .write(|term| self.group.proposals().propose(term, batch))
                .await
                .is_err()
            {
                // The staged changes are void and are dropped when the next epoch starts.
                counts::add(&self.data.context.counts.failed, 1);
            }
        }
    }

    fn encode_deletes(&self, first: Batch) -> BatchWriter {
        let (mut batch, mut next) = (BatchWriter::new(), Some(first));
        while let Some(Batch::Deletes(revision, sent)) = next {
            let deletes = self.data.store.borrow().deletes(&sent.entries);
            batch.write_id(sent.write_id);
            batch.changes(revision, sent.part, sent.parts, deletes.iter());
            next = self.head.borrow_mut().more_deletes(&batch);
        }
        batch
    }

    /// If the last batch `was_large`, its clients are about to write again. On a slow disk the next
    /// one waits for them, so that they share one sync. A single client is never delayed.
    async fn wait_for_round(&self, was_large: bool) {
        poll_fn(|cx| self.head.borrow_mut().poll_begun(cx)).await;
        let context = &self.data.context;
        let delay_end_ns = match was_large && !context.batch_delay.is_zero() {
            true => context.clock.now_ns() + context.batch_delay.as_nanos() as u64,
            false => 0,
        };
        let (order, rounds) = (&context.order, &context.writes.rounds);
        let round_trip = (!context.is_alone()).then(|| context.distances.to_quorum());
        while let Some(first) = { self.head.borrow().growing() }.filter(|_| order.is_open())
            && let unsettled = (order.settled(), order.last())
            && let Some(hold) = rounds.hold(
                first,
                unsettled,
                (context.shards, round_trip),
                (context.clock.now_ns(), delay_end_ns),
            )
        {
            match hold.until {
                Some(revision) => {
                    if let Some(Err(_)) = within(hold.time, context.settler.settled(revision)).await
                    {
                        return;
                    }
                }
                None => sleep(hold.time).await,
            }
        }
    }

    /// Makes this node the leader of the group, and commits its fence. Returns `None` once the
    /// shard has applied that, or the member whose entries did not come in time.
    pub async fn take_lead(&self, lead: TakeLead) -> Result<Option<MemberId>, Error> {
        // This runs in a task of its own, so a later message may have overtaken it.
        if self.data.context.status.reign() != Some(lead.reign) {
            return Err(Error::NoLeader);
        }
        self.lead.set_reign(Some(lead.reign));
        self.head.borrow_mut().drop_batches();
        let fenced = self.lead.during(lead.reign, self.fence(&lead)).await;
        match fenced.ok_or(Error::NoLeader)? {
            // A later leader's fence came first.
            Ok(_) if self.lead.epoch() != Epoch::of_term(lead.reign) => Err(Error::NoLeader),
            Ok(term) => {
                self.lead.set_fenced(term);
                Ok(None)
            }
            Err(GroupError::Behind(_, member)) => Ok(Some(member)),
            Err(_) => Err(Error::NoLeader),
        }
    }

    /// Wins the group and writes the fence. Returns the group's term once that is applied.
    async fn fence(&self, lead: &TakeLead) -> Result<u64, GroupError> {
        loop {
            let term = match self.data.id {
                ShardId(0) => lead.reign,
                _ => {
                    self.group
                        .takeover
                        .win(lead.reign, &lead.members, lead.patience)
                        .await?
                }
            };
            let mut fence = BatchWriter::new();
            fence.fence(
                self.data.context.member.0,
                self.data.context.entropy.next_u64(),
            );
            let fence = Payload::Batch(fence.finish(Epoch::of_term(lead.reign).0));
            let written = async {
                // From here on the log names its own voters.
                if self.group.membership().is_none() {
                    let voters = lead.members.without_attributes().into();
                    self.group
                        .proposals()
                        .write(term, Payload::Members(voters))
                        .await?;
                }
                self.group.proposals().write(term, fence).await
            };
            match written.await {
                Ok(at) => {
                    self.group.wait_applied(at.index).await;
                    return Ok(term);
                }
                // It may only now have learned that a term which it led before has ended.
                Err(_) if self.data.id != ShardId(0) && self.group.led_term() != Some(term) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Gives the group these voters and learners, if this node still leads group 0 in the term
    /// `reign`. Returns once that is committed.
    pub async fn set_group_members(&self, reign: u64, members: &Members) -> Result<(), Error> {
        if self.lead.reign() != Some(reign) {
            return Err(Error::NoLeader);
        }
        self.lead
            .write(|term| self.group.proposals().change_members(term, members))
            .await
    }

    /// Appends an empty entry, and returns its id once it is committed.
    pub async fn write_barrier(&self) -> Result<LogId, Error> {
        self.lead
            .write(|term| self.group.proposals().write(term, Payload::Blank))
            .await
    }
}
