//! Gets a call to the leader, from whichever member took it. A call is sent again only if it is
//! known to have done nothing. If the connection or the leadership is lost before the response,
//! `recovery` finds that out for a write. The outcome of any other call is then unknown.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{Either, select, try_join};

use super::recovery::{Fate, LEADER_MAX, Recovery, Tracked};
use crate::env::task::{boxed, now_ns, sleep, within};
use crate::error::{Class, Error};
use crate::ids::{Epoch, MemberId};
use crate::node::cluster::reign::Reign;
use crate::node::cores::context::{CoreContext, counts};
use crate::node::cores::message::{Position, Vouch};
use crate::node::execution::confirmation::Confirmation;
use crate::node::execution::shards::Shards;
use crate::request::connection::ConnectionId;
use crate::request::origin::{Logged, Origin};
use crate::request::wait::Wait;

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

    /// Whether this is [`Error::LeaderChanged`], which also stands for a lost connection.
    fn is_lost(&self) -> bool;

    /// Whether the call may have taken effect all the same.
    fn is_unknown(&self) -> bool;
}

impl CallFailure for Error {
    fn is_no_leader(&self) -> bool {
        *self == Self::NoLeader
    }

    fn is_lost(&self) -> bool {
        *self == Self::LeaderChanged
    }

    fn is_unknown(&self) -> bool {
        matches!(self.class(), Class::Unknown | Class::Fatal)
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

    /// Whether the call may be repeated unless the log has its origin.
    fn is_recoverable(&self) -> bool {
        false
    }

    /// The reply to a recoverable call that has taken effect, if it can still be made.
    fn recover(&self, _logged: Logged) -> impl Future<Output = Option<Self::Reply>> {
        std::future::ready(None)
    }

    /// Runs the call on this node.
    fn run_here(&self) -> impl Future<Output = Result<Self::Reply, Self::Failure>>;

    /// Sends the call to `leader`. `None` if it was not sent.
    fn send(
        &self,
        leader: MemberId,
        origin: Option<Origin>,
    ) -> impl Future<Output = Option<Result<Self::Reply, Self::Failure>>>;

    /// Waits until this node's reads reflect a call that another has run.
    fn wait_visible(&self, reply: &Self::Reply) -> impl Future<Output = ()>;

    /// The failure of a call that reached no leader in time.
    fn timed_out(&self) -> Self::Failure;
}

type Answer<C> = Result<<C as LeaderCall>::Reply, <C as LeaderCall>::Failure>;

/// The cluster's leader as a core sees it. That may be this node.
pub struct Leader {
    context: Rc<CoreContext>,
    confirmation: Rc<Confirmation>,
    recovery: Rc<Recovery>,
}

impl Leader {
    pub(super) fn new(shards: &Rc<Shards>) -> Self {
        Self {
            context: shards.context.clone(),
            confirmation: shards.confirmation.clone(),
            recovery: Recovery::new(shards),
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
            let was_open = order.is_open();
            if was_open {
                let reign = self.context.status.reign();
                let answer = call.run_here().await;
                if call.is_recoverable() {
                    self.count_own_write(reign, &answer);
                }
                if !answer.as_ref().is_err_and(CallFailure::is_no_leader) {
                    return answer;
                }
            }

            // The leader cannot tell this member's clients apart, so their shares apply here.
            let _slot = match ConnectionId::current() {
                Some(_) => self.context.mailbox.hold(call.bytes())?,
                None => None,
            };
            if let Some(leader) = self.context.other_leader().filter(|_| !was_open) {
                let _waiting = Wait::Leader.begin();
                match self.forward(&call, leader).await {
                    // The target is no longer, or not yet, the leader.
                    Some(Err(failure)) if failure.is_no_leader() => {}
                    Some(answer) => {
                        if let Ok(reply) = &answer {
                            // A member that lags far behind responds anyway at the deadline.
                            select(pin!(call.wait_visible(reply)), late.as_mut()).await;
                        }
                        return answer;
                    }
                    None => {}
                }
            }
            // A call whose client has left ends in this wait, as in `pause`.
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

    /// Waits before a call that did nothing here goes to another leader. A call whose client has
    /// left, or whose deadline has passed, is dropped in this wait.
    pub async fn pause(&self) {
        let _waiting = Wait::Election.begin();
        sleep(LOOK_AGAIN_MIN).await;
    }

    /// Counts how a write of this member's own client has ended, if it has outlasted `reign`.
    pub fn count_own_write<T>(&self, reign: Option<u64>, answer: &Result<T, impl CallFailure>) {
        if self.context.status.reign() == reign {
            return;
        }
        let counts = &self.context.counts;
        match answer {
            Ok(_) => counts::add(&counts.writes_recovered, 1),
            Err(failure) if failure.is_no_leader() => counts::add(&counts.writes_resent, 1),
            Err(failure) => counts::add(&counts.writes_unknown, failure.is_unknown().into()),
        }
    }

    /// Sends `call` once. `None` if it has done nothing, and never will.
    async fn forward<C: LeaderCall>(&self, call: &C, leader: MemberId) -> Option<Answer<C>> {
        let tracked = call.is_recoverable().then(|| self.recovery.track(leader));
        let Some(write) = tracked.flatten() else {
            let answer = pin!(call.send(leader, None));
            let answer = match select(answer, pin!(self.given_up(leader))).await {
                Either::Left((answer, _)) => answer?,
                Either::Right((error, _)) => Err(error.into()),
            };
            let is_unknown =
                call.is_recoverable() && answer.as_ref().is_err_and(C::Failure::is_lost);
            counts::add(&self.context.counts.writes_unknown, is_unknown.into());
            return Some(answer);
        };
        let ended = {
            let answer = pin!(call.send(leader, Some(write.origin)));
            match select(answer, pin!(write.fate_at_failover())).await {
                Either::Left((Some(Err(failure)), _)) if failure.is_unknown() => {
                    Either::Left(failure)
                }
                Either::Left((answer, _)) => {
                    let is_recovered = matches!(answer, Some(Ok(_))) && !write.has_its_leader();
                    counts::add(&self.context.counts.writes_recovered, is_recovered.into());
                    return answer;
                }
                Either::Right((fate, _)) => Either::Right(fate),
            }
        };
        boxed(|| self.recover(call, &write, ended)).await
    }

    /// Ends a write that has `ended` in a failure which leaves its outcome open, or at a failover.
    async fn recover<C: LeaderCall>(
        &self,
        call: &C,
        write: &Tracked<'_>,
        ended: Either<C::Failure, Fate>,
    ) -> Option<Answer<C>> {
        let (failure, fate) = match ended {
            Either::Left(failure) => (failure, write.fate().await),
            Either::Right(fate) => (Error::LeaderChanged.into(), fate),
        };
        let counts = &self.context.counts;
        let answer = match fate {
            Ok(None) if failure.is_lost() || write.has_epoch_ended() => {
                counts::add(&counts.writes_resent, 1);
                return None;
            }
            // The leader stays, and would fail it again.
            Ok(None) => return Some(Err(failure)),
            Ok(Some(logged)) => call.recover(logged).await.ok_or(failure),
            Err(error) if failure.is_lost() => Err(error.into()),
            Err(_) => Err(failure),
        };
        match answer {
            Ok(_) => counts::add(&counts.writes_recovered, 1),
            Err(_) => counts::add(&counts.writes_unknown, 1),
        }
        Some(answer)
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
