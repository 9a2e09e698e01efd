//! Cuts the leader and one other member off from the rest. Unless the two are a quorum, that
//! member's word must confirm no read and no renewal.

use super::{Cluster, logged_members};
use crate::sim::member::Member;
use crate::sim::tasks::spawn_on;

impl Cluster {
    /// Tries one such member, if the healed cluster has any.
    pub(super) fn check_minority(&self) -> Result<(), String> {
        let leader = self.await_members()?;
        let members = logged_members(&self.net.serving(leader.id).expect("it leads"));
        let is_minority = |asker: &&Member| {
            asker.id != leader.id && !members.has_majority(|id| [leader.id, asker.id].contains(&id))
        };
        let Some(asker) = self.members().filter(is_minority).last() else {
            return Ok(());
        };
        match self.answers_in_pair(leader, asker)?.contains(&true) {
            true => Err(format!(
                "nodes {} and {} answer without a quorum",
                leader.id, asker.id
            )),
            false => self.await_requests(),
        }
    }

    /// Whether a read and a renewal on each core of `asker` are answered while the two are cut off.
    pub(super) fn answers_in_pair(
        &self,
        leader: &Member,
        asker: &Member,
    ) -> Result<Vec<bool>, String> {
        let pair = [leader.id, asker.id];
        let [Some(leading), Some(asking)] = pair.map(|id| self.net.serving(id)) else {
            return Ok(Vec::new());
        };
        let others = self.members().filter(|it| !pair.contains(&it.id));
        let links = others.flat_map(|it| pair.map(|id| (id, it.id)));
        self.net.cut.replace(links.collect());
        let mut calls = Vec::new();
        for (at, core) in asking.iter().cloned().enumerate() {
            // A learner reads for no client, but confirms the leader for other calls.
            let reader = core.clone();
            let read = spawn_on(asker.life.get(), at, async move {
                reader.leader.catch_up().await
            });
            let vouch = async move { core.leader.vouch(pair[0]).await };
            let (vouch, target) = (spawn_on(asker.life.get(), at, vouch), leading[0].clone());
            let renewal = async move { target.leases.renew(&[-1], vouch.await.ok()?).await.ok() };
            let renewal = spawn_on(leader.life.get(), 0, renewal);
            calls.push(self.track(async move { matches!(renewal.await, Ok(Some(_))) }));
            calls.push(self.track(async move { read.await == Ok(Ok(())) }));
        }
        self.pass(self.election_timeout() / 3)?;
        self.net.cut.take();
        Ok(calls.iter().map(|call| call.get()).collect())
    }
}
