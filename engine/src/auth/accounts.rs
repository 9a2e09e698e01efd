//! Users and roles. They are built by applying the log, so every node has the same state.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize};

use crate::auth::Ranges;
use crate::error::AuthError;
use crate::keys::KeyRange;

/// Name of both the superuser and the role that has all permissions.
pub const ROOT: &str = "root";

/// Maximum length of a user or role name, in bytes. Four names must fit in one snapshot page.
pub const NAME_BYTES_MAX: usize = 1000;

/// A user's credentials and roles.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct User {
    /// The bcrypt hash as text; empty if there is no password.
    pub password: Vec<u8>,
    /// The user authenticates by client certificate only and cannot log in with a password.
    pub has_no_password: bool,
    /// Role names, sorted.
    pub roles: Vec<String>,
}

/// A named set of permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Role {
    /// Sorted by start key.
    pub permissions: Vec<Permission>,
}

/// The kind of access that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PermissionKind {
    Read,
    Write,
}

/// Read or write access to a key range.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Permission {
    /// etcd's permission type: 0 read, 1 write, 2 both. As in etcd, other values are stored but
    /// grant nothing.
    pub kind: i32,
    /// Start of the range, inclusive.
    pub key: Vec<u8>,
    /// End of the range, in etcd's wire encoding.
    pub range_end: Vec<u8>,
}

impl Permission {
    fn permits(&self, kind: PermissionKind) -> bool {
        match kind {
            PermissionKind::Read => matches!(self.kind, 0 | 2),
            PermissionKind::Write => matches!(self.kind, 1 | 2),
        }
    }

    fn range(&self) -> KeyRange {
        let bytes = |bytes: &Vec<u8>| Bytes::copy_from_slice(bytes);
        KeyRange::from_wire(bytes(&self.key), bytes(&self.range_end))
    }

    /// Whether both the start key and the range are non-empty.
    fn is_valid(&self) -> bool {
        !self.key.is_empty() && !self.range().is_empty()
    }

    fn is_of(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.key == key && self.range_end == range_end
    }
}

/// A change to users or roles.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Change {
    /// Enables authentication.
    Enable,
    /// Disables authentication.
    Disable,
    /// Adds a user without roles.
    AddUser(String, User),
    DeleteUser(String),
    /// User name and new password hash.
    SetPassword(String, Vec<u8>),
    /// User name and role name.
    GrantRole(String, String),
    /// User name and role name.
    RevokeRole(String, String),
    /// Adds a role without permissions.
    AddRole(String),
    /// Deletes a role and revokes it from all users.
    DeleteRole(String),
    /// Adds a permission to a role, or changes the kind of an existing one for the same range.
    GrantPermission(String, Permission),
    /// Role name, start key and range end in etcd's wire encoding.
    RevokePermission(String, Vec<u8>, Vec<u8>),
}

impl Change {
    /// The user whose tokens this change invalidates. An empty name means all users.
    pub(crate) fn revokes_tokens_of(&self) -> Option<&str> {
        match self {
            Self::Disable => Some(""),
            Self::DeleteUser(user) | Self::SetPassword(user, _) => Some(user),
            _ => None,
        }
    }
}

/// Describes the change for log messages. Omits passwords.
impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Enable => f.write_str("enable"),
            Self::Disable => f.write_str("disable"),
            Self::AddUser(user, _) => write!(f, "add user {user}"),
            Self::DeleteUser(user) => write!(f, "delete user {user}"),
            Self::SetPassword(user, _) => write!(f, "change the password of {user}"),
            Self::GrantRole(user, role) => write!(f, "grant role {role} to {user}"),
            Self::RevokeRole(user, role) => write!(f, "revoke role {role} from {user}"),
            Self::AddRole(role) => write!(f, "add role {role}"),
            Self::DeleteRole(role) => write!(f, "delete role {role}"),
            Self::GrantPermission(role, it) => {
                let (key, end) = (it.key.escape_ascii(), it.range_end.escape_ascii());
                write!(
                    f,
                    "grant permission {} for {key} to {end} to {role}",
                    it.kind
                )
            }
            Self::RevokePermission(role, key, end) => {
                let (key, end) = (key.escape_ascii(), end.escape_ascii());
                write!(f, "revoke permission for {key} to {end} from {role}")
            }
        }
    }
}

/// All users and roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accounts {
    /// Number of changes so far. Used to skip a change that is replayed.
    pub number: u64,
    /// Whether authentication is enabled.
    pub is_enabled: bool,
    /// The auth store revision, as in etcd.
    pub revision: u64,
    /// Keyed by user name.
    pub users: BTreeMap<String, Arc<User>>,
    /// Keyed by role name.
    pub roles: BTreeMap<String, Arc<Role>>,
}

impl Default for Accounts {
    /// No users or roles, with authentication disabled.
    fn default() -> Self {
        Self {
            number: 0,
            is_enabled: false,
            revision: 1,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
        }
    }
}

impl Accounts {
    /// Applies a change. Returns `false` if it was a no-op.
    ///
    /// # Errors
    /// The error that etcd returns for this change. The accounts are left unchanged.
    pub fn apply(&mut self, change: &Change) -> Result<bool, AuthError> {
        let is_changed = match change {
            Change::Enable => return self.enable(),
            Change::Disable => std::mem::take(&mut self.is_enabled),
            Change::AddUser(name, user) => self.add_user(name, user)?,
            Change::DeleteUser(name) => {
                self.check_root(name == ROOT)?;
                let gone = self.users.remove(name);
                gone.ok_or(AuthError::UserNotFound)?;
                true
            }
            Change::SetPassword(name, password) => {
                let user = self.user_mut(name)?;
                user.password = match user.has_no_password {
                    true => Vec::new(),
                    false => password.clone(),
                };
                true
            }
            Change::GrantRole(user, role) => self.grant_role(user, role)?,
            Change::RevokeRole(user, role) => {
                self.check_root(user == ROOT && role == ROOT)?;
                let roles = &mut self.user_mut(user)?.roles;
                let at = roles.iter().position(|has| has == role);
                roles.remove(at.ok_or(AuthError::RoleNotGranted)?);
                true
            }
            Change::AddRole(name) => self.add_role(name)?,
            Change::DeleteRole(name) => self.delete_role(name)?,
            Change::GrantPermission(role, permission) => self.grant_permission(role, permission)?,
            Change::RevokePermission(role, key, range_end) => {
                let permissions = &mut self.role_mut(role)?.permissions;
                let before = permissions.len();
                permissions.retain(|permission| !permission.is_of(key, range_end));
                if permissions.len() == before {
                    return Err(AuthError::PermissionNotGranted);
                }
                true
            }
        };
        self.revision += u64::from(is_changed);
        Ok(is_changed)
    }

    /// As in etcd, this is the only change that does not increment the revision.
    fn enable(&mut self) -> Result<bool, AuthError> {
        if self.is_enabled {
            return Ok(false);
        }
        let root = self.users.get(ROOT).ok_or(AuthError::NoRootUser)?;
        if !Self::is_root(root) {
            return Err(AuthError::NoRootRole);
        }
        self.is_enabled = true;
        Ok(true)
    }

    /// The root user and its root role cannot be removed while authentication is enabled.
    fn check_root(&self, is_root: bool) -> Result<(), AuthError> {
        match self.is_enabled && is_root {
            true => Err(AuthError::InvalidChange),
            false => Ok(()),
        }
    }

    fn add_user(&mut self, name: &str, user: &User) -> Result<bool, AuthError> {
        if name.is_empty() {
            return Err(AuthError::UserEmpty);
        }
        if self.users.contains_key(name) {
            return Err(AuthError::UserExists);
        }
        self.users.insert(name.to_owned(), Arc::new(user.clone()));
        Ok(true)
    }

    fn grant_role(&mut self, user: &str, role: &str) -> Result<bool, AuthError> {
        let is_known = role == ROOT || self.roles.contains_key(role);
        let user = self.user_mut(user)?;
        if !is_known {
            return Err(AuthError::RoleNotFound);
        }
        let place = user.roles.binary_search_by(|has| has.as_str().cmp(role));
        let Err(place) = place else {
            return Ok(false);
        };
        user.roles.insert(place, role.to_owned());
        Ok(true)
    }

    fn add_role(&mut self, name: &str) -> Result<bool, AuthError> {
        if name.is_empty() {
            return Err(AuthError::RoleEmpty);
        }
        if self.roles.contains_key(name) {
            return Err(AuthError::RoleExists);
        }
        self.roles.insert(name.to_owned(), Arc::default());
        Ok(true)
    }

    fn delete_role(&mut self, name: &str) -> Result<bool, AuthError> {
        self.check_root(name == ROOT)?;
        self.roles.remove(name).ok_or(AuthError::RoleNotFound)?;
        for user in self.users.values_mut() {
            if user.roles.iter().any(|role| role == name) {
                Arc::make_mut(user).roles.retain(|role| role != name);
            }
        }
        Ok(true)
    }

    fn grant_permission(&mut self, role: &str, new: &Permission) -> Result<bool, AuthError> {
        if !new.is_valid() {
            return Err(AuthError::InvalidChange);
        }
        let permissions = &mut self.role_mut(role)?.permissions;
        // As in etcd, only the first permission with this start key is considered for an update.
        let first = permissions.partition_point(|has| has.key < new.key);
        match permissions.get_mut(first) {
            Some(has) if has.is_of(&new.key, &new.range_end) => has.kind = new.kind,
            _ => {
                let last = permissions.partition_point(|has| has.key <= new.key);
                permissions.insert(last, new.clone());
            }
        }
        Ok(true)
    }

    fn user_mut(&mut self, name: &str) -> Result<&mut User, AuthError> {
        let user = self.users.get_mut(name).map(Arc::make_mut);
        user.ok_or(AuthError::UserNotFound)
    }

    fn role_mut(&mut self, name: &str) -> Result<&mut Role, AuthError> {
        let role = self.roles.get_mut(name).map(Arc::make_mut);
        role.ok_or(AuthError::RoleNotFound)
    }

    /// # Errors
    /// `user` may not change users and roles. It is `None` for a caller without credentials.
    pub fn check_admin(&self, user: Option<&str>) -> Result<(), AuthError> {
        if !self.is_enabled {
            return Ok(());
        }
        let name = user
            .filter(|it| !it.is_empty())
            .ok_or(AuthError::UserEmpty)?;
        let user = self.users.get(name).ok_or(AuthError::UserNotFound)?;
        Self::is_root(user).then_some(()).ok_or(AuthError::Denied)
    }

    /// Whether the user has the root role.
    pub(super) fn is_root(user: &User) -> bool {
        user.roles.iter().any(|role| role == ROOT)
    }

    /// The key ranges to which the user's roles grant `kind` access.
    pub(super) fn ranges(&self, user: &User, kind: PermissionKind) -> Ranges {
        let roles = user.roles.iter().filter_map(|role| self.roles.get(role));
        let permissions = roles.flat_map(|role| &role.permissions);
        // etcd 3.4 stores invalid permissions, which reach here by import. They grant nothing.
        let permissions = permissions.filter(|it| it.permits(kind) && it.is_valid());
        permissions.map(Permission::range).collect()
    }
}

#[cfg(test)]
mod tests;
