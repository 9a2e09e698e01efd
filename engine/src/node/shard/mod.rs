//! What a shard is: the keys that hash to it, and the Raft group that replicates them. One core
//! owns it. [`Shard`] queues the puts and gets, and holds the parts that do the work:
//!
//! - `data` has the `store` of index and pages, which `read`, `history` and `hash` only read
//! - `attempt` is the entry for a put or a swap
//! - `writer` stages a write that has passed `admission`, and adds it to the `head`
//! - `proposer` hands the head's batches to the group, while `lead` allows it
//! - `applier` publishes the batches that the group has committed
//! - `lane` is the group's way to the WAL
//! - `upkeep` is the background work

pub(crate) mod admission;
mod applier;
pub(crate) mod attempt;
pub(crate) mod base;
pub mod data;
pub(crate) mod effort;
pub(crate) mod evaluate;
mod group_owner;
pub(crate) mod hash;
pub(crate) mod head;
pub(crate) mod history;
pub(crate) mod lane;
pub(crate) mod large;
mod lead;
mod parked;
pub(crate) mod proposer;
mod put;
pub(crate) mod read;
pub(crate) mod selection;
mod staging;
pub(crate) mod store;
pub(crate) mod upkeep;
mod writer;

use std::cell::{Cell, RefCell};
use std::ops::Deref;
use std::rc::Rc;
use std::time::Duration;

use crate::env::activity::Activity;
use crate::env::task::{sleep, spawn, spawn_as};
use crate::error::Error;
use crate::format::identity::Identity;
use crate::group::codec::stored;
use crate::group::{Group, GroupError, Owner, Stall, Start};
use crate::ids::ShardId;
use crate::level::WITNESSES;
use crate::memory::ShardShare;
use crate::mvcc::PageId;
use crate::mvcc::pages::Pinned;
use crate::node::cores::context::CoreContext;
use crate::node::cores::context::claims::Claim;
use crate::node::cores::message::{NodeEvent, Reply, Responder, ShardRequest, Urgency};
use crate::node::options::Limits;
use crate::node::shard::applier::Applier;
use crate::node::shard::attempt::Miss;
use crate::node::shard::base::Base;
use crate::node::shard::data::ShardData;
use crate::node::shard::group_owner::GroupOwner;
use crate::node::shard::head::Head;
use crate::node::shard::lane::ShardLane;
use crate::node::shard::large::LargePut;
use crate::node::shard::lead::Lead;
use crate::node::shard::parked::Parked;
use crate::node::shard::proposer::Proposer;
use crate::node::shard::staging::StagingLimits;
use crate::node::shard::upkeep::checkpoint::Checkpointer;
use crate::node::shard::upkeep::coverage::Coverage;
use crate::node::shard::upkeep::dump::Dumps;
use crate::node::shard::upkeep::reclaim::Reclaimer;
use crate::node::shard::upkeep::repair::Repairer;
use crate::node::shard::upkeep::{cache, refill, sealing, verify};
use crate::node::shard::writer::Writer;
use crate::request::PutRequest;
use crate::request::footprint::Footprint;

/// Delay between rounds of admitting parked writes. It lets one round stage its data before the
/// next checks the staged size.
const ROUND_INTERVAL: Duration = Duration::from_millis(2);

/// A round admits at most 1/N of the staging limit.
const ROUND_PARTS: u64 = 8;

/// What a put has waited for, and holds during its next attempt.
#[derive(Default)]
struct Held {
    claim: Option<Claim>,
    page: Option<Pinned>,
}

/// One shard of this core. Dereferences to its data, as in `shard.store`.
pub struct Shard {
    data: Rc<ShardData>,
    pub group: Group,
    pub(crate) lead: Rc<Lead>,
    pub(crate) writer: Rc<Writer>,
    pub(crate) proposer: Rc<Proposer>,
    pub(crate) applier: Rc<Applier>,
    pub(crate) checkpointer: Checkpointer,
    pub(crate) reclaimer: Rc<Reclaimer>,
    pub(crate) repairer: Rc<Repairer>,
    pub(crate) dumps: Dumps,
    parked: Parked,
    /// Another round of `admit_parked` is scheduled.
    admits_soon: Cell<bool>,
}

impl Deref for Shard {
    type Target = ShardData;

    fn deref(&self) -> &ShardData {
        &self.data
    }
}

impl Shard {
    /// Opens the shard's group as a follower.
    ///
    /// # Errors
    /// The log contradicts itself or the checkpoint.
    pub(crate) async fn open(
        data: ShardData,
        base: &Base,
        identity: Identity,
        limits: &Limits,
        start: impl FnOnce(&ShardData, Rc<dyn Owner>) -> Start,
    ) -> Result<Self, GroupError> {
        let (data, lead) = (Rc::new(data), Rc::new(Lead::new(base.epoch)));
        data.begun.set(base.generation);
        let head = Rc::new(RefCell::new(Head::new(limits.batch_bytes_max)));
        let coverage = Rc::new(Coverage::new(base.applied));
        let applier = Rc::new(Applier::new(&data, &head, &lead, &coverage, base.settled));
        let owner = GroupOwner {
            data: data.clone(),
            applier: Rc::downgrade(&applier),
        };
        let group = Group::open(start(&data, Rc::new(owner))).await?;
        applier.set_group(group.clone());
        let reclaimer = Rc::new(Reclaimer::new(&data));
        Ok(Self {
            writer: Rc::new(Writer::new(&data, &head)),
            proposer: Rc::new(Proposer {
                data: data.clone(),
                head,
                lead: lead.clone(),
                group: group.clone(),
            }),
            checkpointer: Checkpointer::new(&data, &group, &coverage, &reclaimer, identity),
            repairer: Rc::new(Repairer::new(&data)),
            dumps: Dumps::new(&data, &reclaimer),
            parked: Parked::default(),
            admits_soon: Cell::new(false),
            data,
            group,
            lead,
            applier,
            reclaimer,
        })
    }

    /// Spawns the shard's tasks, which run until the node stops.
    pub(crate) fn spawn_tasks(self: &Rc<Self>) {
        spawn(self.proposer.clone().run());
        // What is in the backlog has its revision, so all later writes wait for it.
        spawn(self.writer.clone().stage_backlog());
        spawn_as(Activity::Sealing, self.clone().maintain());
        spawn_as(Activity::Compaction, self.reclaimer.clone().run());
        spawn(self.repairer.clone().run());
        spawn_as(Activity::Warming, cache::run(self.data.clone()));
        spawn_as(Activity::Warming, refill::run(self.data.clone()));
    }

    /// Drops the parked writes, once the node has stopped.
    pub(crate) fn stop(&self) {
        self.parked.take_all();
    }

    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn held_for_calls(&self) -> [(&'static str, usize); 3] {
        [
            ("dumps", self.dumps.count()),
            ("parked writes", self.parked.count()),
            ("pages", self.pages().pinned_or_loading()),
        ]
    }

    /// Describes the state of the shard and its group for diagnostics.
    #[cfg(any(test, feature = "testing"))]
    pub fn describe(&self) -> String {
        format!(
            "shard {}: epoch {}, last wait {:?}, {}",
            self.id,
            self.lead.epoch(),
            self.applier.last_wait(),
            self.group.describe()
        )
    }

    /// Handles a request and replies to `responder`, possibly later.
    pub fn submit(self: &Rc<Self>, request: ShardRequest, responder: Responder) {
        let mailbox = &self.context.mailbox;
        match request {
            ShardRequest::Get(get) => {
                let found = read::get_cached(self, &get.request, get.at, get.bytes_max);
                mailbox.respond(responder, found.map(Reply::erase));
            }
            ShardRequest::Put(put) => self.put(put, responder, Held::default()),
            _ if self.has_backpressure() => self.parked.push(request, responder),
            ShardRequest::WaitForRoom(_) => mailbox.respond(responder, Ok(().erase())),
        }
    }

    /// Makes an attempt, and another whenever it has what the last one lacked.
    fn put(self: &Rc<Self>, put: PutRequest, responder: Responder, held: Held) {
        let context = &self.context;
        let (claim, page) = match self.attempt((&put).into(), held.claim.is_some()) {
            Ok(reply) => {
                return (context.settler).respond_at(reply.revision, responder, reply.erase());
            }
            Err(Miss::Refused(error)) => return context.mailbox.respond(responder, Err(error)),
            Err(Miss::NoRoom) => return self.parked.push(ShardRequest::Put(put), responder),
            Err(Miss::Claimed) => (Some(context.claims.claim(Footprint::of_put(&put))), None),
            Err(Miss::Backlog) => (None, None),
            Err(Miss::Page(page)) => (None, Some(page)),
            Err(Miss::CompareFails) => unreachable!("a put has no compare"),
        };
        let (shard, loaded) = (self.clone(), held.page);
        spawn(async move {
            let held = match claim {
                Some(claim) => claim.granted().await.map(|()| Held {
                    claim: Some(claim),
                    page: loaded,
                }),
                None => shard
                    .load(page)
                    .await
                    .map(|page| Held { claim: None, page }),
            };
            match held {
                Ok(held) => shard.put(put, responder, held),
                Err(error) => shard.context.mailbox.respond(responder, Err(error)),
            }
        });
    }

    /// Waits until there is no backlog, and then loads any `page`.
    async fn load(&self, page: Option<PageId>) -> Result<Option<Pinned>, Error> {
        self.writer.caught_up().await;
        read::load(self.pages(), page.as_slice()).await
    }

    /// Gives back what this shard holds beyond its share.
    pub(crate) fn free_memory(&self) {
        self.pages().shrink_cache(self.context.clock.now_ns());
        self.group.shrink_cache();
        if self.is_seal_due() || self.applier.is_held_back() {
            self.wake();
        }
    }

    /// Background task that seals on demand. Returns if the disk fails.
    async fn maintain(self: Rc<Self>) {
        loop {
            let worked = match sealing::step(&self).await {
                Ok(worked) => worked,
                Err(error) => return self.fail(&error),
            };
            self.applier.apply_waiting(worked);
            self.admit_parked();
            if !worked {
                self.woken().await;
            }
        }
    }

    /// Evaluates parked writes, round by round, until the shard falls behind again.
    fn admit_parked(self: &Rc<Self>) {
        let bytes = self.staging.bytes_max() / ROUND_PARTS;
        let has_room = || !self.has_backpressure();
        let submit = |request, responder| self.submit(request, responder);
        if self.parked.admit_round(bytes, has_room, submit) && !self.admits_soon.replace(true) {
            let shard = self.clone();
            spawn(async move {
                sleep(ROUND_INTERVAL).await;
                shard.admits_soon.set(false);
                shard.admit_parked();
            });
        }
    }

    /// Stops proposing, and rejects the parked writes, after this node has lost leadership.
    pub(crate) fn stop_leading(&self) {
        self.lead.set_reign(None);

        for (_, responder) in self.parked.take_all() {
            self.context
                .mailbox
                .respond(responder, Err(Error::NoLeader));
        }
    }

    /// Whether this node leads the cluster, or is about to.
    pub fn leads(&self) -> bool {
        self.lead.reign().is_some()
    }

    fn is_blocked(&self) -> bool {
        self.parked.count() > 0 || self.applier.is_held_back()
    }

    /// Whether ticks have nothing to do until the group's next message.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.group.is_at_rest() && !self.is_blocked()
    }

    /// Adds the last committed entry that is durable here to the witness's draft. Log 0's also says
    /// whether the cluster's level allows a witness.
    pub(crate) fn note_committed(&self) {
        let context = &self.context;
        // A store that has had no leader may still change its shard count.
        let Some(last) = self.group.last_secured().filter(|last| last.term > 0) else {
            return;
        };
        if context.witness.note_committed(self.id, stored(last)) {
            context.drafted(Urgency::Usual);
        }
        if self.id == ShardId(0)
            && let Some((level, lowest)) = self.group.levels_from(last)
        {
            let is_wanted = &mut context.witness.draft().is_wanted;
            // A restart forgets that a downgrade has committed, and must not undo it.
            let level = if *is_wanted { level } else { lowest };
            *is_wanted = level.min(context.level) >= WITNESSES;
        }
    }

    /// Called every heartbeat interval unless at rest, with a stall that affects all shards of the
    /// core.
    pub(crate) fn tick(&self, of_core: Option<Stall>) {
        let group = &self.group;
        group.tick(self.context.other_leader());
        for (member, last) in group.followers().matched() {
            last.inspect(|last| {
                (self.context.acquaintances).note_acknowledged(member, self.id, *last)
            });
        }
        let is_deposed = self
            .lead
            .term()
            .is_some_and(|it| group.led_term() != Some(it));

        let stall = group.stall(
            self.leads(),
            self.is_blocked() && !self.parked.take_has_admitted(),
        );
        let stall = is_deposed
            .then_some(Stall::Uncommitted)
            .or(stall)
            .or(of_core);
        if let Some((reign, stall)) = self.lead.reign().zip(stall) {
            let shard = self.id;
            let stalled = NodeEvent::Stalled {
                shard,
                reign,
                stall,
            };
            self.context.mailbox.report(stalled);
        }
    }
}

#[cfg(test)]
mod tests;
