//! The Auth service: logins, users and roles. Error messages, order of checks and required
//! permissions match etcd (`etcdserver/v3_server.go`, `apply/auth.go`).

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use engine::auth::{Accounts, Change, Permission, ROOT, User};
use engine::error::{AuthError, Error};
use prost::Message;
use proto::etcdserverpb as pb;

use super::{Api, decode};
use crate::auth::permission;
use crate::grpc::{Code, Metadata, Reply, Status};

/// The error message of Go's bcrypt.
const TOO_LONG: &str = "bcrypt: password length exceeds 72 bytes";

const VERIFY_ONLY: &str = "auth: token signing attempted with verify-only key";

/// A login fails if its password is set anew this often while it is being checked.
const LOGIN_ATTEMPTS_MAX: usize = 8;

/// Extra fields that a member appends to a request it forwards to the leader. The member re-encodes
/// the request first, so a client cannot inject them.
#[derive(prost::Message)]
struct Appended {
    /// For a login, the auth revision at which the password was verified.
    #[prost(uint64, optional, tag = "1000")]
    compared: Option<u64>,
    /// For a new password, the member's `--bcrypt-cost`.
    #[prost(uint32, optional, tag = "1001")]
    cost: Option<u32>,
}

impl Appended {
    fn after(&self, request: &impl Message) -> Bytes {
        [request.encode_to_vec(), self.encode_to_vec()]
            .concat()
            .into()
    }
}

impl Api {
    /// Empty unless the call came from a member.
    fn appended(&self, body: &Bytes) -> Result<Appended, Status> {
        match self.links {
            None => decode(body.clone()),
            Some(_) => Ok(Appended::default()),
        }
    }

    /// Builds the request to forward for a call that sets a password.
    pub(super) fn with_cost<M: Message + Default>(&self, body: Bytes) -> Result<Bytes, Status> {
        let appended = Appended {
            compared: None,
            cost: Some(self.auth.passwords.cost()),
        };
        Ok(appended.after(&decode::<M>(body)?))
    }

    fn accounts_header(&self) -> Option<pb::ResponseHeader> {
        self.pb_header(self.core.revision())
    }

    async fn change_accounts(&self, change: Change, meta: &Metadata) -> Result<(), Status> {
        let store = self.store(meta).await?;
        Ok(store.change_accounts(change, meta.origin()).await?)
    }

    pub(super) async fn auth_enable(&self, body: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let pb::AuthEnableRequest {} = decode(body)?;
        self.change_accounts(Change::Enable, meta).await?;
        let header = self.accounts_header();
        Ok(Reply::encode(&pb::AuthEnableResponse { header }))
    }

    pub(super) async fn auth_disable(&self, body: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let pb::AuthDisableRequest {} = decode(body)?;
        self.change_accounts(Change::Disable, meta).await?;
        let header = self.accounts_header();
        Ok(Reply::encode(&pb::AuthDisableResponse { header }))
    }

    /// Requires no permission, as in etcd.
    pub(super) async fn auth_status(&self, body: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let pb::AuthStatusRequest {} = decode(body)?;
        self.store(meta).await?;
        self.core.leader.catch_up().await?;
        let accounts = self.core.context().guard.accounts();
        Ok(Reply::encode(&pb::AuthStatusResponse {
            header: self.accounts_header(),
            enabled: accounts.is_enabled,
            auth_revision: accounts.revision,
        }))
    }

    pub(super) async fn authenticate(&self, body: Bytes) -> Result<Reply, Status> {
        let compared = self.appended(&body)?.compared;
        Ok(Reply::encode(&pb::AuthenticateResponse {
            token: self.log_in(&decode(body)?, compared).await?,
            header: self.accounts_header(),
        }))
    }

    /// Verifies the password and builds the request to forward to the leader, which issues the
    /// tokens. As in etcd, the receiving member verifies, so a flood of wrong passwords delays only
    /// its own clients.
    pub(super) async fn verify_before_forwarding(&self, body: Bytes) -> Result<Bytes, Status> {
        let request = decode(body)?;
        let appended = Appended {
            compared: Some(self.compare(&request).await?.revision),
            cost: None,
        };
        Ok(appended.after(&request))
    }

    /// Verifies the password and returns the accounts that it was verified against.
    async fn compare(&self, request: &pb::AuthenticateRequest) -> Result<Arc<Accounts>, Status> {
        self.core.leader.catch_up().await?;
        let accounts = self.core.context().guard.accounts();
        if !accounts.is_enabled {
            return Err(AuthError::NotEnabled.into());
        }
        let user = accounts.users.get(&request.name);
        if user.is_some_and(|user| user.has_no_password) {
            return Err(AuthError::NoPasswordUser.into());
        }
        let hash = user.map(|user| &user.password[..]);
        let password = request.password.clone();
        match self
            .auth
            .passwords
            .check(&request.name, hash, password)
            .await?
        {
            true => Ok(accounts),
            false => Err(AuthError::WrongPassword.into()),
        }
    }

    async fn log_in(
        &self,
        request: &pb::AuthenticateRequest,
        mut compared: Option<u64>,
    ) -> Result<String, Status> {
        // A member forwards a login only if it uses simple tokens.
        let is_simple = compared.is_some() || self.auth.has_simple_tokens;
        for _ in 0..LOGIN_ATTEMPTS_MAX {
            let mut accounts = self.core.context().guard.accounts();
            if compared.take() != Some(accounts.revision) {
                accounts = self.compare(request).await?;
            }
            if !is_simple {
                let jwt = self.auth.jwt.as_ref().ok_or(AuthError::WrongPassword)?;
                let token = jwt.make(&request.name, accounts.revision);
                return token.ok_or_else(|| Status::new(Code::Unknown, VERIFY_ONLY));
            }
            let user = accounts.users.get(&request.name);
            let hash = user.ok_or(AuthError::WrongPassword)?.password.clone();
            match self.core.accounts.log_in(request.name.clone(), hash).await {
                Err(Error::Auth(AuthError::StalePermit)) => {}
                done => return Ok(done?),
            }
        }
        Err(AuthError::OldRevision.into())
    }

    pub(super) async fn user_add(&self, body: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let request: pb::AuthUserAddRequest = decode(body.clone())?;
        let has_no_password = request.options.is_some_and(|options| options.no_password);
        let mut user = User {
            has_no_password,
            ..User::default()
        };
        if !has_no_password {
            // Hashing is expensive, so check permission first.
            self.store(meta).await?.confirm_admin().await?;
            user.password = self.hash_password(request.password, &body).await?;
        }
        self.change_accounts(Change::AddUser(request.name, user), meta)
            .await?;
        let header = self.accounts_header();
        Ok(Reply::encode(&pb::AuthUserAddResponse { header }))
    }

    async fn hash_password(&self, password: String, body: &Bytes) -> Result<Vec<u8>, Status> {
        let passwords = &self.auth.passwords;
        let cost = self.appended(body)?.cost.unwrap_or(passwords.cost());
        let hash = passwords.hash(password, cost).await?;
        hash.ok_or_else(|| Status::new(Code::Unknown, TOO_LONG))
    }

    pub(super) async fn user_delete(&self, body: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let request: pb::AuthUserDeleteRequest = decode(body)?;
        self.change_accounts(Change::DeleteUser(request.name), meta)
            .await?;
        let header = self.accounts_header();
        Ok(Reply::encode(&pb::AuthUserDeleteResponse { header }))
    }

    pub(super) async fn user_change_password(
        &self,
        body: Bytes,
        meta: &Metadata,
    ) -> Result<Reply, Status> {
        let request: pb::AuthUserChangePasswordRequest = decode(body.clone())?;
        let store = self.store(meta).await?;
        store.confirm_admin().await?;
        let password = match request.password.is_empty() {
            false => self.hash_password(request.password, &body).await?,
            // As in etcd, the client may supply the hash.
            true => match STANDARD.decode(&request.hashed_password) {
                Ok(hash) => hash,
                Err(_) => {
                    self.core.leader.catch_up().await?;
                    let accounts = self.core.context().guard.accounts();
                    match accounts.users.get(&request.name) {
                        None => return Err(AuthError::UserNotFound.into()),
                        Some(user) if user.has_no_password => Vec::new(),
                        Some(_) => return Err(AuthError::NoPasswordUser.into()),
                    }
                }
            },
        };
        let change = Change::SetPassword(request.name, password);
        store.change_accounts(change, meta.origin()).await?;
        let header = self.accounts_header();
        Ok(Reply::encode(&pb::AuthUserChangePasswordResponse {
            header,
        }))
    }

    pub(super) async fn user_grant(&self, body: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let request: pb::AuthUserGrantRoleRequest = decode(body)?;
        let change = Change::GrantRole(request.user, request.role);
        self.change_accounts(change, meta).await?;
        let header = self.accounts_header();
        Ok(Reply::encode(&pb::AuthUserGrantRoleResponse { header }))
    }

    pub(super) async fn user_revoke(&self, body: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let request: pb::AuthUserRevokeRoleRequest = decode(body)?;
        let change = Change::RevokeRole(request.name, request.role);
        self.change_accounts(change, meta).await?;
        let header = self.accounts_header();
        Ok(Reply::encode(&pb::AuthUserRevokeRoleResponse { header }))
    }

    /// Non-admin users may read their own account.
    pub(super) async fn user_get(&self, body: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let request: pb::AuthUserGetRequest = decode(body)?;
        let store = self.store(meta).await?;
        self.core.leader.catch_up().await?;
        match store.check_admin() {
            Err(error) if !store.is_user(&request.name) => return Err(error.into()),
            _ => {}
        }
        let accounts = self.core.context().guard.accounts();
        let user = accounts.users.get(&request.name);
        let user = user.ok_or(AuthError::UserNotFound)?;
        Ok(Reply::encode(&pb::AuthUserGetResponse {
            header: self.accounts_header(),
            roles: user.roles.clone(),
        }))
    }

    pub(super) async fn user_list(&self, body: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let pb::AuthUserListRequest {} = decode(body)?;
        let store = self.store(meta).await?;
        self.core.leader.catch_up().await?;
        store.check_admin()?;
        let accounts = self.core.context().guard.accounts();
        Ok(Reply::encode(&pb::AuthUserListResponse {
            header: self.accounts_header(),
            users: accounts.users.keys().cloned().collect(),
        }))
    }

    pub(super) async fn role_add(&self, body: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let request: pb::AuthRoleAddRequest = decode(body)?;
        self.change_accounts(Change::AddRole(request.name), meta)
            .await?;
        let header = self.accounts_header();
        Ok(Reply::encode(&pb::AuthRoleAddResponse { header }))
    }

    pub(super) async fn role_delete(&self, body: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let request: pb::AuthRoleDeleteRequest = decode(body)?;
        self.change_accounts(Change::DeleteRole(request.role), meta)
            .await?;
        let header = self.accounts_header();
        Ok(Reply::encode(&pb::AuthRoleDeleteResponse { header }))
    }

    pub(super) async fn role_grant(&self, body: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let request: pb::AuthRoleGrantPermissionRequest = decode(body)?;
        let store = self.store(meta).await?;
        store.confirm_admin().await?;
        let permission = request.perm.ok_or(AuthError::NoPermissionGiven)?;
        let permission = permission::from_message(permission);
        let change = Change::GrantPermission(request.name, permission);
        store.change_accounts(change, meta.origin()).await?;
        let header = self.accounts_header();
        Ok(Reply::encode(&pb::AuthRoleGrantPermissionResponse {
            header,
        }))
    }

    pub(super) async fn role_revoke(&self, body: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let request: pb::AuthRoleRevokePermissionRequest = decode(body)?;
        let (key, range_end) = (request.key.into(), request.range_end.into());
        let change = Change::RevokePermission(request.role, key, range_end);
        self.change_accounts(change, meta).await?;
        let header = self.accounts_header();
        Ok(Reply::encode(&pb::AuthRoleRevokePermissionResponse {
            header,
        }))
    }

    /// Non-admin users may read the roles they hold.
    pub(super) async fn role_get(&self, body: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let request: pb::AuthRoleGetRequest = decode(body)?;
        let store = self.store(meta).await?;
        self.core.leader.catch_up().await?;
        match store.check_admin() {
            Err(error) if !store.has_role(&request.role) => return Err(error.into()),
            _ => {}
        }
        let accounts = self.core.context().guard.accounts();
        let role = accounts.roles.get(&request.role);
        let role = role.ok_or(AuthError::RoleNotFound)?;
        // etcd reports this all-keys permission for the root role.
        let all = Permission {
            kind: 2,
            key: Vec::new(),
            range_end: vec![0],
        };
        let permissions = match request.role == ROOT {
            true => std::slice::from_ref(&all),
            false => &role.permissions[..],
        };
        Ok(Reply::encode(&pb::AuthRoleGetResponse {
            header: self.accounts_header(),
            perm: permissions.iter().map(permission::to_message).collect(),
        }))
    }

    pub(super) async fn role_list(&self, body: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let pb::AuthRoleListRequest {} = decode(body)?;
        let store = self.store(meta).await?;
        self.core.leader.catch_up().await?;
        store.check_admin()?;
        let accounts = self.core.context().guard.accounts();
        Ok(Reply::encode(&pb::AuthRoleListResponse {
            header: self.accounts_header(),
            roles: accounts.roles.keys().cloned().collect(),
        }))
    }
}
