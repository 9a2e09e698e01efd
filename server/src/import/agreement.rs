//! How the members agree on the end of etcd's log before they import it (protocol.md, "Import").
//!
//! 1. Each takes the entries that it lacks from the most up-to-date log that it sees.
//! 2. Once a majority has the same log, each that can apply it *pledges* it, durably. A member
//!    that sees a pledge makes the same one.
//! 3. Once a majority has pledged one log, all import it. One that cannot joins without data.
//!
//! A member gives up its pledge only for a majority's, or with its unfinished import. Changes of
//! membership are never replayed, so all members that pledge one log have the same voters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::sleep;
use std::time::Duration;

use engine::group::types::Members;
use engine::ids::MemberId;

use super::etcd_dir::EtcdDir;
use super::etcd_log::EtcdLog;
use super::plan::Plan;
use super::replay::{self, Replayed};
use super::survey::{self, Survey};
use crate::fatal::Exit;
use crate::log::throttle::Throttle;
use crate::peer::callers::MorePages;
use crate::peer::offer::{Offer, Position, Stance};
use crate::snapshot::file::SnapshotFile;
use crate::tls::Tls;

const ASK_EVERY: Duration = Duration::from_millis(100);

/// A member that gives up still answers for this long, so that the others learn why.
const LINGER: Duration = Duration::from_secs(3);

pub const REMEDY: &str = "If the others serve as a Stoa cluster, move this data away and start \
    with --initial-cluster-state existing. Otherwise start etcd again on all members, put any key, \
    and stop them; if etcd has no quorum, continue from one member (docs/operate/migrate.md)";

/// This member's data under etcd.
pub struct Source<'a> {
    pub dir: &'a EtcdDir<'a>,
    pub file: &'a SnapshotFile,
    pub log: &'a EtcdLog,
    pub members: &'a Members,
    pub ttl_min_s: i64,
}

pub enum Outcome {
    Import(Replayed),
    /// The others have begun the cluster, and this member copies their data.
    Join,
}

pub struct Agreement<'a> {
    source: Source<'a>,
    tls: Option<&'a Tls>,
    voters: BTreeSet<MemberId>,
    /// Shared with the thread that answers the others.
    plan: Arc<Mutex<Plan>>,
    /// The logs that this member cannot apply, and why.
    refused: BTreeMap<Position, String>,
    /// Why it last failed to get or apply a log.
    obstacle: Option<String>,
}

impl<'a> Agreement<'a> {
    pub fn new(source: Source<'a>, plan: Plan, tls: Option<&'a Tls>) -> Self {
        Self {
            voters: source.members.last_voters(),
            source,
            tls,
            plan: Arc::new(Mutex::new(plan)),
            refused: BTreeMap::new(),
            obstacle: None,
        }
    }

    /// What the peer port must serve until the import has ended.
    pub fn pages(&self) -> MorePages {
        let plan = self.plan.clone();
        Arc::new(move |path| {
            let plan = plan.lock().ok()?;
            survey::answer(path, &plan.offer, &plan.log)
        })
    }

    pub fn offer(&self) -> Offer {
        self.plan().offer
    }

    /// Waits for a majority, however long that takes.
    pub fn reach(&mut self) -> Result<Outcome, Exit> {
        let (mut logged, is_final) = (Throttle::new(), self.plan().is_final);
        if is_final {
            return self.import(self.offer().shards);
        }
        loop {
            let survey = Survey::take(self.source.members, &self.offer(), self.tls);
            if let Some(outcome) = self.step(&survey)? {
                return Ok(outcome);
            }
            if logged.admit(self.obstacle.clone()) {
                tracing::warn!(
                    etcd_term = self.source.log.last.term,
                    etcd_index = self.source.log.last.index,
                    unreachable = survey.silent.join(", "),
                    cause = self.obstacle,
                    remedy = "start Stoa on the other members; etcd's files are unchanged",
                    "waiting for a majority to import etcd's data"
                );
            }
            sleep(ASK_EVERY);
        }
    }

    fn step(&mut self, survey: &Survey) -> Result<Option<Outcome>, Exit> {
        if self.offer().stance != Stance::Pledged && self.chosen(survey).is_none() {
            self.advance(survey)?;
        }
        if let Some(last) = self.chosen(survey) {
            return self.conclude(last, survey);
        }
        let is_foreign = |id| {
            survey
                .answers
                .get(&id)
                .is_some_and(|it| it.offer.is_none() && it.cluster != 0)
        };
        if !self.is_majority(|id| !is_foreign(id)) {
            // They were restored, or imported by an older release. The fingerprint decides.
            return self.import(survey.shards(self.offer())).map(Some);
        }
        let offers = Vec::from_iter(self.voters.iter().map(|id| self.offer_of(*id, survey)));
        if !may_agree(&offers) {
            sleep(LINGER);
            let others = "too many other members cannot catch up with etcd's log, and tell why";
            return Err(self.refusal(self.obstacle.as_deref().unwrap_or(others)));
        }
        Ok(None)
    }

    /// Steps 1 and 2.
    fn advance(&mut self, survey: &Survey) -> Result<(), Exit> {
        // If this member's log has a later term, etcd may have run again since the pledge.
        let log = self.source.log;
        let is_current = |it: &Position| it.term >= log.last.term && it.index >= log.committed;
        let (pledged, open): (Vec<_>, Vec<_>) =
            survey.offers().partition(|it| it.stance == Stance::Pledged);
        if let Some(last) = pledged.iter().map(|it| it.last).filter(is_current).max()
            && self.pledge(last, survey)?
        {
            return Ok(());
        }
        let last = open
            .iter()
            .map(|it| it.last)
            .fold(self.offer().last, Ord::max);
        if let Some(plan) = self.plan_for(last, survey) {
            *self.plan() = plan;
            if self.is_majority(|id| self.offer_of(id, survey).is_some_and(|it| it.last == last)) {
                self.pledge(last, survey)?;
            }
        }
        Ok(())
    }

    /// The log that a majority has pledged. An election proves one too, whose voters a member that
    /// is behind may not know.
    fn chosen(&self, survey: &Survey) -> Option<Position> {
        let pledge = |id| {
            self.offer_of(id, survey)
                .filter(|it| it.stance == Stance::Pledged)
                .map(|it| it.last)
        };
        let mut pledges = self.voters.iter().copied().filter_map(pledge);
        pledges.find(|last| {
            survey.elected_shards(*last).is_some()
                || self.is_majority(|id| pledge(id) == Some(*last))
        })
    }

    /// Step 3.
    fn conclude(&mut self, last: Position, survey: &Survey) -> Result<Option<Outcome>, Exit> {
        let committed = self.source.log.committed;
        if committed > last.index {
            return Err(self.source.dir.refused(&format!(
                "this member has committed entry {committed}, but the others have imported etcd's \
                 log only up to entry {}, perhaps from older copies of their data. Nothing was \
                 changed. To keep this member's writes, continue from it alone \
                 (docs/operate/migrate.md); to discard them, move its data away and start with \
                 --initial-cluster-state existing",
                last.index
            )));
        }
        if self.pledge(last, survey)? {
            return self.import(survey.shards(self.offer())).map(Some);
        }
        Ok(survey.elected_shards(last).map(|_| {
            tracing::warn!(
                cause = self.obstacle,
                "this member is behind; it will copy the data from the others"
            );
            let offer = &mut self.plan().offer;
            (offer.last, offer.stance) = (last, Stance::Pledged);
            Outcome::Join
        }))
    }

    /// Pledges the log that ends at `last`, if this member can get and apply it.
    fn pledge(&mut self, last: Position, survey: &Survey) -> Result<bool, Exit> {
        let offer = self.offer();
        if (offer.stance, offer.last) == (Stance::Pledged, last) {
            return Ok(true);
        }
        let Some(mut plan) = self.plan_for(last, survey) else {
            return Ok(false);
        };
        if let Err(why) = self.replay(&plan)? {
            self.refused.insert(last, why.clone());
            self.note_obstacle(Stance::Stuck, why);
            return Ok(false);
        }
        (plan.offer.stance, self.obstacle) = (Stance::Pledged, None);
        self.save(plan).map(|()| true)
    }

    /// This member's plan with the log that ends at `last`, if it can be had.
    fn plan_for(&mut self, last: Position, survey: &Survey) -> Option<Plan> {
        if let Some(why) = self.refused.get(&last) {
            self.note_obstacle(Stance::Stuck, why.clone());
            return None;
        }
        let (mut plan, applied) = (self.plan().clone(), self.source.log.applied);
        let own = plan.log.between(applied, last);
        match own.map_or_else(|| survey.fetch(applied, last, self.tls), Ok) {
            Ok(entries) => {
                plan.follow(applied, entries, last);
                plan.offer.stance = Stance::Open;
                Some(plan)
            }
            Err(stance) => {
                let why = format!(
                    "this member is behind: its database has etcd's log up to entry {applied} of \
                     {}, and no other member can send the rest",
                    last.index
                );
                self.note_obstacle(stance, why);
                None
            }
        }
    }

    fn note_obstacle(&mut self, stance: Stance, why: String) {
        self.obstacle = Some(why);
        let offer = &mut self.plan().offer;
        if offer.stance != Stance::Pledged {
            offer.stance = stance;
        }
    }

    fn import(&self, shards: u16) -> Result<Outcome, Exit> {
        let mut plan = self.plan().clone();
        let replayed = self.replay(&plan)?.map_err(|why| self.refusal(&why))?;
        if !plan.is_final {
            (plan.offer.shards, plan.is_final) = (shards, true);
            self.save(plan)?;
        }
        Ok(Outcome::Import(replayed))
    }

    fn replay(&self, plan: &Plan) -> Result<Result<Replayed, String>, Exit> {
        let Source {
            dir,
            file,
            log,
            ttl_min_s,
            ..
        } = self.source;
        let Some(entries) = plan.log.between(log.applied, plan.offer.last) else {
            return Ok(Err(format!(
                "etcd's log has a gap after entry {}",
                log.applied
            )));
        };
        let replayed = replay::run(file, &entries, ttl_min_s, &dir.work())?;
        Ok(replayed.map_err(|why| format!("{why}, so only etcd can apply it to this database")))
    }

    fn save(&self, plan: Plan) -> Result<(), Exit> {
        let dir = self.source.dir;
        plan.save(&dir.work()).map_err(|error| dir.failed(&error))?;
        *self.plan() = plan;
        Ok(())
    }

    fn refusal(&self, why: &str) -> Exit {
        let remedy = match self.source.members.peers.len() {
            1 => "Start etcd with the same flags, put any key, and stop it; then start Stoa again",
            _ => REMEDY,
        };
        self.source
            .dir
            .refused(&format!("{why}. Nothing was changed. {remedy}"))
    }

    fn offer_of(&self, id: MemberId, survey: &Survey) -> Option<Offer> {
        match id.0 == self.source.log.member {
            true => Some(self.offer()),
            false => survey.answers.get(&id)?.offer,
        }
    }

    fn is_majority(&self, counts: impl Fn(MemberId) -> bool) -> bool {
        self.voters.iter().filter(|id| counts(**id)).count() > self.voters.len() / 2
    }

    fn plan(&self) -> MutexGuard<'_, Plan> {
        self.plan.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a majority can still pledge one log. `offers` has each voter's, unless it is silent.
fn may_agree(offers: &[Option<Offer>]) -> bool {
    let with = |stance| {
        offers
            .iter()
            .flatten()
            .filter(move |it| it.stance == stance)
    };
    let alike = |one: &Offer| {
        with(Stance::Pledged)
            .filter(|it| it.last == one.last)
            .count()
    };
    let free = offers.len() - with(Stance::Stuck).count() - with(Stance::Pledged).count();
    free + with(Stance::Pledged).map(alike).max().unwrap_or(0) > offers.len() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_pledges_end_the_wait_once_nobody_can_decide() {
        let offer = |stance, index| {
            let last = Position { term: 2, index };
            Some(Offer {
                last,
                stance,
                ..Offer::default()
            })
        };
        let [ten, eleven] = [10, 11].map(|index| offer(Stance::Pledged, index));
        let [open, stuck] = [Stance::Open, Stance::Stuck].map(|stance| offer(stance, 11));
        assert!(may_agree(&[ten, eleven, open]) && may_agree(&[ten, stuck, None]));
        assert!(!may_agree(&[ten, eleven, stuck]) && !may_agree(&[open, stuck, stuck]));
    }
}
