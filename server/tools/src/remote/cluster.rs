//! Calls a cluster through one member at a time, and moves on to the next when that one fails.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use client::{Body, Keep, Options, Status, Transport, frame};
use engine::error::{AuthError, Error as StoreError};
use futures::future::select;
use futures::lock::Mutex;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use runtime::timer::Sleep;
use server::net::outgoing::{OnExecutor, within};
use server::rpc::method::Method;

use super::error::{Error, is_leader_change, is_token_stale, is_transient};

/// Longer than a server waits for a leader, so that its own error arrives first.
const CALL_MAX: Duration = Duration::from_secs(15);

/// For calls that read all data.
const LONG_CALL_MAX: Duration = Duration::from_secs(1800);

/// During such a call, the member has to show this often that it still runs.
const PROBE_EVERY: Duration = Duration::from_secs(2);

/// How often a call is repeated on its connection, after a new login or a change of leader.
const REPEATS_MAX: usize = 3;
const REPEAT_AFTER: Duration = Duration::from_millis(100);

/// A cluster. Calls may be repeated, so they must be idempotent.
pub struct Remote {
    options: Options,
    link: RefCell<Option<Rc<Transport>>>,
    /// The number of the endpoint to connect to next.
    next: Cell<usize>,
    cluster_id: Cell<Option<u64>>,
    /// When the token was last renewed.
    renewed: Mutex<Instant>,
}

impl Remote {
    /// Checks the options. The first call connects.
    pub fn new(options: Options) -> Result<Rc<Self>, Error> {
        options.parsed_endpoints().map_err(Error::Options)?;
        options
            .login()
            .map_err(|status| Error::Options(status.message))?;
        Ok(Rc::new(Self {
            options,
            link: RefCell::default(),
            next: Cell::new(0),
            cluster_id: Cell::new(None),
            renewed: Mutex::new(Instant::now()),
        }))
    }

    pub fn options(&self) -> &Options {
        &self.options
    }

    /// A client with these options for `endpoint` alone. `None` if that is invalid or lacks the TLS
    /// that all others have, since a password that is meant for TLS must not go there.
    pub fn at(&self, endpoint: &str) -> Option<Rc<Self>> {
        let options = Options {
            endpoints: vec![endpoint.to_owned()],
            ..self.options.clone()
        };
        let given = self.options.parsed_endpoints().ok()?;
        let needs_tls = given.iter().all(|it| it.tls);
        options.endpoint(0).ok().filter(|it| it.tls || !needs_tls)?;
        Self::new(options).ok()
    }

    /// The ID of the cluster that answered first. Members of any other are refused.
    pub fn cluster_id(&self) -> Option<u64> {
        self.cluster_id.get()
    }

    /// How often a connection was attempted. While this stays the same, so does the server.
    pub fn dials(&self) -> usize {
        self.next.get()
    }

    /// The error for a call that failed.
    pub fn error(&self, status: &Status) -> Error {
        let (endpoints, status) = (self.options.endpoints.join(","), status.clone());
        Error::Call { endpoints, status }
    }

    /// Accepts any cluster again.
    pub fn forget_cluster(&self) {
        self.cluster_id.take();
        self.link.take();
    }

    /// Connects and logs in, unless there is a connection.
    pub async fn connected(&self) -> Result<(), Status> {
        self.link().await.map(drop)
    }

    /// Moves on to the next endpoint.
    pub fn leave(&self) {
        self.link.take();
    }

    /// Makes a unary call. Tries every endpoint before it returns a transient error.
    pub async fn call<A: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<A, Status> {
        let mut tries_left = self.options.endpoints.len();
        loop {
            let link = self.link().await?;
            match self.call_on(&link, method, request).await {
                Err(status) if self.leave_after(&link, &status) && tries_left > 0 => {
                    tries_left -= 1
                }
                done => return done,
            }
        }
    }

    /// Repeats a call that failed through no fault of the member or the connection.
    async fn call_on<A: Message + Default>(
        &self,
        link: &Rc<Transport>,
        method: Method,
        request: &impl Message,
    ) -> Result<A, Status> {
        for _ in 0..REPEATS_MAX {
            // Waits for a login that is under way.
            drop(self.renewed.lock().await);
            let sent = Instant::now();
            match unary(link, method, request).await {
                Err(status) if self.needs_login(&status) => {
                    // One login serves all calls that had the old token.
                    let mut renewed = self.renewed.lock().await;
                    if *renewed <= sent {
                        self.log_in(link).await?;
                        *renewed = Instant::now();
                    }
                }
                Err(status) if is_leader_change(&status) => Sleep::new(REPEAT_AFTER).await,
                done => return done,
            }
        }
        unary(link, method, request).await
    }

    /// The cluster's current revision and term, confirmed by a quorum.
    pub async fn header(&self) -> Result<pb::ResponseHeader, Status> {
        let read: pb::RangeResponse = self.call(Method::KvRange, &probe(0)).await?;
        Ok(read.header.unwrap_or_default())
    }

    pub async fn revision(&self) -> Result<i64, Status> {
        Ok(self.header().await?.revision)
    }

    /// Whether the last compaction was at a revision above `revision`, which must be positive.
    pub async fn is_compacted(&self, revision: i64) -> Result<bool, Status> {
        match self
            .call::<pb::RangeResponse>(Method::KvRange, &probe(revision))
            .await
        {
            Err(status) if status.message == StoreError::Compacted.to_string() => Ok(true),
            done => done.map(|_| false),
        }
    }

    /// The revision of the last compaction, or `known` if that is no later. No cheap call returns
    /// it, so it is found by bisection. One at revision 1, which deletes nothing, is not seen.
    pub async fn compacted(&self, mut known: i64) -> Result<i64, Status> {
        // Repeat, since a compaction during the search spoils it.
        while self.is_compacted(known.max(1)).await? {
            let (mut gone, mut kept) = (known.max(1), self.revision().await?);
            while kept - gone > 1 {
                let middle = gone.midpoint(kept);
                match self.is_compacted(middle).await? {
                    true => gone = middle,
                    false => kept = middle,
                }
            }
            known = kept;
        }
        Ok(known)
    }

    /// HashKV at `revision`, or at the member's current one if that is 0.
    pub async fn hash(&self, revision: i64) -> Result<pb::HashKvResponse, Status> {
        self.call(Method::HashKv, &pb::HashKvRequest { revision })
            .await
    }

    /// Acts on an alarm of a member ID, and returns the IDs of the alarms concerned.
    pub async fn alarm(
        &self,
        action: AlarmAction,
        kind: pb::AlarmType,
        member_id: u64,
    ) -> Result<Vec<u64>, Status> {
        let request = pb::AlarmRequest {
            action: action.into(),
            member_id,
            alarm: kind.into(),
        };
        let found: pb::AlarmResponse = self.call(Method::Alarm, &request).await?;
        Ok(found.alarms.iter().map(|alarm| alarm.member_id).collect())
    }

    /// The member IDs of all CORRUPT alarms. 0 stands for any member.
    pub async fn corrupt_members(&self) -> Result<Vec<u64>, Status> {
        self.alarm(AlarmAction::Get, pb::AlarmType::Corrupt, 0)
            .await
    }

    /// The revision of the users and roles, and whether they are enforced. etcd 3.4 does not tell.
    pub async fn auth_status(&self) -> Result<Option<(u64, bool)>, Status> {
        let answer: Result<pb::AuthStatusResponse, _> = self
            .call(Method::AuthStatus, &pb::AuthStatusRequest {})
            .await;
        match answer {
            Err(status) if status.code == Status::UNIMPLEMENTED => Ok(None),
            answer => answer.map(|it| Some((it.auth_revision.max(1), it.enabled))),
        }
    }

    /// The TTL that a lease was granted with, or `None` if it is gone.
    pub async fn granted_ttl(&self, id: i64) -> Result<Option<i64>, Status> {
        Ok(Some(self.time_to_live(id).await?.granted_ttl).filter(|ttl| *ttl > 0))
    }

    pub async fn time_to_live(&self, id: i64) -> Result<pb::LeaseTimeToLiveResponse, Status> {
        let request = pb::LeaseTimeToLiveRequest { id, keys: false };
        self.call(Method::LeaseTimeToLive, &request).await
    }

    /// The IDs of all leases, including every one whose grant was acknowledged before this call.
    pub async fn leases(&self) -> Result<Vec<i64>, Status> {
        loop {
            // A member lists what it has applied, so the same one has to catch up first.
            let link = self.link().await?;
            self.header().await?;
            let request = pb::LeaseLeasesRequest {};
            let found: pb::LeaseLeasesResponse = self.call(Method::LeaseLeases, &request).await?;
            if self.uses(&link) {
                return Ok(found.leases.iter().map(|lease| lease.id).collect());
            }
        }
    }

    /// The current connection, or a new one to the first endpoint that answers.
    pub(super) async fn link(&self) -> Result<Rc<Transport>, Status> {
        // During a login, a stream would start without a token.
        drop(self.renewed.lock().await);
        let current = || {
            self.link
                .borrow()
                .clone()
                .filter(|link| link.broken().is_none())
        };
        let mut tries_left = self.options.endpoints.len();
        loop {
            if let Some(link) = current() {
                return Ok(link);
            }
            tries_left -= 1;
            match self.connect(self.next.replace(self.next.get() + 1)).await {
                Ok(link) => {
                    // Another call may have connected meanwhile.
                    let link = current().unwrap_or(link);
                    self.link.replace(Some(link.clone()));
                    return Ok(link);
                }
                Err(status) if is_transient(&status) && tries_left > 0 => {}
                Err(status) => return Err(status),
            }
        }
    }

    pub(super) fn uses(&self, link: &Rc<Transport>) -> bool {
        self.link
            .borrow()
            .as_ref()
            .is_some_and(|it| Rc::ptr_eq(it, link))
    }

    /// Gives up `link` if another member or a new login may help against `status`.
    pub(super) fn leave_after(&self, link: &Rc<Transport>, status: &Status) -> bool {
        let helps = self.needs_login(status) || is_transient(status);
        if helps && self.uses(link) {
            self.link.take();
        }
        helps
    }

    fn needs_login(&self, status: &Status) -> bool {
        // Authentication may have been enabled since the connection was made.
        let lacks_token = status.message.ends_with("name is empty");
        self.options.user.is_some() && (lacks_token || is_token_stale(status))
    }

    async fn log_in(&self, link: &Rc<Transport>) -> Result<(), Status> {
        if let Some((name, password)) = self.options.login()? {
            // Older releases of etcd refuse a login that carries an expired token.
            link.set_token(None);
            let login = pb::AuthenticateRequest { name, password };
            match unary::<pb::AuthenticateResponse>(link, Method::Authenticate, &login).await {
                Err(status) if status.message == AuthError::NotEnabled.to_string() => {}
                answer => link.set_token(answer?.token),
            }
        }
        Ok(())
    }

    async fn connect(&self, number: usize) -> Result<Rc<Transport>, Status> {
        let endpoint = self.options.endpoint(number)?;
        let dialler = client::Dialler::new(endpoint.clone(), &self.options)?;
        let link = dialler.connect::<OnExecutor>().await?;
        let greeted = async {
            self.log_in(&link).await?;
            self.call_on(&link, Method::Status, &pb::StatusRequest {})
                .await
        };
        let status: pb::StatusResponse = greeted.await.map_err(|mut status| {
            if !endpoint.tls && link.broken().is_some() {
                status.message += "; if it expects TLS, give --cacert";
            }
            status
        })?;
        let found = status.header.unwrap_or_default().cluster_id;
        if let Some(expected) = self.cluster_id.get().filter(|id| *id != found) {
            let text = format!("{endpoint} belongs to cluster {found:x}, not to {expected:x}");
            return Err(Status::new(Status::FAILED_PRECONDITION, text));
        }
        self.cluster_id.set(Some(found));
        Ok(link)
    }
}

/// Starts a call. Only a watch keeps its sending side open.
pub(super) fn start(
    link: &Rc<Transport>,
    method: Method,
    request: &impl Message,
    keep: Keep,
) -> Result<Body, Status> {
    let path = format!("/{}/{}", method.service(), method.name());
    let request = frame(&mut BytesMut::new(), request);
    link.call(&path, request, keep, method != Method::Watch)
}

async fn unary<A: Message + Default>(
    link: &Rc<Transport>,
    method: Method,
    request: &impl Message,
) -> Result<A, Status> {
    let body = start(link, method, request, Keep::Whole)?;
    match method {
        Method::HashKv | Method::Usage => long_call(link, body.unary()).await,
        _ => within(CALL_MAX, body.unary()).await,
    }
}

/// Waits for a call that reads all data, unless the member stops answering others.
pub(super) async fn long_call<T>(
    link: &Rc<Transport>,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let hangs = async {
        loop {
            Sleep::new(PROBE_EVERY).await;
            // This reads no data. Any answer will do, and a closing connection takes no new call.
            if let Ok(probe) = start(link, Method::MemberList, &(), Keep::Length) {
                within(CALL_MAX, async { Ok(probe.end().await.ok()) }).await?;
            }
        }
    };
    select(pin!(within(LONG_CALL_MAX, call)), pin!(hangs))
        .await
        .factor_first()
        .0
}

/// The cheapest linearizable read at `revision`.
fn probe(revision: i64) -> pb::RangeRequest {
    pb::RangeRequest {
        key: Bytes::from_static(b"\0"),
        count_only: true,
        revision,
        ..pb::RangeRequest::default()
    }
}
