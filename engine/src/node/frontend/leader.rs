//! Gets a call to the leader, from whichever member took it. A call that may have executed is never
//! retried: if the connection or the leadership is lost before the response, the outcome is
//! unknown.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{Either, select, try_join};

use crate::env::task::{now_ns, sleep, within};
use crate::error::Error;
use crate::ids::{Epoch, MemberId};
use crate::node::cluster::reign::Reign;
use crate::node::cores::context::CoreContext;
use crate::node::cores::message::{Position, Vouch};
use crate::node::execution::confirmation::Confirmation;
use crate::node::execution::shards::Shards;
use crate::request::connection::ConnectionId;
use crate::request::wait::Wait;

/// A call that was sent to a lost leader waits this long for another, as in etcd.
const LEADER_MAX: Duration = Duration::from_secs(5);

/// A response of the old leader may come this much later than the news of its successor, which
/// takes another connection.
const RESPONSE_LAG: Duration = Duration::from_millis(100);

/// The retry interval while no leader is reachable doubles between these. A leadership transfer
/// takes a few milliseconds.
const LOOK_AGAIN_MIN: Duration = Duration::from_millis(1);
const LOOK_AGAIN_MAX: Duration = Duration::from_millis(20);

pub trait CallFailure: From<Error> {
    /// Whether this is [`Error::NoLeader`], after which the call has done nothing.
    fn is_no_leader(&self) -> bool;
}

impl CallFailure for Error {
    fn is_no_leader(&self) -> bool {
        *self == Self::NoLeader
    }
}

/// A call that only the leader can run.
pub trait LeaderCall {
    type Reply;
    type Failure: CallFailure;

    /// The memory that it holds while it waits.
    fn bytes(&self) -> usize {
        0
    }

    /// Runs the call on this node.
    fn run_here(&self) -> impl Future<Output = Result<Self::Reply, Self::Failure>>;

    /// Sends the call to `leader`. `None` if it was not sent.
    fn send(
        &self,
        leader: MemberId,
    ) -> impl Future<Output = Option<Result<Self::Reply, Self::Failure>>>;

    /// Waits until this node's reads reflect a call that another has run.
    fn wait_visible(&self, reply: &Self::Reply) -> impl Future<Output = ()>;

    /// The failure of a call that reached no leader in time.
    fn timed_out(&self) -> Self::Failure;
}

/// The cluster's leader as a core sees it. That may be this node.
pub struct Leader {
    context: Rc<CoreContext>,
    confirmation: Rc<Confirmation>,
}

impl Leader {
    pub(super) fn new(shards: &Shards) -> Self {
        Self {
            context: shards.context.clone(),
            confirmation: shards.confirmation.clone(),
        }
    }

    /// Waits until every change acknowledged by any member before the call is visible on this node,
    /// including changes without a revision.
    ///
    /// # Errors
    /// There is no leader, or it did not respond.
    pub async fn catch_up(&self) -> Result<(), Error> {
        self.confirmation.revision().await.map(drop)
    }

    /// Runs a call on this node. An error that `rests_on_state` is an answer like any other: it is
    /// returned once that state is settled and this node is confirmed as its leader.
    ///
    /// # Errors
    /// The call failed, or this node lost leadership and the next leader may decide differently.
    pub async fn decide<T, F: From<Error>>(
        &self,
        call: impl Future<Output = Result<T, F>>,
        rests_on_state: impl FnOnce(&F) -> bool,
    ) -> Result<T, F> {
        let (epoch, was_open) = (self.context.order.epoch(), self.context.order.is_open());
        let refusal = match call.await {
            Ok(answer) => return Ok(answer),
            Err(refusal) => refusal,
        };
        if rests_on_state(&refusal) {
            // A new leader enters its epoch before its cores know the leases.
            was_open.then_some(()).ok_or(Error::NoLeader)?;
            Box::pin(self.confirm_refusal(epoch)).await?;
        }
        Err(refusal)
    }

    async fn confirm_refusal(&self, epoch: Epoch) -> Result<(), Error> {
        // Core 0 names the revision. It ends a lease for puts just before its revoke takes one.
        let proposed = Reign::remote(&self.context)
            .limited(0)
            .call(async |reign| reign.term.wait_for_proposals().await);
        let (last, _) = try_join(proposed, self.confirmation.revision()).await?;
        self.confirmation.wait_settled_in(epoch, last).await
    }

    /// This member's word that it follows `leader`, for a call that it is about to forward.
    pub async fn vouch(&self, leader: MemberId) -> Option<Vouch> {
        self.confirmation.vouch(leader).await
    }

    /// What a member has to reach to see the calls that this node has run as the leader.
    pub fn position(&self) -> Position {
        self.confirmation.position()
    }

    /// Waits until this node has applied the leader's writes up to `position`. As in etcd, a member
    /// responds to a write only once its own reads reflect it, unless it has fallen behind.
    pub async fn wait_write_visible(&self, position: Position) {
        let _waiting = Wait::CatchUp.begin();
        // The response is valid either way.
        let _ = self.confirmation.reach(position).await;
    }

    /// What a write takes from this member if it meets no queue.
    pub fn write_latency(&self) -> Duration {
        (self.context.distances).write_latency(self.context.other_leader())
    }

    /// Runs `call` on the leader, waiting for one if necessary.
    ///
    /// # Errors
    /// The call failed, no leader took it in time, or its leader was lost.
    pub async fn run<C: LeaderCall>(&self, call: C) -> Result<C::Reply, C::Failure> {
        let order = &self.context.order;
        let mut late = pin!(sleep(self.context.timing.request()));
        let mut interval = LOOK_AGAIN_MIN;
        loop {
            if order.is_open() {
                match call.run_here().await {
                    Err(failure) if failure.is_no_leader() => {}
                    answered => return answered,
                }
            }

            // The leader cannot tell this member's clients apart, so their shares apply here.
            let _slot = match ConnectionId::current() {
                Some(_) => self.context.mailbox.hold(call.bytes())?,
                None => None,
            };
            if let Some(leader) = self.context.other_leader() {
                let _waiting = Wait::Leader.begin();
                match select(pin!(call.send(leader)), pin!(self.given_up(leader))).await {
                    // The target is no longer, or not yet, the leader.
                    Either::Left((Some(Err(failure)), _)) if failure.is_no_leader() => {}
                    Either::Left((Some(answer), _)) => {
                        if let Ok(reply) = &answer {
                            // A member that lags far behind responds anyway at the deadline.
                            select(pin!(call.wait_visible(reply)), late.as_mut()).await;
                        }
                        return answer;
                    }
                    Either::Left((None, _)) => {}
                    Either::Right((error, _)) => return Err(error.into()),
                }
            }
            let _waiting = Wait::Election.begin();
            let leader = self.context.status.leader();
            // A member that lags leaves the wait for a leader to the others.
            if let (None, Some(obstacle)) = (leader, self.context.fitness.obstacle()) {
                return Err(Error::Behind(obstacle).into());
            }
            let has_changed = || (self.context.status.leader() != leader).then_some(());
            let again = Box::pin(within(
                interval,
                self.context.leader_changed.until(has_changed),
            ));
            interval = match select(again, late.as_mut()).await {
                Either::Left((Some(()), _)) => LOOK_AGAIN_MIN,
                Either::Left((None, _)) => LOOK_AGAIN_MAX.min(2 * interval),
                Either::Right(_) => return Err(call.timed_out()),
            };
        }
    }

    /// Resolves once no response from `leader` can be expected: soon after another member became
    /// leader, or after `LEADER_MAX` without a leader. A leader that hands over still responds, so
    /// unless it had fallen silent, it has an election timeout from the call. Watching the
    /// connection is not enough, because a hung process keeps it open.
    async fn given_up(&self, leader: MemberId) -> Error {
        let (status, changed) = (&self.context.status, &self.context.leader_changed);
        let sent_ns = now_ns();
        loop {
            let is_another = || (status.leader() != Some(leader)).then_some(());
            changed.until(is_another).await;
            let found = pin!(changed.until(|| status.leader()));
            match select(found, pin!(sleep(LEADER_MAX))).await {
                Either::Left((now, _)) if now == leader => {}
                Either::Left(_) => {
                    let age = Duration::from_nanos(now_ns() - sent_ns);
                    let left = match status.was_silent(leader) {
                        true => Duration::ZERO,
                        false => self.context.timing.election().saturating_sub(age),
                    };
                    sleep(left.max(RESPONSE_LAG)).await;
                    return Error::LeaderChanged;
                }
                Either::Right(_) => return Error::Timeout,
            }
        }
    }
}
