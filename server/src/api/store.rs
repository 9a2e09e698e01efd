//! Authorization. Applies etcd's permission checks to the services' requests and to those that the
//! server makes on a client's behalf (locks, elections). If users or roles change while a request
//! is in flight, it is checked again: once an auth change is acknowledged, no write that it forbids
//! can be sequenced.

use std::collections::BTreeSet;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use PermissionKind::{Read, Write};
use bytes::Bytes;
use engine::auth::{Caller, Change, PermissionKind, Permit};
use engine::env::task::sleep;
use engine::error::{AuthError, Error};
use engine::keys::KeyRange;
use engine::limits::RETRIES_MAX;
use engine::node::cores::message::Vouch;
use engine::node::frontend::range_stream::RangeStream;
use engine::request::origin::{Origin, Warrant};
use engine::request::txn::plan::{FlatOp, TxnPlan};
use engine::request::{
    DeleteReply, DeleteRequest, Lease, PutReply, PutRequest, RangeReply, RangeRequest, RevokeLease,
    TxnReply, check,
};
use futures::future::select;

use super::Api;
use crate::Core;
use crate::grpc::Metadata;

const STALE_PERMIT: Error = Error::Auth(AuthError::StalePermit);

/// What etcd says the first time that a permit is stale. Its clients try again.
const STALE_TOO_OFTEN: Error = Error::Auth(AuthError::OldRevision);

/// Leases whose keys one request checks at a time.
const LEASE_CHECKS_MAX: usize = 128;

/// A view of the store that enforces one caller's permissions.
#[derive(Clone)]
pub(super) struct Store {
    core: Rc<Core>,
    caller: Option<Caller>,
    /// The version of the users and roles from before the caller was authenticated.
    version: u64,
}

impl Api {
    /// Authenticates the caller and returns its view of the store.
    ///
    /// # Errors
    /// The token is invalid.
    pub(super) async fn store(&self, meta: &Metadata) -> Result<Store, Error> {
        let version = self.core.context().guard.published().version();
        let caller = match self.core.context().guard.permit_if_auth_disabled() {
            // As in etcd, tokens are ignored while authentication is disabled.
            Some(_) => None,
            None => match self.caller(meta) {
                Ok(caller) => caller,
                Err(_) => Box::pin(self.late_caller(meta)).await?,
            },
        };
        Ok(Store::new(self.core.clone(), caller, version))
    }

    /// The caller's permit, unless the token is invalid or its login has yet to arrive.
    pub(super) fn permit(&self, meta: &Metadata) -> Option<Permit> {
        let guard = &self.core.context().guard;
        let of_caller = || Some(guard.permit(self.caller(meta).ok()?));
        guard.permit_if_auth_disabled().or_else(of_caller)
    }

    /// Call it after a read from `store`, for which this member may have caught up with a change of
    /// the caller's password.
    ///
    /// # Errors
    /// The token is no longer valid.
    pub(super) fn recheck_token(&self, store: &Store, meta: &Metadata) -> Result<(), Error> {
        let guard = &self.core.context().guard;
        if store.version != guard.published().version() && guard.permit_if_auth_disabled().is_none()
        {
            self.caller(meta)?;
        }
        Ok(())
    }
}

impl Store {
    pub fn new(core: Rc<Core>, caller: Option<Caller>, version: u64) -> Self {
        Self {
            core,
            caller,
            version,
        }
    }

    pub fn permit(&self) -> Permit {
        let guard = &self.core.context().guard;
        guard
            .permit_if_auth_disabled()
            .unwrap_or_else(|| guard.permit(self.caller.clone()))
    }

    fn holds(&self, permit: &Permit) -> bool {
        permit.stamp() == self.core.context().guard.published().version()
    }

    /// # Errors
    /// The caller lacks the root role.
    pub fn check_admin(&self) -> Result<(), Error> {
        Ok(self.permit().check_admin()?)
    }

    /// # Errors
    /// Authentication is enabled and the caller is anonymous.
    pub fn check_authenticated(&self) -> Result<(), Error> {
        Ok(self.permit().check_authenticated()?)
    }

    /// Whether the caller is this user.
    pub fn is_user(&self, name: &str) -> bool {
        self.caller.as_ref().map_or("", |caller| &caller.user) == name
    }

    /// Whether the caller has this role.
    pub fn has_role(&self, role: &str) -> bool {
        let accounts = self.core.context().guard.accounts();
        let user = self.caller.as_ref();
        let user = user.and_then(|caller| accounts.users.get(&*caller.user));
        user.is_some_and(|user| user.roles.iter().any(|has| has == role))
    }

    /// Authorizes a read. This member may not have seen a recent grant, so unless `may_be_old` it
    /// catches up with the leader before denying access.
    async fn authorize_read(
        &self,
        may_be_old: bool,
        check: impl Fn(&Permit) -> Result<(), AuthError>,
    ) -> Result<Permit, Error> {
        let permit = self.permit();
        let Err(refusal) = check(&permit) else {
            return Ok(permit);
        };
        if may_be_old || self.core.context().is_alone() {
            return Err(refusal.into());
        }
        Box::pin(self.core.leader.catch_up()).await?;
        let permit = self.permit();
        check(&permit)?;
        Ok(permit)
    }

    /// Checks that the caller may watch `range`. A watch needs no quorum, and its stream waits
    /// meanwhile, so this member's own denial stands unless a leader soon tells it better.
    pub async fn check_watch(&self, range: &KeyRange) -> Result<(), Error> {
        let context = self.core.context();
        if self.check_read_locally(range).is_err() && context.status.leader().is_some() {
            let late = pin!(sleep(context.timing.election()));
            select(Box::pin(self.core.leader.catch_up()), late).await;
        }
        self.check_read_locally(range)
    }

    /// The same by the users and roles that this member has now.
    pub fn check_read_locally(&self, range: &KeyRange) -> Result<(), Error> {
        Ok(self.permit().check(Read, range)?)
    }

    /// As [`Store::check_admin`], but a denial rests on the cluster's latest users and roles.
    pub async fn confirm_admin(&self) -> Result<(), Error> {
        self.authorize_read(false, Permit::check_admin)
            .await
            .map(drop)
    }

    pub async fn range(&self, request: &RangeRequest) -> Result<RangeReply, Error> {
        let check = |permit: &Permit| permit.check(Read, &request.range);
        let permit = self.authorize_read(request.serializable, check).await?;
        let reply = self.core.reads.range(request).await?;
        if !self.holds(&permit) {
            check(&self.permit())?;
        }
        Ok(reply)
    }

    /// Call [`Self::check_read_locally`] before each part is sent.
    pub async fn stream(&self, request: &RangeRequest) -> Result<RangeStream, Error> {
        self.authorize_read(request.serializable, |permit| {
            permit.check(Read, &request.range)
        })
        .await?;
        self.core.reads.stream(request).await
    }

    pub async fn put(&self, mut request: PutRequest) -> Result<PutReply, Error> {
        for _ in 0..=RETRIES_MAX {
            let permit = self.permit();
            request.warrant.stamp = permit.stamp();
            if !permit.is_auth_disabled() {
                Box::pin(self.check_put(permit, &request)).await?;
            }
            match self.core.writes.put(&request).await {
                Err(STALE_PERMIT) => {}
                done => return done,
            }
        }
        Err(STALE_TOO_OFTEN)
    }

    async fn check_put(&self, permit: Permit, request: &PutRequest) -> Result<(), Error> {
        self.core.writes.check_put(request).await?;
        let key = KeyRange::One(request.key.clone());
        check_change(&permit, &key, request.prev_kv)?;
        self.check_lease(&permit, Write, request.lease).await?;
        Ok(())
    }

    pub async fn delete(&self, mut request: DeleteRequest) -> Result<DeleteReply, Error> {
        for _ in 0..=RETRIES_MAX {
            let permit = self.permit();
            check::delete(&request)?;
            check_change(&permit, &request.range, request.prev_kv)?;
            request.warrant.stamp = permit.stamp();
            match self.core.writes.delete(request.clone()).await {
                Err(STALE_PERMIT) => {}
                done => return done,
            }
        }
        Err(STALE_TOO_OFTEN)
    }

    pub async fn txn(
        &self,
        plan: &Arc<TxnPlan>,
        origin: Option<Origin>,
    ) -> Result<TxnReply, Error> {
        for _ in 0..=RETRIES_MAX {
            let permit = match self.permit() {
                permit if permit.is_auth_disabled() => permit,
                _ => Box::pin(self.check_txn(plan)).await?,
            };
            let stamp = permit.stamp();
            match self.core.writes.run(plan, Warrant { stamp, origin }).await {
                Err(STALE_PERMIT) => {}
                // The engine does not check the stamp of a transaction that only reads.
                Ok(reply) if !plan.may_write && !self.holds(&permit) => {
                    check_txn(&self.permit(), plan)?;
                    return Ok(reply);
                }
                done => return done,
            }
        }
        Err(STALE_TOO_OFTEN)
    }

    async fn check_txn(&self, plan: &TxnPlan) -> Result<Permit, Error> {
        if plan.may_write {
            self.core.writes.check_txn(plan).await?;
        }
        let may_be_old = !plan.may_write && !plan.is_linearizable;
        let permit = self
            .authorize_read(may_be_old, |permit| check_txn(permit, plan))
            .await?;
        let leases = BTreeSet::from_iter(plan.ops.iter().filter_map(|op| match op {
            FlatOp::Put(put) if put.lease != 0 => Some(put.lease),
            _ => None,
        }));
        self.check_leases(&permit, Write, &Vec::from_iter(leases))
            .await?;
        Ok(permit)
    }

    async fn check_leases(
        &self,
        permit: &Permit,
        kind: PermissionKind,
        leases: &[i64],
    ) -> Result<(), Error> {
        if permit.check_admin().is_ok() {
            return Ok(());
        }
        for (turn, leases) in leases.chunks(LEASE_CHECKS_MAX).enumerate() {
            if turn > 0 {
                sleep(Duration::ZERO).await;
            }
            for key in self.core.leases.keys_of_all(leases).await? {
                permit.check(kind, &KeyRange::One(key))?;
            }
        }
        Ok(())
    }

    /// Checks permission on every key attached to a lease. Returns those keys, or `None` if no
    /// check was needed.
    ///
    /// # Errors
    /// The caller lacks `kind` permission on one of the keys.
    async fn check_lease(
        &self,
        permit: &Permit,
        kind: PermissionKind,
        lease: i64,
    ) -> Result<Option<Vec<Bytes>>, Error> {
        if !needs_lease_check(permit, lease) {
            return Ok(None);
        }
        let keys = self.core.leases.keys(lease).await?;
        for key in &keys {
            permit.check(kind, &KeyRange::One(key.clone()))?;
        }
        Ok(Some(keys))
    }

    pub async fn lease_grant(
        &self,
        id: i64,
        ttl_s: i64,
        origin: Option<Origin>,
    ) -> Result<Lease, Error> {
        self.check_authenticated()?;
        self.core.leases.grant(id, ttl_s, origin).await
    }

    pub async fn lease_revoke(&self, id: i64, origin: Option<Origin>) -> Result<i64, Error> {
        for _ in 0..=RETRIES_MAX {
            let permit = self.permit();
            permit.check_authenticated()?;
            let stamp = permit.stamp();
            let revoke = RevokeLease {
                id,
                warrant: Warrant { stamp, origin },
                keys: self.check_lease(&permit, Write, id).await?,
            };
            match self.core.leases.revoke(revoke).await {
                Err(STALE_PERMIT) => {}
                done => return done,
            }
        }
        Err(STALE_TOO_OFTEN)
    }

    pub async fn lease_keep_alive(
        &self,
        ids: &[i64],
        vouch: Option<Vouch>,
    ) -> Result<(i64, Vec<i64>), Error> {
        let permit = self.permit();
        permit.check_authenticated()?;
        self.check_leases(&permit, Write, ids).await?;
        self.core.leases.renew(ids, vouch).await
    }

    pub async fn lease_time_to_live(
        &self,
        id: i64,
        keys: bool,
        vouch: Option<Vouch>,
    ) -> Result<Lease, Error> {
        for _ in 0..=RETRIES_MAX {
            let permit = self.permit();
            permit.check_authenticated()?;
            if keys {
                self.check_lease(&permit, Read, id).await?;
            }
            let lease = self.core.leases.time_to_live(id, keys, vouch).await?;
            if !keys || self.holds(&permit) {
                return Ok(lease);
            }
        }
        Err(STALE_TOO_OFTEN)
    }

    /// As in etcd, a non-root caller needs read permission on every key of every lease.
    pub async fn leases(&self) -> Result<(i64, Vec<i64>), Error> {
        let permit = self.permit();
        permit.check_authenticated()?;
        let (revision, leases) = self.core.leases.list().await?;
        self.check_leases(&permit, Read, &leases).await?;
        Ok((revision, leases))
    }

    /// Changes users and roles. The leader checks the caller's role.
    pub async fn change_accounts(
        &self,
        change: Change,
        origin: Option<Origin>,
    ) -> Result<(), Error> {
        let user = self.caller.as_ref().map(|caller| caller.user.clone());
        self.core.accounts.change(change, user, origin).await
    }
}

/// Whether the caller needs permission for the keys of `lease`, which takes a visit to the shards.
fn needs_lease_check(permit: &Permit, lease: i64) -> bool {
    lease != 0 && permit.check_admin().is_err()
}

/// Whether `permit` alone shows that the put is allowed.
pub(super) fn allows_put(permit: &Permit, put: &PutRequest) -> bool {
    permit.is_auth_disabled()
        || !needs_lease_check(permit, put.lease)
            && check_change(permit, &KeyRange::One(put.key.clone()), put.prev_kv).is_ok()
}

/// The same for a transaction.
pub(super) fn allows_txn(permit: &Permit, plan: &TxnPlan) -> bool {
    let is_leased =
        |op: &FlatOp| matches!(op, FlatOp::Put(put) if needs_lease_check(permit, put.lease));
    permit.is_auth_disabled() || !plan.ops.iter().any(is_leased) && check_txn(permit, plan).is_ok()
}

/// Checks write permission, and read permission too if `prev_kv` is set.
fn check_change(permit: &Permit, range: &KeyRange, prev_kv: bool) -> Result<(), AuthError> {
    permit.check(Write, range)?;
    match prev_kv {
        true => permit.check(Read, range),
        false => Ok(()),
    }
}

/// Authorizes the compares and both branches.
fn check_txn(permit: &Permit, plan: &TxnPlan) -> Result<(), AuthError> {
    for compare in &plan.compares {
        permit.check(Read, &compare.range)?;
    }
    plan.ops.iter().try_for_each(|op| match op {
        FlatOp::Range(read) => permit.check(Read, &read.range),
        FlatOp::Put(put) => check_change(permit, &KeyRange::One(put.key.clone()), put.prev_kv),
        FlatOp::Delete(delete) => check_change(permit, &delete.range, delete.prev_kv),
    })
}
