//! Calls on one connection, each with a deadline and the client's token.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use engine::error::{AuthError, Error, Obstacle};
use engine::ids::MemberId;
use engine::request::{
    DeleteReply, DeleteRequest, PutReply, PutRequest, RangeReply, RangeRequest, TxnReply,
    TxnRequest,
};
use prost::Message;
use server::rpc::{Code, Kind, Method};
use testkit::client::{Status, pb};

use crate::sim::coverage::Rare;
use crate::sim::grpc::{Channel, Dial, Requests, Responses};
use crate::sim::member::Member;
use crate::sim::network::Network;
use crate::sim::store::{Extended, Store};
use crate::sim::tasks::{now, spawn_in, timeout};
use crate::sim::wire;
use crate::sim::workload::REFUSALS;

/// A member that lags for a request's timeout, which is longer, responds without showing the write.
const VISIBLE_WITHIN: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub struct Session {
    net: Rc<Network>,
    channel: Channel,
    pub deadline: Duration,
    pub requires_leader: bool,
    pub token: Rc<RefCell<Option<String>>>,
    /// It logs in as root whenever a member asks for a new token.
    pub renews_token: bool,
}

impl Session {
    pub fn new(net: &Rc<Network>, channel: Channel, deadline: Duration) -> Self {
        Self {
            net: net.clone(),
            channel,
            deadline,
            requires_leader: false,
            token: Rc::default(),
            renews_token: true,
        }
    }

    /// A new connection with root's certificate, if the member serves.
    pub fn of_operator(
        net: &Rc<Network>,
        member: &Member,
        core: usize,
        deadline: Duration,
    ) -> Option<Self> {
        let dial = Dial {
            core,
            is_root: true,
            ..Dial::default()
        };
        Some(Self::new(net, Channel::connect(member, dial)?, deadline))
    }

    /// Sends one request, and returns the first response. [`Error::Timeout`] stands for every
    /// unknown outcome, and [`Error::Damaged`] for a status that no workload expects.
    pub async fn call<R: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<R, Error> {
        let response = Box::pin(self.call_encoded(method, &request.encode_to_vec())).await?;
        Ok(R::decode(response).expect("a response can be decoded"))
    }

    async fn call_encoded(&self, method: Method, request: &[u8]) -> Result<Bytes, Error> {
        match self.exchange(method, request).await {
            Err(Error::Auth(AuthError::InvalidToken)) if self.renews_token => {
                self.net
                    .book
                    .reach_if(self.token.take().is_some(), Rare::TokenRenewed);
                // The call itself has done nothing, whatever becomes of the login.
                self.log_in("root").await.or(Err(AuthError::InvalidToken))?;
                self.exchange(method, request).await
            }
            answer => answer,
        }
    }

    async fn exchange(&self, method: Method, request: &[u8]) -> Result<Bytes, Error> {
        let exchange = async {
            let (_requests, mut responses) = self.open(method, request).await?;
            let first = self.next(method, &mut responses).await?;
            if method.kind() == Kind::Unary {
                self.next(method, &mut responses).await?;
            }
            first.ok_or(Error::Timeout)
        };
        timeout(self.deadline, exchange)
            .await
            .unwrap_or(Err(Error::Timeout))
    }

    /// A user's name is also the password.
    pub async fn log_in(&self, user: &str) -> Result<(), Error> {
        let request = pb::AuthenticateRequest {
            name: user.into(),
            password: user.into(),
        };
        let response = self
            .exchange(Method::Authenticate, &request.encode_to_vec())
            .await?;
        self.token.replace(
            pb::AuthenticateResponse::decode(response)
                .ok()
                .map(|it| it.token),
        );
        Ok(())
    }

    /// Begins a call with its first request. The member ends it at the deadline.
    pub async fn open(
        &self,
        method: Method,
        request: &[u8],
    ) -> Result<(Requests, Responses), Error> {
        let token = self.token.borrow().clone();
        let deadline = format!("{}m", self.deadline.as_millis() + 1);
        let mut metadata = vec![("grpc-timeout", deadline.as_str())];
        metadata.extend(token.as_deref().map(|token| ("token", token)));
        metadata.extend(self.requires_leader.then_some(("hasleader", "true")));
        let opened = self.channel.open(method, &metadata).await;
        let (mut requests, responses) = opened.or(Err(Error::Timeout))?;
        requests.send(&[request], method.kind() != Kind::Bidi);
        Ok((requests, responses))
    }

    pub async fn next(
        &self,
        method: Method,
        responses: &mut Responses,
    ) -> Result<Option<Bytes>, Error> {
        let next = responses.next().await.map_err(|status| error_of(&status));
        let book = &self.net.book;
        match &next {
            Ok(_) | Err(Error::Damaged(_)) => book.note_answered(method),
            Err(error) => {
                book.reach_if(*error == Error::NoMemory, Rare::PutRefusedForMemory);
                book.reach_if(*error == Error::NoMemoryForQuorum, Rare::QuorumOutOfMemory);
            }
        }
        next
    }

    /// A member that keeps up shows a write to its readers before it responds.
    fn note_visible(&self, sent_at: Duration, revision: i64) {
        let kept_up = |it: &Member| {
            it.serves.get() && it.is_fit() && it.unfit_at.get() + VISIBLE_WITHIN < sent_at
        };
        if now() - sent_at < VISIBLE_WITHIN && self.net.member(self.member()).is_some_and(kept_up) {
            self.net
                .book
                .with(|model| model.member_showed(self.member(), revision));
        }
    }
}

fn error_of(status: &Status) -> Error {
    let without_effect = [
        Error::NoLeader,
        Error::NoSpace,
        Error::NoMemory,
        Error::NoMemoryForQuorum,
        Error::TooManyRequests,
        AuthError::Denied.into(),
        AuthError::InvalidToken.into(),
        AuthError::OldRevision.into(),
    ];
    let mut known = REFUSALS
        .into_iter()
        .chain(without_effect)
        .chain(Obstacle::ALL.map(Error::Behind));
    if let Some(error) = known.find(|it| it.to_string() == status.message) {
        return error;
    }
    let says = |text| status.message.contains(text);
    // Locks and elections keep only the text of an error.
    let lost = [
        "timed out",
        "deadline exceeded",
        "leader changed",
        "server stopped",
        "the disk failed",
        "was executed",
    ];
    if status.code == Code::Unavailable as u32 || lost.into_iter().any(says) {
        Error::Timeout
    } else if says("user name is empty") {
        AuthError::InvalidToken.into()
    } else if says("not supported for learner") {
        Error::NoLeader
    } else if says("not enough memory") {
        Error::NoMemoryToRead
    } else {
        Error::Damaged(status.message.clone())
    }
}

impl Store for Session {
    fn member(&self) -> MemberId {
        self.channel.member
    }

    async fn range(&self, request: &RangeRequest) -> Result<RangeReply, Error> {
        Ok(wire::range_reply(
            self.call(Method::KvRange, &wire::range(request)).await?,
        ))
    }

    async fn put(&self, request: &PutRequest) -> Result<PutReply, Error> {
        let sent_at = now();
        let reply = wire::put_reply(self.call(Method::KvPut, &wire::put(request)).await?);
        self.note_visible(sent_at, reply.revision);
        Ok(reply)
    }

    async fn delete(&self, request: DeleteRequest) -> Result<DeleteReply, Error> {
        let sent_at = now();
        let reply = wire::delete_reply(
            self.call(Method::KvDeleteRange, &wire::delete(&request))
                .await?,
        );
        self.note_visible(sent_at, reply.revision);
        Ok(reply)
    }

    async fn txn(&self, request: TxnRequest) -> Result<TxnReply, Error> {
        let sent_at = now();
        let reply = wire::txn_reply(self.call(Method::KvTxn, &wire::txn(&request)).await?);
        self.note_visible(sent_at, reply.revision);
        Ok(reply)
    }

    async fn grant(&self, id: i64, ttl: i64) -> Result<Extended, Error> {
        let request = pb::LeaseGrantRequest { id, ttl };
        let lease: pb::LeaseGrantResponse = self.call(Method::LeaseGrant, &request).await?;
        Ok(Extended {
            revision: wire::revision(lease.header),
            ttl_s: lease.ttl,
        })
    }

    async fn keep_alive(&self, id: i64) -> Result<Extended, Error> {
        let request = pb::LeaseKeepAliveRequest { id };
        let lease: pb::LeaseKeepAliveResponse = self.call(Method::LeaseKeepAlive, &request).await?;
        Ok(Extended {
            revision: wire::revision(lease.header),
            ttl_s: lease.ttl,
        })
    }

    async fn revoke(&self, id: i64) -> Result<i64, Error> {
        let sent_at = now();
        let request = pb::LeaseRevokeRequest { id };
        let revoked: pb::LeaseRevokeResponse = self.call(Method::LeaseRevoke, &request).await?;
        self.note_visible(sent_at, wire::revision(revoked.header));
        Ok(wire::revision(revoked.header))
    }

    async fn compact(&self, revision: i64, physical: bool) -> Result<(), Error> {
        self.call(
            Method::KvCompact,
            &pb::CompactionRequest { revision, physical },
        )
        .await
    }

    /// No RPC asks for a checkpoint alone.
    async fn checkpoint(&self) -> Result<(), Error> {
        let serving = self
            .net
            .member(self.member())
            .zip(self.net.serving(self.member()));
        let (member, cores) = serving.ok_or(Error::Stopped)?;
        let made = spawn_in(
            member.life.get(),
            async move { cores[0].checkpoint().await },
        );
        let made = timeout(self.deadline, made).await.or(Err(Error::Timeout))?;
        made.unwrap_or(Err(Error::Stopped))
    }

    async fn defragment(&self) -> Result<(), Error> {
        self.call(Method::Defragment, &()).await
    }
}
