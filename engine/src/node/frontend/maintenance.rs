//! Operators' requests: status, alarms, compaction, defragmentation, checkpoints and hashes.

use std::rc::Rc;

use bytes::Bytes;

use crate::error::Error;
use crate::ids::MemberId;
use crate::keys::KeyRange;
use crate::mvcc::usage_report::{UsageReport, UsageTally};
use crate::node::cluster::reign::Reign;
use crate::node::cluster::services::Services;
use crate::node::cores::context::CoreContext;
use crate::node::cores::context::remote::Remote;
use crate::node::cores::shared::alarms::{ALARM_CORRUPT, ALARM_NO_SPACE};
use crate::node::execution::hashes;
use crate::node::execution::shards::Shards;
use crate::node::execution::usage;
use crate::node::frontend::heavy::{self, with_permit};
use crate::request::HashKv;
use crate::request::budget::{Demand, Grant};
use crate::request::cost::ReadCost;
use crate::request::migration::{Piece, StandbyState};
use crate::request::origin::Origin;

/// etcd's `StatusResponse`, without versions.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// The settled revision.
    pub revision: i64,
    /// The live data, and what a defragmentation would free. Jobs go by the difference.
    pub db_size: i64,
    /// The part of `db_size` that is live data.
    pub db_size_in_use: i64,
    /// Leader of group 0.
    pub leader: Option<MemberId>,
    /// Combined progress of the logs. As in etcd, it never decreases and is never below the
    /// revision. Cluster restore tools rely on this.
    pub raft_index: u64,
    /// Term of group 0.
    pub raft_term: u64,
    /// Like `raft_index`, but for applied entries.
    pub raft_applied_index: u64,
    /// Active alarms and other errors, formatted as in etcd.
    pub errors: Vec<String>,
    /// The quota in bytes, or 0 for unlimited.
    pub quota: u64,
}

impl Status {
    /// The quota as reported to clients. Unlimited is -1 as in etcd, whose alerts divide by it.
    pub fn reported_quota(&self) -> i64 {
        match self.quota {
            0 => -1,
            bytes => i64::try_from(bytes).unwrap_or(i64::MAX),
        }
    }
}

/// Runs the maintenance requests of a core's clients.
pub struct Maintenance {
    context: Rc<CoreContext>,
    shards: Rc<Shards>,
}

impl Maintenance {
    pub(super) fn new(shards: &Rc<Shards>) -> Self {
        Self {
            context: shards.context.clone(),
            shards: shards.clone(),
        }
    }

    /// The number of pages that are known to be damaged, and are not repaired yet.
    ///
    /// # Errors
    /// The node is stopping.
    pub async fn damaged_pages(&self) -> Result<usize, Error> {
        let shards = self.shards.every();
        let each = shards.with(|shard| shard.store.borrow().pages.damage().pages().len());
        Ok(each.await?.into_iter().sum())
    }

    /// Returns this node's status.
    ///
    /// # Errors
    /// Too many requests are in flight, or the node is stopping.
    pub async fn status(&self) -> Result<Status, Error> {
        let space = &self.context.space;
        let db_size_in_use = space.live_bytes() as i64;
        let db_size = db_size_in_use + space.garbage_bytes() as i64;
        let group = self.services().with(|it| it.local.group_status()).await?;
        // A leader may have been elected since core 0 replied.
        let leader = group.leader.or_else(|| self.context.status.leader());
        let mut errors = Vec::new();
        if leader.is_none() {
            errors.push(Error::NoLeader.to_string());
        }
        for (member, kind) in self.alarms().await? {
            let name = match kind {
                ALARM_NO_SPACE => "NOSPACE".to_owned(),
                ALARM_CORRUPT => "CORRUPT".to_owned(),
                other => other.to_string(),
            };
            // Matches protobuf's text format, which omits zero fields.
            let of = if member == 0 {
                String::new()
            } else {
                format!("memberID:{member} ")
            };
            errors.push(format!("{of}alarm:{name}"));
        }
        errors.extend(
            self.context
                .index_memory
                .is_full()
                .then(|| Error::NoMemory.to_string()),
        );
        let revision = self.context.order.settled();
        // Each shard has its own log of batched entries, so only the revision counts all changes.
        let changes = u64::try_from(revision).unwrap_or(0);
        Ok(Status {
            revision,
            db_size,
            db_size_in_use,
            leader,
            raft_index: changes + group.committed,
            raft_term: group.term,
            raft_applied_index: changes + group.applied,
            errors,
            quota: space.quota_bytes(),
        })
    }

    /// Returns the active alarms as `(member, etcd alarm type)`.
    ///
    /// # Errors
    /// Too many requests are in flight, or the node is stopping.
    pub async fn alarms(&self) -> Result<Vec<(u64, u8)>, Error> {
        self.services().with(Services::alarms).await
    }

    /// Compacts the history below `revision` and returns the store's revision. With `physical`,
    /// waits for the sweep to finish.
    ///
    /// # Errors
    /// `revision` is already compacted or in the future.
    pub async fn compact(
        &self,
        revision: i64,
        physical: bool,
        origin: Option<Origin>,
    ) -> Result<i64, Error> {
        self.context.alarms.check_writable()?;
        Reign::remote(&self.context)
            .limited(0)
            .call(async move |reign| reign.compact(revision, physical, origin).await)
            .await
    }

    /// Waits as [`Maintenance::compact`] does, for a compaction that this member has applied.
    ///
    /// # Errors
    /// Too many requests are in flight, or the node is stopping.
    pub async fn wait_for_compaction(&self, revision: i64, physical: bool) -> Result<(), Error> {
        self.services()
            .call(async move |it| it.compactions.wait_for(revision, physical).await)
            .await
    }

    /// Raises (`on`) or clears one alarm, and returns it unless there was none to clear.
    ///
    /// # Errors
    /// This node is not the leader.
    pub async fn set_alarm(
        &self,
        kind: u8,
        member: u64,
        on: bool,
    ) -> Result<Vec<(u64, u8)>, Error> {
        Reign::remote(&self.context)
            .limited(0)
            .call(async move |reign| match on {
                true => reign.alarms.raise(member, kind).await,
                false => reign.alarms.clear(member, kind).await,
            })
            .await
    }

    /// Rewrites fragmented pages now and releases the freed disk space.
    ///
    /// # Errors
    /// The disk is full or has failed.
    pub async fn defragment(&self) -> Result<(), Error> {
        self.services()
            .call(async |it| it.checkpoints.defragment().await)
            .await
    }

    /// Writes a checkpoint, using the space reserve if the disk is full.
    ///
    /// # Errors
    /// The disk is full (the previous checkpoint stays current) or has failed (the node stops).
    /// `NoLeader` if the node has not caught up or is about to install a copied checkpoint.
    #[cfg(any(test, feature = "testing"))]
    pub async fn checkpoint_now(&self) -> Result<(), Error> {
        self.context
            .mailbox
            .ask_core(
                crate::ids::CoreId(0),
                crate::node::cores::message::MakeCheckpoint,
            )
            .await
    }

    /// Computes etcd's HashKV at `revision`. 0 means the current revision; a negative revision
    /// precedes all records.
    ///
    /// # Errors
    /// The revision is compacted or in the future.
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKv, Error> {
        let current = self.context.order.settled();
        if revision > current {
            return Err(Error::FutureRevision);
        }
        // Includes 0: as in etcd, the cached hash of a compaction at 0 is returned instead of the
        // current hash.
        let is_compacted = revision >= 0 && revision <= self.context.order.compacted();
        if is_compacted
            && let Some(kept) = self
                .services()
                .with(move |it| it.compactions.hash(revision))
                .await?
        {
            return Ok(HashKv {
                revision: current,
                ..kept
            });
        }
        let cost = ReadCost::of_hash(self.context.space.live_bytes());
        let shards = self.shards.clone();
        let work = async move |_: &Grant| hashes::for_client(&shards, revision).await;
        with_permit(
            &self.context,
            heavy::Kind::Read,
            Demand::heavy(cost),
            0,
            work,
        )
        .await
    }

    /// Reports what the keys under `prefix` take on this member, and the revision of that.
    ///
    /// # Errors
    /// Too many heavy requests wait, or the node is stopping.
    pub async fn usage(&self, prefix: Bytes, rows_max: usize) -> Result<(UsageReport, i64), Error> {
        let (shards, request_bytes) = (self.shards.clone(), prefix.len());
        let work = async move |_: &Grant| {
            let (revision, tally) = (
                shards.context.order.settled(),
                UsageTally::new(prefix.len(), rows_max),
            );
            Ok((
                usage::report(&shards, KeyRange::prefix(prefix), revision, tally).await?,
                revision,
            ))
        };
        with_permit(
            &self.context,
            heavy::Kind::Read,
            Demand::heavy(usage::cost(self.context.shards, rows_max)),
            request_bytes,
            work,
        )
        .await
    }

    /// Takes a piece of a step of `stoa migrate`, and runs the step once it is whole.
    ///
    /// # Errors
    /// This node is not the leader, or the step is malformed or fails.
    pub async fn migrate(&self, piece: Piece) -> Result<StandbyState, Error> {
        Reign::remote(&self.context)
            .limited(piece.bytes.len())
            .call(async move |reign| reign.term.during(reign.standby.take(piece)).await?)
            .await
    }

    /// Core 0's services, for a call that counts as a request in flight.
    fn services(&self) -> Remote<'_, Services> {
        Services::remote(&self.context).limited(0)
    }
}
