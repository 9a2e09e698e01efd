//! Forwards leader-only calls from a follower to the leader and relays the response. The engine
//! decides when and to whom (`engine/src/node/frontend/leader.rs`).

use std::pin::pin;

use bytes::Bytes;
use engine::env::task::boxed;
use engine::error::Error;
use engine::ids::MemberId;
use engine::node::cores::message::Position;
use engine::node::cores::shared::alarms::ALARM_NO_SPACE;
use engine::node::frontend::leader::LeaderCall;
use engine::request::PutReply;
use engine::request::origin::{Logged, Origin};
use futures::future::{Either, select};
use prost::Message;
use proto::etcdserverpb as pb;
use proto::v3electionpb::CampaignRequest;
use proto::v3lockpb::LockRequest;

use super::client::unknown;
use super::relay::Relay;
use super::{Api, cluster, decode, plain_write, queue};
use crate::grpc::{Code, Metadata, Method, Reply, Status};
use crate::peer::call_head::CallHead;
use crate::peer::connection::{Answer, Ended};
use crate::rpc::method::{Effect, Route};
use crate::rpc::scan;

/// Maps "leader changed" to a timeout for writes, whose outcome is unknown. etcd returns "leader
/// changed" only for reads.
pub(super) fn proposal_lost(method: Method, status: Status) -> Status {
    if !method.effect().is_proposal() || status.error() != Some(&Error::LeaderChanged) {
        return status;
    }
    let text = "etcdserver: request timed out, possibly due to previous leader failure";
    Status::new(Code::Unavailable, text)
}

/// Whether the call logs its origin with every change that must not be repeated. A login that is
/// repeated leaves only an unused token. An alarm that is cleared twice is reported only once.
pub(super) fn is_recoverable(method: Method) -> bool {
    method.effect().is_proposal() && method != Method::Alarm
}

/// A client's call on its way to the leader.
struct Forwarded<'a> {
    api: &'a Api,
    links: &'a Relay,
    method: Method,
    message: Bytes,
    meta: &'a Metadata,
}

impl Forwarded<'_> {
    async fn call(&self, leader: MemberId, head: CallHead) -> Option<Answer> {
        Some(match self.links.call(leader, head, &self.message).await? {
            Ended::Answered(answer) => answer,
            Ended::Logged(revision) => {
                let put = PutReply {
                    revision,
                    prev: None,
                };
                Ok((plain_write::response(self.api, self.method, put), None))
            }
        })
    }
}

impl LeaderCall for Forwarded<'_> {
    type Reply = (Reply, Option<Position>);
    type Failure = Status;

    fn bytes(&self) -> usize {
        match self.method.effect() {
            Effect::Keys => self.message.len(),
            // Other clients' writes must not cost anybody a lease.
            _ => 0,
        }
    }

    fn is_recoverable(&self) -> bool {
        is_recoverable(self.method)
    }

    async fn recover(&self, logged: Logged) -> Option<Self::Reply> {
        let reply = (self.api).recovered(self.method, self.message.clone(), logged);
        Some((reply.await.ok()?, None))
    }

    async fn run_here(&self) -> Answer {
        let answer = (self.api).dispatch_as_leader(self.method, self.message.clone(), self.meta);
        Ok((Box::pin(answer).await?, None))
    }

    async fn send(&self, leader: MemberId, origin: Option<Origin>) -> Option<Answer> {
        let (core, method) = (&self.api.core, self.method);
        let mut head = CallHead {
            method,
            credentials: self.api.credentials(self.meta),
            vouch: None,
            origin,
        };
        if !method.effect().is_repeatable() {
            return self.call(leader, head).await;
        }
        // These commit nothing. So they need a confirmation, and may be repeated at a successor.
        head.vouch = core.leader.vouch(leader).await;
        let (status, changed) = (&core.context().status, &core.context().leader_changed);
        let has_successor = || status.leader().filter(|now| *now != leader).map(|_| None);
        let answer = pin!(self.call(leader, head));
        let answer = select(answer, pin!(changed.until(has_successor)))
            .await
            .factor_first()
            .0;
        answer.filter(|it| !matches!(it, Err(lost) if lost.error() == Some(&Error::LeaderChanged)))
    }

    async fn wait_visible(&self, (reply, position): &Self::Reply) {
        let leader = &self.api.core.leader;
        // A renewal changes nothing here, and must not wait for entries that are on their way.
        if self.method == Method::LeaseKeepAlive {
            return;
        }
        let revision = scan::revision(reply.start());
        let position = position.unwrap_or(Position { revision, index: 0 });
        leader.wait_write_visible(position).await;
    }

    fn timed_out(&self) -> Status {
        self.api.leader_timeout_status(self.method)
    }
}

impl Api {
    /// Serves a call on a node that believes it is the leader. A read confirms its own refusals.
    pub(super) async fn dispatch_as_leader(
        &self,
        method: Method,
        message: Bytes,
        meta: &Metadata,
    ) -> Result<Reply, Status> {
        let answer = pin!(self.dispatch(method, message.clone(), meta));
        let rests_on_state = |status: &Status| {
            status.error().is_some_and(Error::rests_on_state)
                && self.is_for_leader(method, &message) == Ok(true)
        };
        self.core.leader.decide(answer, rests_on_state).await
    }

    /// As in etcd, a learner serves only Status and serializable reads.
    pub(super) fn check_not_learner(&self) -> Result<(), Status> {
        match !self.core.context().order.is_open() && self.is_learner() {
            true => Err(cluster::not_for_learners()),
            false => Ok(()),
        }
    }

    /// Handles a call on a follower or learner, forwarding it if it needs the leader. The call
    /// `was_here` if it has found this member deposed.
    pub(super) async fn route_as_follower(
        &self,
        was_here: bool,
        method: Method,
        message: Bytes,
        meta: &Metadata,
    ) -> Result<Reply, Status> {
        let links = self.links.as_ref().ok_or(Error::NoLeader)?;
        if was_here {
            self.core.leader.pause().await;
        }
        if method != Method::Status {
            self.check_not_learner()?;
        }
        let message = match method {
            _ if method.waits() => Box::pin(self.with_lease(method, message, meta)).await?,
            _ => message,
        };
        // A waiter that is dropped gives up its place, so it stays until the leader has answered.
        let mut _waiter = None;
        if !self.is_for_leader(method, &message)? {
            let mut here = boxed(|| self.dispatch(method, message.clone(), meta));
            if matches!(method.route(), Route::Local | Route::LeaderUnlessJwt) {
                return here.await;
            }
            let fitness = &self.core.context().fitness;
            match fitness.while_fit(here.as_mut()).await {
                Ok(answer) if answer.is_ok() || fitness.is_fit() => return answer,
                // The leader stands in.
                _ => _waiter = method.waits().then_some(here),
            }
        }
        let message = match method {
            // Fails here, with the error that etcd finds first.
            _ if method.effect() == Effect::Keys && self.is_large(&message) => {
                return Box::pin(self.dispatch(method, message, meta)).await;
            }
            Method::UserAdd => self.with_cost::<pb::AuthUserAddRequest>(message)?,
            Method::UserChangePassword => {
                self.with_cost::<pb::AuthUserChangePasswordRequest>(message)?
            }
            Method::Authenticate => Box::pin(self.verify_before_forwarding(message)).await?,
            _ => message,
        };
        let own_alarm = self.own_alarm(method, &message);
        let removes_itself = method == Method::MemberRemove
            && decode::<pb::MemberRemoveRequest>(message.clone())?.id == self.member.0;
        let call = Forwarded {
            api: self,
            links,
            method,
            message,
            meta,
        };
        if removes_itself {
            return Box::pin(self.remove_itself(call)).await;
        }
        let reply = self.core.leader.run(call).await?.0;
        let Some(own) = own_alarm else {
            return Ok(reply);
        };
        let mut listed: pb::AlarmResponse = decode(reply.into_message().concat().into())?;
        listed.alarms.retain(|it| *it != own);
        listed.alarms.push(own);
        Ok(Reply::encode(&listed))
    }

    /// Gives a Lock or Campaign without a lease a new one. Its key is named after the lease, and
    /// must be the same if the leader stands in.
    async fn with_lease(
        &self,
        method: Method,
        message: Bytes,
        meta: &Metadata,
    ) -> Result<Bytes, Status> {
        // A Lock has the same fields, but for the value.
        let mut request: CampaignRequest = match method {
            Method::LockLock => {
                let LockRequest { name, lease } = decode(message.clone())?;
                CampaignRequest {
                    name,
                    lease,
                    value: Bytes::new(),
                }
            }
            _ => decode(message.clone())?,
        };
        if request.lease != 0 || !self.core.context().fitness.is_fit() {
            return Ok(message);
        }
        self.store(meta).await.map_err(unknown)?;
        request.lease = queue::lease(&self.client(meta), 0).await.map_err(unknown)?;
        Ok(request.encode_to_vec().into())
    }

    /// What to add to the leader's list of alarms, which leaves out a member that is full alone.
    fn own_alarm(&self, method: Method, message: &Bytes) -> Option<pb::AlarmMember> {
        if method != Method::Alarm || !self.core.context().index_memory.is_full() {
            return None;
        }
        let (asked, alarm) = (
            decode::<pb::AlarmRequest>(message.clone()).ok()?,
            ALARM_NO_SPACE.into(),
        );
        let member_id = self.member;
        let is_listed = asked.action == 0 && [0, alarm].contains(&asked.alarm);
        is_listed.then_some(pb::AlarmMember {
            member_id: member_id.0,
            alarm,
        })
    }

    /// Responds on the leader's behalf once this member is told of its removal.
    async fn remove_itself(&self, call: Forwarded<'_>) -> Result<Reply, Status> {
        let meta = call.meta;
        let (told, answer) = (self.removal.wait(), self.core.leader.run(call));
        if let Either::Right((answer, _)) = select(pin!(told), pin!(answer)).await {
            let has_stopped = self.core.context().stopped() == Some(Error::Removed);
            if answer.is_ok() || !(has_stopped || self.removal.is_announced()) {
                return Ok(answer?.0);
            }
        }
        self.own_removal_reply(meta).await
    }

    /// Returns etcd's error for a leader that was not found or not reached in time. Counts an
    /// undelivered write as a failed proposal.
    pub(super) fn leader_timeout_status(&self, method: Method) -> Status {
        let context = self.core.context();
        let is_known = context.status.leader().is_some();
        if method.effect().is_repeatable() {
            return match is_known {
                true => Error::Timeout.into(),
                false => Error::NoLeader.into(),
            };
        }
        let failed = &context.counts.failed;
        failed.set(failed.get() + 1);
        match is_known {
            true => Error::Timeout.into(),
            false => Status::new(Code::DeadlineExceeded, "context deadline exceeded"),
        }
    }

    fn is_for_leader(&self, method: Method, message: &Bytes) -> Result<bool, Status> {
        Ok(match method.route() {
            Route::Local | Route::LocalIfFit => false,
            Route::Leader => true,
            Route::LeaderIfWrites => self.txn_may_write(message)?,
            Route::LeaderUnlessJwt => self.auth.has_simple_tokens,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revision_of_a_response_is_extracted_without_panic() {
        let header = Some(pb::ResponseHeader {
            cluster_id: u64::MAX,
            member_id: u64::MAX,
            revision: -1,
            raft_term: u64::MAX,
        });
        let good = pb::PutResponse {
            header,
            prev_kv: None,
        };
        let of = |bytes: &[u8]| scan::revision(Reply::from(Bytes::copy_from_slice(bytes)).start());
        assert_eq!(of(&good.encode_to_vec()), -1);
        assert_eq!(of(&[good.encode_to_vec(), vec![0; 5000]].concat()), -1);
        testkit::mutate::feed(3, 10_000, &[&good.encode_to_vec()], |bytes| {
            let _ = of(bytes);
        });
    }
}
