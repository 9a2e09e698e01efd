//! Authorization. Applies etcd's permission checks to the services' requests and to those that the
//! server makes on a client's behalf (locks, elections). If users or roles change while a request
//! is in flight, it is checked again: once an auth change is acknowledged, no write that it forbids
//! can be sequenced.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use engine::auth::{Caller, Change, PermissionKind, Permit};
use engine::error::{AuthError, Error};
use engine::keys::KeyRange;
use engine::node::check;
use engine::node::message::{ChangeAccounts, Lease, RevokeLease};
use engine::node::request::{
    DeleteReply, DeleteRequest, Op, PutReply, PutRequest, RangeReply, RangeRequest, TxnReply,
    TxnRequest,
};

use super::Api;
use crate::Core;
use crate::grpc::Metadata;

use PermissionKind::{Read, Write};

const OUTRUN: Error = Error::Auth(AuthError::StalePermit);

/// A view of the store that enforces one caller's permissions.
#[derive(Clone)]
pub(super) struct Store {
    core: Rc<Core>,
    caller: Option<Caller>,
    txn_ops_max: usize,
}

impl Api {
    /// Authenticates the caller and returns its view of the store.
    ///
    /// # Errors
    /// The token is invalid.
    pub(super) async fn store(&self, meta: &Metadata) -> Result<Store, Error> {
        let caller = match self.core.context().guard.permit_if_auth_disabled() {
            // As in etcd, tokens are ignored while authentication is disabled.
            Some(_) => None,
            None => match self.caller(meta) {
                Ok(caller) => caller,
                Err(_) => Box::pin(self.late_caller(meta)).await?,
            },
        };
        let core = self.core.clone();
        Ok(Store {
            core,
            caller,
            txn_ops_max: self.limits.txn_ops,
        })
    }
}

impl Store {
    /// Returns the underlying core, which does no permission checks.
    pub fn core(&self) -> &Rc<Core> {
        &self.core
    }

    fn permit(&self) -> Permit {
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
    async fn leave(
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

    /// Checks that the caller may watch `range`.
    pub async fn check_watch(&self, range: &KeyRange) -> Result<(), Error> {
        let check = |permit: &Permit| permit.check(Read, range);
        self.leave(false, check).await.map(drop)
    }

    pub async fn range(&self, request: &RangeRequest) -> Result<RangeReply, Error> {
        loop {
            let check = |permit: &Permit| permit.check(Read, &request.range);
            let permit = self.leave(request.serializable, check).await?;
            let reply = self.core.reads.range(request).await?;
            if self.holds(&permit) {
                return Ok(reply);
            }
        }
    }

    pub async fn put(&self, mut request: PutRequest) -> Result<PutReply, Error> {
        loop {
            let permit = self.permit();
            request.stamp = permit.stamp();
            if !permit.is_auth_disabled() {
                Box::pin(self.check_put(permit, &request)).await?;
            }
            match self.core.writes.put(&request).await {
                Err(OUTRUN) => {}
                done => return done,
            }
        }
    }

    async fn check_put(&self, permit: Permit, request: &PutRequest) -> Result<(), Error> {
        self.core.writes.check_put(request).await?;
        let key = KeyRange::One(request.key.clone());
        check_change(&permit, &key, request.prev_kv)?;
        self.check_lease(&permit, Write, request.lease).await?;
        Ok(())
    }

    pub async fn delete(&self, request: DeleteRequest) -> Result<DeleteReply, Error> {
        loop {
            let permit = self.permit();
            check::delete(&request)?;
            check_change(&permit, &request.range, request.prev_kv)?;
            let request = DeleteRequest {
                stamp: permit.stamp(),
                ..request.clone()
            };
            match self.core.writes.delete(request).await {
                Err(OUTRUN) => {}
                done => return done,
            }
        }
    }

    pub async fn txn(&self, request: TxnRequest) -> Result<TxnReply, Error> {
        loop {
            let permit = match self.permit() {
                permit if permit.is_auth_disabled() => permit,
                _ => Box::pin(self.check_txn(&request)).await?,
            };
            let stamped = TxnRequest {
                stamp: permit.stamp(),
                ..request.clone()
            };
            match self.core.writes.txn_within(stamped, self.txn_ops_max).await {
                Err(OUTRUN) => {}
                // Auth changed, and the engine does not check the stamp of a read-only txn. Retry.
                Ok(_) if !self.holds(&permit) && self.may_write(&request) == Ok(false) => {}
                done => return done,
            }
        }
    }

    fn may_write(&self, request: &TxnRequest) -> Result<bool, Error> {
        self.core.writes.check_txn(request, self.txn_ops_max)
    }

    /// Validates a transaction, then authorizes it, in the same order as etcd.
    async fn check_txn(&self, request: &TxnRequest) -> Result<Permit, Error> {
        self.may_write(request)?;
        let leases = RefCell::default();
        let check = |permit: &Permit| {
            leases.replace(Vec::new());
            check_txn(permit, request, &mut leases.borrow_mut())
        };
        let permit = self.leave(false, check).await?;
        for lease in leases.into_inner() {
            self.check_lease(&permit, Write, lease).await?;
        }
        Ok(permit)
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
        if lease == 0 || permit.check_admin().is_ok() {
            return Ok(None);
        }
        let keys = self.core.leases.keys(lease).await?;
        for key in &keys {
            permit.check(kind, &KeyRange::One(key.clone()))?;
        }
        Ok(Some(keys))
    }

    pub async fn lease_grant(&self, id: i64, ttl_s: i64) -> Result<Lease, Error> {
        self.check_authenticated()?;
        self.core.leases.grant(id, ttl_s).await
    }

    pub async fn lease_revoke(&self, id: i64) -> Result<i64, Error> {
        loop {
            let permit = self.permit();
            permit.check_authenticated()?;
            let revoke = RevokeLease {
                id,
                stamp: permit.stamp(),
                keys: self.check_lease(&permit, Write, id).await?,
            };
            match self.core.leases.revoke(revoke).await {
                Err(OUTRUN) => {}
                done => return done,
            }
        }
    }

    pub async fn lease_keep_alive(&self, id: i64) -> Result<Lease, Error> {
        let permit = self.permit();
        permit.check_authenticated()?;
        self.check_lease(&permit, Write, id).await?;
        self.core.leases.keep_alive(id).await
    }

    pub async fn lease_time_to_live(&self, id: i64, keys: bool) -> Result<Lease, Error> {
        loop {
            let permit = self.permit();
            permit.check_authenticated()?;
            if keys {
                self.check_lease(&permit, Read, id).await?;
            }
            let lease = self.core.leases.time_to_live(id, keys).await?;
            if !keys || self.holds(&permit) {
                return Ok(lease);
            }
        }
    }

    /// As in etcd, a non-root caller needs read permission on every key of every lease.
    pub async fn leases(&self) -> Result<(i64, Vec<i64>), Error> {
        let permit = self.permit();
        permit.check_authenticated()?;
        let (revision, leases) = self.core.leases.list().await?;
        if permit.check_admin().is_err() {
            for lease in &leases {
                self.check_lease(&permit, Read, *lease).await?;
            }
        }
        Ok((revision, leases))
    }

    /// Changes users and roles.
    pub async fn change_accounts(&self, change: Change) -> Result<(), Error> {
        loop {
            let permit = self.permit();
            permit.check_admin()?;
            let request = ChangeAccounts {
                change: change.clone(),
                stamp: permit.stamp(),
            };
            match self.core.context().ask_node(request).await {
                Err(OUTRUN) => {}
                done => return done,
            }
        }
    }
}

/// Checks write permission, and read permission too if `prev_kv` is set.
fn check_change(permit: &Permit, range: &KeyRange, prev_kv: bool) -> Result<(), AuthError> {
    permit.check(Write, range)?;
    match prev_kv {
        true => permit.check(Read, range),
        false => Ok(()),
    }
}

/// Authorizes the compares and both branches. Collects the leases of puts in `leases`.
fn check_txn(
    permit: &Permit,
    request: &TxnRequest,
    leases: &mut Vec<i64>,
) -> Result<(), AuthError> {
    for compare in &request.compare {
        permit.check(Read, &compare.range)?;
    }
    for op in request.success.iter().chain(&request.failure) {
        match op {
            Op::Range(range) => permit.check(Read, &range.range)?,
            Op::Put(put) => {
                check_change(permit, &KeyRange::One(put.key.clone()), put.prev_kv)?;
                leases.push(put.lease);
            }
            Op::Delete { request, .. } => check_change(permit, &request.range, request.prev_kv)?,
            Op::Txn(inner) => check_txn(permit, inner, leases)?,
            // Validation rejects this operation anyway.
            Op::Refused(_) => {}
        }
    }
    Ok(())
}
