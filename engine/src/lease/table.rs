//! The cluster's leases and, on the leader, their deadlines. Every node applies committed grants
//! and revokes. Deadlines exist only between [`Table::promote`] and [`Table::demote`], because only
//! the leader's clock decides expiry.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::env::Entropy;
use crate::error::Error;
use crate::ids::LeaseId;
use crate::lease::deadlines::{Deadlines, SECOND_NS, after};
use crate::lease::expiry::{Expiry, RETRY_NS, REVOKES_PER_S};
use crate::limits::LEASE_TTL_MAX_S;

/// A promotion spreads deadlines to at most this many per second. As in etcd, it is 3/4 of the
/// revoke rate, which leaves capacity for other leases.
const PROMOTED_PER_S: usize = REVOKES_PER_S * 3 / 4;

/// Maximum number of queue entries examined per call to [`Table::expired`].
const EXPIRY_STEPS_MAX: usize = 8192;

/// A lease gets a checkpoint whenever it has run down by this much more, as in etcd.
const CHECKPOINT_S: i64 = 300;

#[derive(Debug)]
pub struct Table {
    pub(super) leases: BTreeMap<LeaseId, Lease>,
    expiry: Expiry,
    lent: Arc<Deadlines>,
    leader: bool,
    ttl_min_s: i64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Lease {
    pub(super) ttl_s: i64,
    /// Meaningful only on the leader, and outdated while it is lent.
    deadline_ns: u64,
    /// The time of the lease's entry in `expiry`; meaningful only on the leader.
    entry_ns: u64,
    /// The seconds left at its last checkpoint, or 0 if it has none.
    pub(super) left_s: i64,
    /// When this process applied that checkpoint, if it did.
    checkpointed_ns: Option<u64>,
    /// The leader has proposed a checkpoint that is not applied yet.
    is_checkpointing: bool,
}

impl Lease {
    /// Whether a successor might go by a checkpoint. The deadline of such a lease is never lent.
    fn has_checkpoint(&self) -> bool {
        self.left_s > 0 || self.is_checkpointing
    }

    /// The most seconds that the lease has left according to the log.
    fn logged_s(&self) -> i64 {
        if self.left_s > 0 {
            self.left_s
        } else {
            self.ttl_s
        }
    }

    /// The seconds that a new leader gives it, if the last one was heard until `led_until_ns`.
    fn inherited_s(&self, led_until_ns: u64, ttl_min_s: i64) -> i64 {
        let run_ns = (self.checkpointed_ns).map_or(0, |at| led_until_ns.saturating_sub(at));
        let run_s = CHECKPOINT_S.min((run_ns / SECOND_NS) as i64);
        (self.logged_s() - run_s).max(ttl_min_s.min(self.ttl_s))
    }
}

/// The outcome of a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// Holds the lease's full TTL in seconds.
    Renewed(i64),
    /// The deadline has moved, but a successor would not know. Clear the checkpoint and retry.
    Checkpointed,
    /// The lease does not exist. Respond with a TTL of 0.
    NotFound,
    /// The lease has expired and is being revoked. Wait until the revoke is applied, then retry, as
    /// etcd does.
    Expired,
    /// Forward the request to the leader.
    NotLeader,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remaining {
    pub granted_s: i64,
    /// Remaining TTL in whole seconds, 0 once expired. `None` if this node is not the leader.
    pub left_s: Option<i64>,
}

impl Table {
    /// Creates an empty table in follower mode. Requested TTLs are raised to at least `ttl_min_s`
    /// (in etcd, 1.5 election timeouts, rounded up).
    pub fn new(ttl_min_s: i64) -> Self {
        let ttl_min_s = ttl_min_s.max(1);
        Self {
            leases: BTreeMap::new(),
            expiry: Expiry::default(),
            lent: Arc::default(),
            leader: false,
            ttl_min_s,
        }
    }

    /// Lends deadlines to `lent` from now on. Must be called before [`Table::promote`].
    pub fn lend_to(&mut self, lent: Arc<Deadlines>) {
        self.lent = lent;
    }

    /// Stops other cores from renewing the lease. Returns whether they could.
    pub fn recall(&mut self, id: LeaseId) -> bool {
        let found = self.lent.recall(id).zip(self.leases.get_mut(&id));
        found
            .map(|(deadline_ns, lease)| lease.deadline_ns = deadline_ns)
            .is_some()
    }

    fn deadline_ns(&self, id: LeaseId, lease: &Lease) -> u64 {
        self.lent.get(id).unwrap_or(lease.deadline_ns)
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.leases.len()
    }

    pub fn count(&self) -> usize {
        self.leases.len()
    }

    pub fn contains(&self, id: LeaseId) -> bool {
        self.leases.contains_key(&id)
    }

    /// Whether this node leads, and the lease has run out by its clock.
    pub fn is_expired(&self, id: LeaseId, now_ns: u64) -> bool {
        let lease = self.leases.get(&id).filter(|_| self.leader);
        lease.is_some_and(|lease| self.deadline_ns(id, lease) <= now_ns)
    }

    /// Picks a random, positive, unused id for a grant that does not specify one.
    pub fn pick_id(&self, entropy: &(impl Entropy + ?Sized)) -> LeaseId {
        loop {
            let id = LeaseId((entropy.next_u64() >> 1) as i64);
            if id != LeaseId(0) && !self.contains(id) {
                return id;
            }
        }
    }

    /// Validates a grant and returns the TTL that it would get, in seconds.
    ///
    /// # Errors
    /// [`Error::LeaseTtlTooLarge`], [`Error::LeaseExists`], and [`Error::LeaseNotFound`] for id 0,
    /// as in etcd.
    pub fn check_grant(&self, id: LeaseId, ttl_s: i64) -> Result<i64, Error> {
        if id == LeaseId(0) {
            return Err(Error::LeaseNotFound);
        }
        if ttl_s > LEASE_TTL_MAX_S {
            return Err(Error::LeaseTtlTooLarge);
        }
        if self.contains(id) {
            return Err(Error::LeaseExists);
        }
        Ok(ttl_s.max(self.ttl_min_s))
    }

    /// Applies a committed grant. On the leader, the TTL runs from `now_ns`. `ttl_s` is what
    /// [`Table::check_grant`] returned on the proposing leader, and is used unchanged even if this
    /// member has a different minimum.
    ///
    /// # Errors
    /// See [`Table::check_grant`]. The table is left unchanged.
    pub fn grant(&mut self, id: LeaseId, ttl_s: i64, now_ns: u64) -> Result<(), Error> {
        self.check_grant(id, ttl_s)?;
        let deadline_ns = after(now_ns, ttl_s);
        self.leases.insert(
            id,
            Lease {
                ttl_s,
                deadline_ns,
                entry_ns: deadline_ns,
                ..Lease::default()
            },
        );
        if self.leader {
            self.expiry.add(deadline_ns, id);
            self.lent.lend(id, ttl_s, deadline_ns);
        }
        Ok(())
    }

    /// Applies a committed revoke.
    ///
    /// # Errors
    /// [`Error::LeaseNotFound`].
    pub fn revoke(&mut self, id: LeaseId) -> Result<(), Error> {
        let lease = self.leases.remove(&id).ok_or(Error::LeaseNotFound)?;
        if self.leader {
            self.expiry.remove(lease.entry_ns, id);
            self.lent.recall(id);
        }
        Ok(())
    }

    /// Restarts the lease's TTL at `now_ns`. The caller confirms its leadership before it answers.
    pub fn renew(&mut self, id: LeaseId, now_ns: u64) -> Renewal {
        if !self.leader {
            return Renewal::NotLeader;
        }
        self.recall(id);
        let Some(lease) = self.leases.get_mut(&id) else {
            return Renewal::NotFound;
        };
        if lease.deadline_ns <= now_ns {
            return Renewal::Expired;
        }
        let Lease {
            ttl_s, entry_ns, ..
        } = *lease;
        let deadline_ns = after(now_ns, ttl_s);
        lease.deadline_ns = deadline_ns;
        let has_checkpoint = lease.has_checkpoint();
        // A promotion may have extended the lease by more than its TTL.
        if deadline_ns < entry_ns {
            self.move_entry(id, entry_ns, deadline_ns);
        }
        if has_checkpoint {
            return Renewal::Checkpointed;
        }
        self.lent.lend(id, ttl_s, deadline_ns);
        Renewal::Renewed(ttl_s)
    }

    /// Returns which of `count` leases, beginning at `from`, need a checkpoint, and the next lease.
    pub fn due_for_checkpoint(
        &self,
        from: LeaseId,
        count: usize,
        now_ns: u64,
    ) -> (Vec<LeaseId>, Option<LeaseId>) {
        let mut leases = self.leases.range(from..).take_while(|_| self.leader);
        let is_due = |(id, lease): &(&LeaseId, &Lease)| {
            let due_s = lease.logged_s() - CHECKPOINT_S;
            due_s > 0
                && !lease.is_checkpointing
                && (now_ns..=after(now_ns, due_s)).contains(&self.deadline_ns(**id, lease))
        };
        let due = leases.by_ref().take(count).filter(is_due);
        let due = due.map(|(id, _)| *id).collect();
        (due, leases.next().map(|(id, _)| *id))
    }

    /// Returns the seconds left, rounded up, which the caller must propose as a checkpoint.
    pub fn begin_checkpoint(&mut self, id: LeaseId, now_ns: u64) -> Option<i64> {
        self.recall(id);
        let lease = self.leases.get_mut(&id)?;
        lease.is_checkpointing = true;
        let left_ns = lease.deadline_ns.saturating_sub(now_ns);
        Some(left_ns.div_ceil(SECOND_NS).max(1) as i64)
    }

    /// Applies a committed checkpoint, or with a `left_s` of 0, its removal.
    pub fn checkpoint(&mut self, id: LeaseId, left_s: i64, now_ns: Option<u64>) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.left_s = left_s.min(lease.ttl_s);
            lease.checkpointed_ns = now_ns.filter(|_| left_s > 0);
            lease.is_checkpointing &= left_s == 0;
        }
    }

    /// The granted and remaining TTL; `None` if there is no such lease.
    pub fn remaining(&self, id: LeaseId, now_ns: u64) -> Option<Remaining> {
        let lease = self.leases.get(&id)?;
        let left_ns = self.deadline_ns(id, lease).saturating_sub(now_ns);
        let left_s = self.leader.then_some((left_ns / SECOND_NS) as i64);
        Some(Remaining {
            granted_s: lease.ttl_s,
            left_s,
        })
    }

    /// All lease ids, sorted by deadline on the leader and by id elsewhere.
    pub fn list(&self) -> Vec<LeaseId> {
        let mut ids: Vec<LeaseId> = self.leases.keys().copied().collect();
        if self.leader {
            // Cached, since a renewal may change a deadline during the sort.
            ids.sort_by_cached_key(|id| (self.deadline_ns(*id, &self.leases[id]), *id));
        }
        ids
    }

    /// Switches to leader mode. Every lease gets its full TTL from `now_ns`, plus `extend_ns` (in
    /// etcd, an election timeout). Deadlines are pushed back so that at most 750 fall within any
    /// second, which avoids a burst of revokes.
    pub fn promote(&mut self, now_ns: u64, extend_ns: u64) {
        self.promote_after(0, now_ns, extend_ns);
    }

    /// Like [`Table::promote`]. A lease with a checkpoint gets what it had left at `led_until_ns`,
    /// after which nobody could renew it.
    pub fn promote_after(&mut self, led_until_ns: u64, now_ns: u64, extend_ns: u64) {
        self.leader = true;
        let left_s = |lease: &Lease| lease.inherited_s(led_until_ns, self.ttl_min_s);
        let start_ns = now_ns.saturating_add(extend_ns);
        let mut order: Vec<(u64, LeaseId)> = self
            .leases
            .iter()
            .map(|(id, lease)| (after(start_ns, left_s(lease)), *id))
            .collect();
        order.sort_unstable();
        for at in PROMOTED_PER_S..order.len() {
            let room_ns = order[at - PROMOTED_PER_S].0.saturating_add(SECOND_NS);
            order[at].0 = order[at].0.max(room_ns);
        }
        for (deadline_ns, id) in &order {
            if let Some(lease) = self.leases.get_mut(id) {
                lease.deadline_ns = *deadline_ns;
                lease.entry_ns = *deadline_ns;
                lease.is_checkpointing = false;
                if !lease.has_checkpoint() {
                    self.lent.lend(*id, lease.ttl_s, *deadline_ns);
                }
            }
        }
        self.expiry = Expiry::default();
        self.expiry.refill(order.into_iter());
    }

    /// Extends by `by_ns` every lease that had not expired at `since_ns`.
    pub fn extend_deadlines(&mut self, since_ns: u64, by_ns: u64) {
        if !self.leader {
            return;
        }
        let entries = self.leases.iter_mut().map(|(id, lease)| {
            let lent = self.lent.recall(*id);
            lease.deadline_ns = lent.unwrap_or(lease.deadline_ns);
            // An expired lease may already have a revoke in flight.
            if lease.deadline_ns > since_ns {
                lease.deadline_ns = lease.deadline_ns.saturating_add(by_ns);
                lease.entry_ns = lease.deadline_ns;
                lent.inspect(|_| self.lent.lend(*id, lease.ttl_s, lease.deadline_ns));
            }
            (lease.entry_ns, *id)
        });
        self.expiry.refill(entries);
    }

    /// Switches to follower mode, in which leases do not expire.
    pub fn demote(&mut self) {
        self.leader = false;
        self.lent.clear();
        self.expiry = Expiry::default();
    }

    /// Returns the leases to revoke now, oldest deadline first: at most `limit`, and at most 500
    /// per half second (etcd's rate). A lease that still exists three seconds later is returned
    /// again. Each call does bounded work, so more may already be due.
    pub fn expired(&mut self, now_ns: u64, limit: usize) -> Vec<LeaseId> {
        let limit = limit.min(self.expiry.allowance(now_ns));
        let mut expired = Vec::new();
        let mut steps = 0;
        while expired.len() < limit
            && steps < EXPIRY_STEPS_MAX
            && let Some((entry_ns, id)) = self.expiry.first()
            && entry_ns <= now_ns
            && let was_lent = self.recall(id)
            && let Some(lease) = self.leases.get(&id).copied()
        {
            steps += 1;
            if lease.deadline_ns > entry_ns {
                self.move_entry(id, entry_ns, lease.deadline_ns);
                if was_lent {
                    self.lent.lend(id, lease.ttl_s, lease.deadline_ns);
                }
                continue;
            }
            self.move_entry(id, entry_ns, now_ns + RETRY_NS);
            self.expiry.note_offer();
            expired.push(id);
        }
        expired
    }

    /// When to call [`Table::expired`] next. This is a lower bound, since the first lease may have
    /// been renewed. `None` if no lease can expire.
    #[cfg(test)]
    pub(super) fn next_deadline(&self) -> Option<u64> {
        let (entry_ns, _) = self.expiry.first()?;
        Some(entry_ns.max(self.expiry.pause_ends_ns().unwrap_or(0)))
    }

    fn move_entry(&mut self, id: LeaseId, from_ns: u64, to_ns: u64) {
        self.expiry.remove(from_ns, id);
        self.expiry.add(to_ns, id);
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.entry_ns = to_ns;
        }
    }

    /// Creates a table in follower mode from (id, TTL) pairs.
    pub(super) fn with_grants(
        ttl_min_s: i64,
        grants: impl Iterator<Item = (LeaseId, i64)>,
    ) -> Self {
        let mut table = Self::new(ttl_min_s);
        let lease = |ttl_s| Lease {
            ttl_s,
            ..Lease::default()
        };
        table.leases = grants.map(|(id, ttl_s)| (id, lease(ttl_s))).collect();
        table
    }
}
