//! Auth errors, with etcd's messages (`api/v3rpc/rpctypes/error.go`).

use thiserror::Error;

/// An authentication or authorization failure, or an invalid change to users or roles.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum AuthError {
    #[error("etcdserver: root user does not exist")]
    NoRootUser,
    #[error("etcdserver: root user does not have root role")]
    NoRootRole,
    #[error("etcdserver: user name already exists")]
    UserExists,
    /// A required user name is empty, or the request carries no credentials.
    #[error("etcdserver: user name is empty")]
    UserEmpty,
    #[error("etcdserver: user name not found")]
    UserNotFound,
    #[error("etcdserver: role name already exists")]
    RoleExists,
    #[error("etcdserver: role name is empty")]
    RoleEmpty,
    #[error("etcdserver: role name not found")]
    RoleNotFound,
    #[error("etcdserver: authentication failed, invalid user ID or password")]
    WrongPassword,
    /// Not in etcd's `rpctypes` table.
    #[error("auth: authentication failed, password was given for no password user")]
    NoPasswordUser,
    #[error("etcdserver: permission not given")]
    NoPermissionGiven,
    #[error("etcdserver: permission denied")]
    Denied,
    #[error("etcdserver: role is not granted to the user")]
    RoleNotGranted,
    #[error("etcdserver: permission is not granted to the role")]
    PermissionNotGranted,
    #[error("etcdserver: authentication is not enabled")]
    NotEnabled,
    #[error("etcdserver: invalid auth token")]
    InvalidToken,
    /// The change would remove the root user or its role, or has an invalid key range.
    #[error("etcdserver: invalid auth management")]
    InvalidChange,
    /// The token was issued at an older auth revision.
    #[error("etcdserver: revision of auth store is old")]
    OldRevision,
    /// Users or roles changed after the request was authorized. It must be authorized again.
    #[error("users or roles changed during the request")]
    StalePermit,
}
