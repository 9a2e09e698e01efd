//! Forwards leader-only calls from a follower to the leader and relays the response. A call that
//! may have executed is never retried: if the connection or the leadership is lost before the
//! response, the client gets an error that leaves the outcome unknown.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use engine::error::Error;
use futures::future::{Either, select};
use prost::Message;
use prost::encoding::{decode_key, decode_varint};
use proto::etcdserverpb as pb;

use super::{Api, cluster, convert, decode};
use crate::grpc::{Code, Metadata, Method, Reply, Status};
use crate::peer::dial::Links;

/// A call waits this long plus two election timeouts for a leader, as in etcd.
const LEADER_MAX: Duration = Duration::from_secs(5);

/// The retry interval while no leader is reachable doubles between these. A leadership transfer
/// takes a few milliseconds.
const LOOK_AGAIN_MIN: Duration = Duration::from_millis(1);
const LOOK_AGAIN_MAX: Duration = Duration::from_millis(20);

/// A response header is four varint fields of at most 11 bytes each, plus its tag and length.
const HEADER_BYTES_MAX: usize = 48;

/// Decodes only the header at the start of a response, whose remainder may be large.
fn header_of(reply: &Reply) -> Option<pb::ResponseHeader> {
    let mut start = reply.start(HEADER_BYTES_MAX);
    let (field, _) = decode_key(&mut start).ok()?;
    let len = decode_varint(&mut start).ok()? as usize;
    let header = start.get(..len).filter(|_| field == 1)?;
    pb::ResponseHeader::decode(header).ok()
}

/// As in etcd, a learner serves only Status and serializable reads.
fn is_for_learners(method: Method, message: &Bytes) -> Result<bool, Status> {
    Ok(match method {
        Method::Status => true,
        Method::KvRange => decode::<pb::RangeRequest>(message.clone())?.serializable,
        _ => false,
    })
}

fn is_auth_method(method: Method) -> bool {
    method.service() == "etcdserverpb.Auth"
}

/// Maps "leader changed" to a timeout for writes, whose outcome is unknown. etcd returns "leader
/// changed" only for reads.
pub(super) fn proposal_lost(method: Method, status: Status) -> Status {
    let is_change = matches!(
        method,
        Method::KvPut
            | Method::KvDeleteRange
            | Method::KvTxn
            | Method::KvCompact
            | Method::LeaseGrant
            | Method::LeaseRevoke
            | Method::Alarm
    ) || is_auth_method(method);
    if !is_change || status != Error::LeaderChanged.into() {
        return status;
    }
    let text = "etcdserver: request timed out, possibly due to previous leader failure";
    Status::new(Code::Unavailable, text)
}

/// Whether the error depends on the contents of the store.
fn depends_on_store(status: &Status) -> bool {
    let refusals = [
        Error::KeyNotFound,
        Error::LeaseNotFound,
        Error::LeaseExists,
        Error::Compacted,
        Error::FutureRevision,
    ];
    refusals.into_iter().any(|error| *status == error.into())
}

impl Api {
    /// Serves a call on a node that believes it is the leader. Confirms leadership before rejecting
    /// a write because of the store's contents, since a newer leader may have different data.
    pub(super) async fn answer_leading(
        &self,
        method: Method,
        message: Bytes,
        meta: &Metadata,
    ) -> Result<Reply, Status> {
        let order = &self.core.context().order;
        let (epoch, was_open) = (order.epoch(), order.is_open());
        let answer = self.answer(method, message.clone(), meta).await;
        if answer.as_ref().is_err_and(depends_on_store) && self.is_for_leader(method, &message)? {
            // A new leader enters its epoch before its cores know the leases.
            if !was_open {
                return Err(Error::NoLeader.into());
            }
            self.core.confirm_refusal(epoch).await?;
        }
        answer
    }

    /// Serves a call locally if this node is the leader, and otherwise forwards it if necessary.
    pub(super) async fn ask_cluster(
        &self,
        links: &Links,
        method: Method,
        message: Bytes,
        meta: &Metadata,
    ) -> Result<Reply, Status> {
        let own = match self.core.context().order.is_open() {
            true => self.answer_leading(method, message.clone(), meta).await,
            false => Err(Error::NoLeader.into()),
        };
        match own {
            // This node is not the leader and executed nothing, so a retry is safe.
            Err(status) if status == Error::NoLeader.into() => {
                Box::pin(self.ask_leader(links, method, message, meta)).await
            }
            own => own,
        }
    }

    /// Handles a call on a follower or learner, forwarding it if it needs the leader.
    async fn ask_leader(
        &self,
        links: &Links,
        method: Method,
        message: Bytes,
        meta: &Metadata,
    ) -> Result<Reply, Status> {
        if self.is_learner() && !is_for_learners(method, &message)? {
            return Err(cluster::not_for_learners());
        }
        if !self.is_for_leader(method, &message)? {
            return self.answer(method, message, meta).await;
        }
        let message = match method {
            // Fails here, with the error that etcd finds first.
            Method::KvPut | Method::KvDeleteRange | Method::KvTxn if self.is_large(&message) => {
                return self.answer(method, message, meta).await;
            }
            Method::UserAdd => self.with_cost::<pb::AuthUserAddRequest>(message)?,
            Method::UserChangePassword => {
                self.with_cost::<pb::AuthUserChangePasswordRequest>(message)?
            }
            Method::Authenticate => self.verify_before_forwarding(message).await?,
            _ => message,
        };
        let context = self.core.context();
        let order = &context.order;
        let patience = LEADER_MAX + 2 * Duration::from_millis(context.timing.election_ms);
        let mut late = pin!(self.core.sleep(patience));
        let mut interval = LOOK_AGAIN_MIN;
        loop {
            if order.is_open() {
                match self.answer_leading(method, message.clone(), meta).await {
                    // This node lost leadership and executed nothing. Retry.
                    Err(status) if status == Error::NoLeader.into() => {}
                    answered => return answered,
                }
            }
            let leader = order.leader();
            if leader != 0 && leader != self.core.about().member {
                let call =
                    pin!(links.call(leader, method, self.credentials(meta), message.clone()));
                match select(call, pin!(self.given_up(leader))).await {
                    // The target is no longer, or not yet, the leader and executed nothing. Retry.
                    Either::Left((Some(Err(status)), _)) if status == Error::NoLeader.into() => {}
                    Either::Left((Some(answer), _)) => {
                        if let Ok(reply) = &answer {
                            // A member that lags far behind responds anyway at the deadline.
                            select(pin!(self.wait_write_visible(method, reply)), late.as_mut())
                                .await;
                        }
                        return answer;
                    }
                    Either::Left((None, _)) => {}
                    Either::Right((error, _)) => return Err(error.into()),
                }
            }
            let again = pin!(self.core.sleep(interval));
            interval = LOOK_AGAIN_MAX.min(2 * interval);
            if let Either::Right(_) = select(again, late.as_mut()).await {
                return Err(self.leader_timeout_status(method));
            }
        }
    }

    /// Waits until the effect of a forwarded call is visible on this member.
    async fn wait_write_visible(&self, method: Method, reply: &Reply) {
        let has_more = matches!(
            method,
            Method::KvCompact | Method::LeaseGrant | Method::LeaseRevoke | Method::Alarm
        ) || is_auth_method(method) && method != Method::Authenticate;
        let revision = header_of(reply).unwrap_or_default().revision;
        self.core.wait_write_visible(revision, has_more).await;
    }

    /// Resolves once no response from `leader` can be expected: an election timeout after another
    /// member became leader, or after `LEADER_MAX` without a leader. The grace period covers
    /// leadership transfer, where the old leader responds first, but on a different connection than
    /// the one that announces its successor. Watching the connection is not enough, because a hung
    /// process keeps it open.
    async fn given_up(&self, leader: u64) -> Error {
        let context = self.core.context();
        let (order, changed) = (&context.order, &context.leader_changed);
        loop {
            changed
                .until(|| (order.leader() != leader).then_some(()))
                .await;
            let found = pin!(changed.until(|| Some(order.leader()).filter(|now| *now != 0)));
            match select(found, pin!(self.core.sleep(LEADER_MAX))).await {
                Either::Left((now, _)) if now == leader => {}
                Either::Left(_) => {
                    let election = Duration::from_millis(context.timing.election_ms);
                    self.core.sleep(election).await;
                    return Error::LeaderChanged;
                }
                Either::Right(_) => return Error::Timeout,
            }
        }
    }

    /// Returns etcd's error for a leader that was not found or not reached in time. Counts an
    /// undelivered write as a failed proposal.
    fn leader_timeout_status(&self, method: Method) -> Status {
        let context = self.core.context();
        let is_known = context.order.leader() != 0;
        if let Method::LeaseKeepAlive | Method::LeaseTimeToLive = method {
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
        Ok(match method {
            Method::KvTxn => {
                let request = convert::txn(decode(message.clone())?);
                self.core.check_txn(&request, self.limits.txn_ops)?
            }
            Method::KvPut
            | Method::KvDeleteRange
            | Method::KvCompact
            | Method::LeaseGrant
            | Method::LeaseRevoke
            | Method::LeaseKeepAlive
            | Method::LeaseTimeToLive
            | Method::MemberAdd
            | Method::MemberRemove
            | Method::MemberUpdate
            | Method::MemberPromote
            | Method::Downgrade
            | Method::Alarm => true,
            // As in etcd, the receiving member signs JWTs itself.
            Method::Authenticate => self.auth.has_simple_tokens,
            // As in etcd, reads of users and roles are ordered with their changes.
            _ => is_auth_method(method),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_of_a_leaders_response_is_found_and_other_bytes_do_no_harm() {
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
        let of = |bytes: &[u8]| header_of(&Reply::from_pieces([Bytes::copy_from_slice(bytes)]));
        assert_eq!(of(&good.encode_to_vec()), header);
        testkit::mutate::feed(3, 10_000, &[&good.encode_to_vec()], |bytes| {
            let _ = of(bytes);
        });
    }
}
