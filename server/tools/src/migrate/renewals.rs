//! Keeps the copied leases alive on Stoa while they are alive in etcd. No alarm keeps etcd from
//! renewing a lease, so after the cut a client that is still there goes on holding its lock.
//!
//! One loop renews and another asks etcd, so a slow answer can only make a lease last longer.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use client::{Options, Status};
use engine::request::migration::Action;
use futures::future::{join_all, select, try_join_all};
use proto::etcdserverpb as pb;
use runtime::timer::{Sleep, within};
use rustix::io::Errno;
use server::fatal::UNAVAILABLE_AFTER;
use server::rpc::Method;

use super::error::Result;
use super::pair::{LEASES_AT_ONCE, POLL_EVERY};
use super::renewer::Orders;
use super::standby::Standby;
use crate::remote::Remote;

const TICK: Duration = Duration::from_millis(100);

const CALL_LIMIT_MIN: Duration = Duration::from_secs(1);
const CALL_LIMIT_MAX: Duration = Duration::from_secs(15);

/// An etcd that does not answer may still reach its clients. It counts as stopped after this time.
const SILENCE_MAX: Duration = Duration::from_secs(300);

/// The leases outlast etcd's stop by their TTL and this margin, in which a restart is noticed.
const STOP_MARGIN: Duration = Duration::from_secs(2);

/// Waits for the promotion, and returns once etcd can renew none of the copied leases.
pub async fn pass_on(orders: Orders) -> Result<()> {
    let stoa = Standby::new(orders.stoa)?;
    let Some(ids) = leases_after_promotion(&stoa, orders.cut).await else {
        return Ok(());
    };
    let member = |endpoint: &String| {
        Remote::new(Options {
            endpoints: vec![endpoint.clone()],
            ..orders.etcd.clone()
        })
        .map(Hasty::new)
    };
    let members = orders.etcd.endpoints.iter().map(member);
    let renewals = Renewals {
        stoa: Hasty::new(stoa.remote),
        members: members.collect::<Result<_, _>>()?,
        etcd_cluster: orders.etcd_cluster,
        leases: RefCell::new(ids.into_iter().map(|id| (id, None)).collect()),
        stops_at: Cell::new(Instant::now() + SILENCE_MAX),
    };
    select(pin!(renewals.renew()), pin!(renewals.follow_etcd())).await;
    Ok(())
}

/// `None` if the process `cut` has ended, and no promotion has followed.
async fn leases_after_promotion(stoa: &Standby, cut: u32) -> Option<Vec<i64>> {
    let (hasty, mut cut_ran_at) = (Hasty::new(stoa.remote.clone()), Instant::now());
    loop {
        let look = async { Ok(stoa.step(Action::Look).await.ok()) };
        let state = hasty.run(look).await.ok().flatten();
        if state.is_some_and(|it| !it.standby)
            && let Ok(ids) = hasty.run(stoa.remote.leases()).await
        {
            return Some(ids);
        }
        // Only a registered cut can promote, but its call may outlive it.
        let is_cancelled = state.is_some_and(|it| it.standby && it.cutting == 0);
        if std::os::unix::process::parent_id() == cut {
            cut_ran_at = Instant::now();
        } else if is_cancelled || cut_ran_at.elapsed() > UNAVAILABLE_AFTER {
            return None;
        }
        Sleep::new(TICK).await;
    }
}

/// A client that soon leaves a member that hangs, since the shortest leases last only seconds.
struct Hasty {
    remote: Rc<Remote>,
    /// Doubles while calls time out, so that a slow cluster is served too.
    limit: Cell<Duration>,
}

impl Hasty {
    fn new(remote: Rc<Remote>) -> Self {
        let limit = Cell::new(CALL_LIMIT_MIN);
        Self { remote, limit }
    }

    async fn run<T>(&self, calls: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let begun = Instant::now();
        let done = within(self.limit.get(), calls).await;
        let limit = 2 * begun.elapsed();
        self.limit.set(limit.clamp(CALL_LIMIT_MIN, CALL_LIMIT_MAX));
        done.unwrap_or_else(|| {
            self.remote.leave();
            Err(Status::unavailable("no answer"))
        })
    }
}

#[derive(Clone, Copy)]
struct Renewal {
    sent_at: Instant,
    ttl: Duration,
}

struct Renewals {
    stoa: Hasty,
    /// One for each of etcd's endpoints.
    members: Vec<Hasty>,
    etcd_cluster: Option<u64>,
    /// The leases that are alive in both clusters, each with its last renewal on Stoa.
    leases: RefCell<BTreeMap<i64, Option<Renewal>>>,
    /// Unless etcd answers again, it renews nothing after this time.
    stops_at: Cell<Instant>,
}

impl Renewals {
    /// Renews each lease after a third of its TTL, and once more when etcd has stopped.
    async fn renew(&self) {
        while !self.leases.borrow().is_empty() {
            let (now, stops_at) = (Instant::now(), self.stops_at.get());
            let is_due = |last: Renewal| {
                last.sent_at < stops_at && now >= stops_at.min(last.sent_at + last.ttl / 3)
            };
            let due = self.leases_where(|last| last.is_none_or(is_due));
            for ids in due.chunks(LEASES_AT_ONCE) {
                if self.stoa.run(self.renew_all(ids)).await.is_err() {
                    break;
                }
            }
            // A restarted etcd goes on with the leases of the clients that have waited for it.
            let stopped_for = now.saturating_duration_since(stops_at);
            let may_return = |last: Renewal| stopped_for <= last.ttl.min(SILENCE_MAX);
            if !stopped_for.is_zero()
                && (self
                    .leases_where(|it| it.is_some_and(may_return))
                    .is_empty()
                    || self.stoa.remote.connected().await.is_err())
            {
                return;
            }
            Sleep::new(TICK).await;
        }
    }

    async fn renew_all(&self, ids: &[i64]) -> Result<(), Status> {
        let renew = async |id: &i64| {
            let (sent_at, request) = (Instant::now(), pb::LeaseKeepAliveRequest { id: *id });
            let renewed: pb::LeaseKeepAliveResponse = self
                .stoa
                .remote
                .call(Method::LeaseKeepAlive, &request)
                .await?;
            let (mut leases, ttl_s) = (self.leases.borrow_mut(), renewed.ttl);
            if ttl_s <= 0 {
                leases.remove(id);
            } else if let Some(last) = leases.get_mut(id) {
                let ttl = Duration::from_secs(ttl_s.unsigned_abs());
                *last = Some(Renewal { sent_at, ttl });
            }
            Ok(())
        };
        // Otherwise each call would connect.
        self.stoa.remote.connected().await?;
        // The refusal of one lease must not cancel the renewals of the others.
        let outcomes = join_all(ids.iter().map(renew)).await;
        outcomes.into_iter().reduce(Result::or).unwrap_or(Ok(()))
    }

    /// Forgets the leases that run out in etcd, and notices when etcd stops. Never returns.
    async fn follow_etcd(&self) {
        let mut member = 0;
        loop {
            let begun = Instant::now();
            let mut has_answered = false;
            for ids in self.leases_where(|_| true).chunks(LEASES_AT_ONCE) {
                has_answered = self.ask_any(&mut member, ids).await;
                if !has_answered {
                    break;
                }
            }
            let pause = match has_answered {
                true => (9 * begun.elapsed()).clamp(2 * TICK, 5 * POLL_EVERY),
                false => 2 * TICK,
            };
            Sleep::new(pause).await;
        }
    }

    /// Asks the members in turn, from number `member` on. Returns whether one has answered.
    async fn ask_any(&self, member: &mut usize, ids: &[i64]) -> bool {
        let mut are_all_gone = true;
        for _ in &self.members {
            let asked = &self.members[*member];
            match asked.run(self.ask(&asked.remote, ids)).await {
                Ok(()) => {
                    self.stops_at.set(Instant::now() + SILENCE_MAX);
                    return true;
                }
                Err(status) => are_all_gone &= is_gone(&status),
            }
            *member = (*member + 1) % self.members.len();
        }
        if are_all_gone {
            let soon = Instant::now() + STOP_MARGIN;
            self.stops_at.update(|at| at.min(soon));
        }
        false
    }

    async fn ask(&self, member: &Remote, ids: &[i64]) -> Result<(), Status> {
        member.connected().await?;
        if member.cluster_id() != self.etcd_cluster {
            member.forget_cluster();
            return Err(Status::new(Status::FAILED_PRECONDITION, "another cluster"));
        }
        let found = try_join_all(ids.iter().map(|id| member.time_to_live(*id))).await?;
        // Under the alarm, a lease that has run out stays listed, with a negative time.
        for (id, _) in ids.iter().zip(found).filter(|(_, it)| it.ttl < 0) {
            self.leases.borrow_mut().remove(id);
        }
        Ok(())
    }

    fn leases_where(&self, is_wanted: impl Fn(Option<Renewal>) -> bool) -> Vec<i64> {
        let leases = self.leases.borrow();
        let wanted = leases.iter().filter(|(_, last)| is_wanted(**last));
        wanted.map(|(id, _)| *id).collect()
    }
}

/// Whether nothing listens at an endpoint of etcd, or another cluster does, as behind a gateway.
fn is_gone(status: &Status) -> bool {
    let is_from = |errno: Errno| status.message.ends_with(&errno.to_string());
    match status.code {
        Status::UNAVAILABLE => is_from(Errno::CONNREFUSED) || is_from(Errno::NOENT),
        code => code == Status::FAILED_PRECONDITION,
    }
}
