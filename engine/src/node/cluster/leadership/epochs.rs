//! Epoch transitions, identical on every node (protocol.md, rules 6 and 7). Each shard applies
//! its log up to the new leader's fence and waits. Once all shards are there, no entry from an
//! earlier epoch can still commit, so anything unsettled is void, and the shards resume.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use crate::env::task::spawn;
use crate::error::Error;
use crate::ids::{Epoch, ShardId};
use crate::node::cluster::leadership::Leadership;
use crate::node::cluster::local_member::LocalMember;
use crate::node::cores::context::counts;
use crate::node::cores::message::{ShardWait, Urgency};
use crate::node::execution::shards::Shards;

/// What each shard last reported that it waits for.
struct Waits(Vec<ShardWait>);

impl Waits {
    /// The epoch to enter, if every shard has reached one after `epoch`.
    fn next_epoch(&self, epoch: Epoch) -> Option<Epoch> {
        let reached = |wait: &ShardWait| match *wait {
            ShardWait::Epoch(reached) => reached,
            ShardWait::Revision { epoch, .. } => epoch,
        };
        self.0.iter().map(reached).min().filter(|it| *it > epoch)
    }

    /// Whether shards wait for a revision of `epoch` that no log has, as after
    /// `--force-new-cluster`: all the others have left that epoch.
    fn has_lasting_gap(&self, epoch: Epoch, settled: i64) -> bool {
        let is_blocked = |wait: &ShardWait| match *wait {
            ShardWait::Epoch(reached) => reached > epoch,
            ShardWait::Revision {
                epoch: of,
                revision,
            } => of == epoch && revision > settled,
        };
        self.0.iter().all(is_blocked) && self.next_epoch(epoch).is_none()
    }
}

pub(crate) struct Epochs {
    local: Rc<LocalMember>,
    leadership: Rc<Leadership>,
    waits: RefCell<Waits>,
    is_entering: Cell<bool>,
}

impl Epochs {
    pub fn new(local: &Rc<LocalMember>, leadership: &Rc<Leadership>) -> Self {
        let begun = ShardWait::Epoch(local.context.order.epoch());
        Self {
            local: local.clone(),
            leadership: leadership.clone(),
            waits: RefCell::new(Waits(vec![begun; usize::from(local.context.shards)])),
            is_entering: Cell::new(false),
        }
    }

    pub fn on_wait(self: &Rc<Self>, shard: ShardId, wait: ShardWait) {
        self.waits.borrow_mut().0[usize::from(shard.0)] = wait;
        if !self.is_entering.replace(true) {
            spawn(self.clone().advance());
        }
    }

    async fn advance(self: Rc<Self>) {
        let (context, order) = (&self.local.context, &self.local.context.order);
        while let Some(next) = { self.waits.borrow().next_epoch(order.epoch()) } {
            if let Err(error) = self.enter(next).await {
                // Fatal: this node could never enter a later epoch.
                return context.stop(&error);
            }
        }
        self.is_entering.set(false);
        let (epoch, settled) = (order.epoch(), order.settled());
        if self.waits.borrow().has_lasting_gap(epoch, settled) {
            let cores = self.local.shards.cores();
            cores.notify(move |core| core.owned().for_each(|it| it.applier.skip_void(epoch)));
        }
    }

    async fn enter(&self, epoch: Epoch) -> Result<(), Error> {
        // If the epoch is another leader's, this node has to stop assigning revisions first.
        self.leadership.observe();
        let (context, shards) = (&self.local.context, &self.local.shards);
        let (order, settled) = (&context.order, context.order.settled());
        assert!(!order.is_open(), "no revision is assigned between epochs");
        // A core that saw the order open may still be in the turn in which it takes a revision.
        shards.barrier().await?;
        counts::add(&context.counts.voided, order.last().abs_diff(settled));
        order.restart(settled);
        context.origins.end_epoch(settled);
        // Every shard must drop its void changes before any shard resumes.
        shards
            .cores()
            .with(move |core| drop_void(core, settled))
            .await?;
        assert_eq!(order.last(), settled, "nothing commits between epochs");
        order.set_epoch(epoch);
        let leads = context.status.reign().map(Epoch::of_term) == Some(epoch);
        let leader = leads.then_some(self.local.run);
        (context.witness.draft().witness.timeline).begin(epoch, settled, leader);
        context.drafted(Urgency::AtOnce);

        let resume = move |core: &Shards| {
            core.owned().for_each(|it| it.applier.enter(epoch, settled));
            core.context.leader_changed.notify();
        };
        shards.cores().with(resume).await.map(drop)
    }
}

/// Drops one core's void changes, which are those above `settled`. Nothing commits meanwhile.
fn drop_void(shards: &Shards, settled: i64) {
    let context = &shards.context;
    context.writes.parts.take(context.core, |_, _| true);
    shards.owned().for_each(|it| it.writer.drop_void());
    shards.owned().for_each(|it| it.applier.drop_void(settled));
    context.settler.drop_void();
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAR: ShardWait = ShardWait::Revision {
        epoch: Epoch(1),
        revision: 50,
    };

    fn at(epoch: u64) -> ShardWait {
        ShardWait::Epoch(Epoch(epoch))
    }

    #[test]
    fn the_earliest_epoch_that_all_shards_have_reached_is_next() {
        assert_eq!(Waits(vec![at(3), at(1)]).next_epoch(Epoch(1)), None);
        assert_eq!(Waits(vec![at(3), FAR]).next_epoch(Epoch(1)), None);
        assert_eq!(
            Waits(vec![at(3), at(2)]).next_epoch(Epoch(1)),
            Some(Epoch(2))
        );
    }

    #[test]
    fn a_gap_lasts_only_if_no_shard_can_fill_it() {
        assert!(Waits(vec![at(2), FAR]).has_lasting_gap(Epoch(1), 49));
        assert!(!Waits(vec![at(2), FAR]).has_lasting_gap(Epoch(1), 50));
        assert!(!Waits(vec![at(1), FAR]).has_lasting_gap(Epoch(1), 49));
        assert!(!Waits(vec![at(3), FAR]).has_lasting_gap(Epoch(2), 49));
        assert!(!Waits(vec![at(2), at(2)]).has_lasting_gap(Epoch(1), 49));
    }
}
