//! Carries out committed compactions, in the same way on every member.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use crate::env::activity::Activity;
use crate::env::signal::Signal;
use crate::env::task::spawn;
use crate::env::turn;
use crate::error::Error;
use crate::limits::KEPT_HASHES_MAX;
use crate::node::cluster::local_member::LocalMember;
use crate::node::execution::hashes;
use crate::request::HashKv;

pub(crate) struct Compactions {
    local: Rc<LocalMember>,
    /// The first is in progress. They run in order because each hash depends on the result of the
    /// previous ones.
    queue: RefCell<VecDeque<i64>>,
    propagated: Signal,
    /// Hashes of the latest compactions by revision. Not persisted, as in etcd.
    hashes: RefCell<BTreeMap<i64, HashKv>>,
}

impl Compactions {
    pub fn new(local: &Rc<LocalMember>) -> Self {
        Self {
            local: local.clone(),
            queue: RefCell::default(),
            propagated: Signal::default(),
            hashes: RefCell::default(),
        }
    }

    pub fn hash(&self, revision: i64) -> Option<HashKv> {
        self.hashes.borrow().get(&revision).copied()
    }

    pub fn on_commit(self: &Rc<Self>, revision: i64) {
        self.queue.borrow_mut().push_back(revision);
        if self.queue.borrow().len() == 1 {
            spawn(self.clone().run_queue());
        }
    }

    async fn run_queue(self: Rc<Self>) {
        while let Some(revision) = { self.queue.borrow().front().copied() } {
            let hash = hashes::before_compaction(&self.local.shards, revision);
            if let Some(hash) = turn::scope(Activity::LargeRead, hash).await {
                let mut hashes = self.hashes.borrow_mut();
                hashes.insert(hash.hash_revision, hash);
                if hashes.len() > KEPT_HASHES_MAX {
                    hashes.pop_first();
                }
            }
            if let Err(error) = self.propagate(revision).await {
                tracing::info!(target: "debug", %error, revision, "compaction failed");
            }
            self.queue.borrow_mut().pop_front();
        }
    }

    /// Applies a committed compaction on all cores and shards.
    pub async fn propagate(&self, revision: i64) -> Result<(), Error> {
        let (order, shards) = (&self.local.context.order, &self.local.shards);
        assert!(
            revision <= order.settled(),
            "only settled history is compacted"
        );
        order.set_compacted(revision);
        self.propagated.notify();
        shards
            .cores()
            .with(move |core| core.context.watching.with(|hub| hub.compacted(revision)))
            .await?;
        self.compact_shards(revision, false).await
    }

    /// Waits until all shards have begun a committed compaction or, if it is physical, ended it.
    pub async fn wait_for(&self, revision: i64, physical: bool) -> Result<(), Error> {
        let order = &self.local.context.order;
        let is_hashed = || (order.compacted() >= revision).then_some(());
        self.propagated.until(is_hashed).await;
        self.compact_shards(revision, physical).await
    }

    async fn compact_shards(&self, revision: i64, wait: bool) -> Result<(), Error> {
        self.local
            .shards
            .every()
            .call(async move |shard| shard.reclaimer.compact(revision, wait).await)
            .await
            .map(drop)
    }
}
