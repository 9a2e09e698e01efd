//! Compares the members' data (protocol.md, "Hash checks"). Only two digests of the same versions
//! can raise an alarm; a member that gives none is left out.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures::StreamExt;
use futures::lock::Mutex;
use futures::stream::FuturesUnordered;

use crate::env::activity::Activity;
use crate::env::task::{sleep, spawn_as, within};
use crate::error::Error;
use crate::group::types::Members;
use crate::ids::MemberId;
use crate::node::cluster::local_member::LocalMember;
use crate::node::cluster::reign::Reign;
use crate::node::cores::context::counts;
use crate::node::cores::message::peer_requests::PeerRequests;
use crate::node::cores::message::{Digest, DigestMessage, DigestShard, PeerMessage};
use crate::node::cores::shared::alarms::ALARM_CORRUPT;
use crate::node::shard::upkeep::verify;
use crate::node::shard::upkeep::verify::DIGEST_RATE;

/// Shorter intervals are raised to this.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The time for an unpaced check, and what a paced one has beyond [`SLOWDOWN_MAX`].
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// A paced digest may take this many times as long as its rate implies.
const SLOWDOWN_MAX: u64 = 10;

/// The delay before a busy peer is asked again, which doubles up to the second value.
const POLL: (Duration, Duration) = (Duration::from_millis(5), Duration::from_secs(1));

/// A member is left out after this many election timeouts of silence, or of lag.
const PATIENCE: u32 = 3;

/// Stands for the member that differs if no majority agrees, as in etcd.
const UNKNOWN_MEMBER: MemberId = MemberId(0);

type Digests = BTreeMap<MemberId, Digest>;

pub(crate) struct HashChecks {
    local: Rc<LocalMember>,
    requests: Rc<PeerRequests>,
    /// Held while this member compares.
    running: Mutex<()>,
    /// Each peer's last paced and unpaced check, and the reply to it.
    served: RefCell<BTreeMap<(MemberId, bool), (u64, DigestMessage)>>,
}

impl HashChecks {
    pub fn new(local: &Rc<LocalMember>, requests: &Rc<PeerRequests>) -> Self {
        Self {
            local: local.clone(),
            requests: requests.clone(),
            running: Mutex::default(),
            served: RefCell::default(),
        }
    }

    /// Spawns the tasks of the checks that are enabled.
    pub fn run(self: &Rc<Self>) {
        let checks = self.local.limits.checks;
        for (interval, needs_compaction) in [(checks.periodic, false), (checks.compaction, true)] {
            if let Some(interval) = interval {
                spawn_as(
                    Activity::Check,
                    self.clone().compare_every(interval, needs_compaction),
                );
            }
        }
    }

    async fn compare_every(self: Rc<Self>, interval: Duration, needs_compaction: bool) {
        let (context, mut checked) = (&self.local.context, 0);
        while context.stopped().is_none() {
            sleep(interval.max(INTERVAL_MIN)).await;
            let _only = self.running.lock().await;
            let compacted = context.order.oldest_readable();
            let is_due = !needs_compaction || compacted > checked;
            // A check that began under the alarm could raise it again after the remedy.
            let is_known = context.alarms.check_not_corrupt().is_err();
            if !is_due || is_known || context.is_alone() || !context.order.is_open() {
                continue;
            }
            let differing = self.compare(true).await;
            if differing.is_empty() {
                checked = compacted;
            }
            for member in differing {
                let reign = Reign::remote(context);
                let raised =
                    reign.call(async move |it| it.alarms.raise(member.0, ALARM_CORRUPT).await);
                if let Err(error) = raised.await {
                    tracing::warn!(%error, "failed to raise the CORRUPT alarm");
                }
            }
        }
    }

    /// The initial check, for a member that has caught up and does not serve clients yet.
    ///
    /// # Errors
    /// Its data differs from a peer's, and no majority agrees with it. The node stops.
    pub async fn check_before_serving(&self) -> Result<(), Error> {
        if !self.local.limits.checks.is_initial || self.local.context.is_alone() {
            return Ok(());
        }
        let differing = self.compare(false).await;
        if differing.contains(&self.local.about.member) || differing.contains(&UNKNOWN_MEMBER) {
            let member = self.local.about.member;
            let error = Error::Damaged(format!("{member:x} found data inconsistency with peers"));
            self.local.context.stop(&error);
            return Err(error);
        }
        Ok(())
    }

    /// Compares all members at the settled revision, and returns those that differ. An unpaced
    /// check ends as soon as a majority agrees with this member.
    async fn compare(&self, is_paced: bool) -> Vec<MemberId> {
        let context = &self.local.context;
        let since = context.order.oldest_readable().max(0);
        let (revision, members) = (context.order.settled(), context.members());
        let ask = DigestShard {
            since,
            revision,
            is_paced,
        };
        let paced_s = u64::from(is_paced) * SLOWDOWN_MAX * context.space.used_bytes() / DIGEST_RATE;
        let (mut digests, mut is_cleared) = (Digests::new(), false);
        let collect = async {
            let of = async |member| Some((member, self.digest_of(member, ask).await?));
            let mut asked: FuturesUnordered<_> = members.peers.keys().copied().map(of).collect();
            while !is_cleared && let Some(reply) = asked.next().await {
                digests.extend(reply);
                let own = digests.get(&self.local.about.member).filter(|_| !is_paced);
                is_cleared = own.is_some() && members.has_majority(|it| digests.get(&it) == own);
            }
        };
        within(CHECK_TIMEOUT + Duration::from_secs(paced_s), collect).await;
        let members = context.members();
        digests.retain(|member, _| members.peers.contains_key(member));
        let mut differing = outvoted(&members, &digests, |it| Some(it.keys));
        if differing.is_empty() {
            differing = outvoted(&members, &digests, |it| it.history);
        }
        let (counts, compared) = (&context.counts.checks, digests.len());
        if !differing.is_empty() {
            counts::add(&counts.differed, 1);
            let (differing, digests) = (format!("{differing:x?}"), format!("{digests:x?}"));
            tracing::error!(revision, differing, digests, "found hash mismatch");
        } else if is_cleared || compared == members.peers.len() {
            counts::add(&counts.agreed, 1);
            tracing::info!(revision, compared, "hash check passed");
        } else {
            counts::add(&counts.incomplete, 1);
            let left_out = members.peers.keys().filter(|it| !digests.contains_key(it));
            let left_out = format!("{:x?}", left_out.collect::<Vec<_>>());
            tracing::warn!(revision, left_out, "hash check did not cover all members");
        }
        differing
    }

    async fn digest_of(&self, member: MemberId, ask: DigestShard) -> Option<Digest> {
        if member == self.local.about.member {
            return self.own_digest(ask).await;
        }
        let ask = DigestMessage::Ask(self.local.context.entropy.next_u64(), ask);
        let (patience, mut delay) = ((PATIENCE, self.local.context.timing.election()), POLL.0);
        loop {
            let question = |token| PeerMessage::Digest(token, ask);
            let reply = self.requests.ask(member, patience, question).await?;
            if let PeerMessage::Digest(_, DigestMessage::Done(digest)) = reply {
                return digest;
            }
            sleep(delay).await;
            delay = POLL.1.min(2 * delay);
        }
    }

    async fn own_digest(&self, ask: DigestShard) -> Option<Digest> {
        let context = &self.local.context;
        // Until it is ready, a member may not know of a compaction that its checkpoint reflects.
        let caught_up = async {
            while !context.status.is_ready() || context.order.settled() < ask.revision {
                sleep(context.timing.heartbeat()).await;
            }
        };
        within(PATIENCE * context.timing.election(), caught_up).await?;
        let mut sum = Digest::EMPTY;
        for shard in self.local.shards.ids() {
            let shard = self.local.shards.at(shard);
            let digest = shard.call(async move |shard| verify::digest(&shard, ask).await);
            sum = sum.and(digest.await.ok()?);
        }
        Some(sum)
    }

    pub fn receive(self: &Rc<Self>, from: MemberId, token: u64, message: DigestMessage) {
        let DigestMessage::Ask(check, ask) = message else {
            return (self.requests).answer(token, PeerMessage::Digest(token, message));
        };
        let (mut served, place) = (self.served.borrow_mut(), (from, ask.is_paced));
        let reply = match served.get(&place) {
            // A new check waits for an abandoned one, so that they cannot pile up.
            Some((last, reply)) if *last == check || *reply == DigestMessage::Pending => *reply,
            _ => {
                served.insert(place, (check, DigestMessage::Pending));
                let this = self.clone();
                spawn_as(Activity::Check, async move {
                    let done = (check, DigestMessage::Done(this.own_digest(ask).await));
                    this.served.borrow_mut().insert(place, done);
                });
                DigestMessage::Pending
            }
        };
        (self.local.context.peers).send(from, PeerMessage::Digest(token, reply));
    }
}

/// The members whose `sum` is not that of a majority of the voters.
fn outvoted(
    members: &Members,
    digests: &Digests,
    sum: fn(&Digest) -> Option<u64>,
) -> Vec<MemberId> {
    let sums: BTreeSet<u64> = digests.values().filter_map(sum).collect();
    if sums.len() < 2 {
        return Vec::new();
    }
    let sum_of = |member| digests.get(&member).and_then(sum);
    let wins = |it: &u64| members.has_majority(|member| sum_of(member) == Some(*it));
    let Some(right) = sums.into_iter().find(wins) else {
        return vec![UNKNOWN_MEMBER];
    };
    let differs = |member: &MemberId| sum_of(*member).is_some_and(|it| it != right);
    digests.keys().copied().filter(differs).collect()
}
