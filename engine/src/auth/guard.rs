//! Per-core cache for permission checks. On a cache hit, a request touches shared state only to
//! check that the cached entry is still valid.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use crate::auth::sessions::Session;
use crate::auth::{Accounts, PermissionKind, Ranges, SharedAuth};
use crate::error::AuthError;
use crate::keys::KeyRange;

/// Maximum number of tokens, and of users, in a core's cache.
const CACHE_ENTRIES_MAX: usize = 16 << 10;

/// The authenticated sender of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    pub user: Arc<str>,
    /// The auth revision in the caller's token. `None` means the current revision.
    pub revision: Option<u64>,
}

/// A user's effective permissions.
#[derive(Debug)]
struct Rights {
    is_root: bool,
    read: Ranges,
    write: Ranges,
}

#[derive(Clone, Debug)]
enum Principal {
    /// Authentication is disabled.
    AuthDisabled,
    /// The request carries no credentials.
    Anonymous,
    User {
        caller: Caller,
        /// The auth revision when the permit was issued.
        revision: u64,
        /// `None` if the user does not exist.
        rights: Option<Rc<Rights>>,
    },
}

/// The permissions of one request. Valid until users or roles change.
#[derive(Clone, Debug)]
pub struct Permit {
    stamp: u64,
    who: Principal,
}

impl Permit {
    /// The version of the accounts that the permit is based on. A write is rejected if this version
    /// is no longer current.
    pub fn stamp(&self) -> u64 {
        self.stamp
    }

    /// Whether authentication is disabled.
    pub fn is_auth_disabled(&self) -> bool {
        matches!(self.who, Principal::AuthDisabled)
    }

    /// # Errors
    /// The caller lacks `kind` access to `range`, is unauthenticated, or has a stale token.
    pub fn check(&self, kind: PermissionKind, range: &KeyRange) -> Result<(), AuthError> {
        let (caller, revision, rights) = match &self.who {
            Principal::AuthDisabled => return Ok(()),
            Principal::Anonymous => return Err(AuthError::UserEmpty),
            Principal::User {
                caller,
                revision,
                rights,
            } => (caller, revision, rights),
        };
        match caller.revision {
            Some(0) => return Err(AuthError::UserEmpty),
            Some(named) if named < *revision => return Err(AuthError::OldRevision),
            _ => {}
        }
        let rights = rights.as_ref().ok_or(AuthError::Denied)?;
        let ranges = match kind {
            PermissionKind::Read => &rights.read,
            PermissionKind::Write => &rights.write,
        };
        match rights.is_root || ranges.covers(range) {
            true => Ok(()),
            false => Err(AuthError::Denied),
        }
    }

    /// # Errors
    /// The caller does not have the root role.
    pub fn check_admin(&self) -> Result<(), AuthError> {
        match &self.who {
            Principal::AuthDisabled => Ok(()),
            Principal::Anonymous => Err(AuthError::UserEmpty),
            Principal::User { caller, .. } if caller.user.is_empty() => Err(AuthError::UserEmpty),
            Principal::User { rights: None, .. } => Err(AuthError::UserNotFound),
            Principal::User {
                rights: Some(rights),
                ..
            } => match rights.is_root {
                true => Ok(()),
                false => Err(AuthError::Denied),
            },
        }
    }

    /// # Errors
    /// Authentication is enabled and the request carries no credentials.
    pub fn check_authenticated(&self) -> Result<(), AuthError> {
        match self.who {
            Principal::Anonymous => Err(AuthError::UserEmpty),
            Principal::AuthDisabled | Principal::User { .. } => Ok(()),
        }
    }
}

#[derive(Debug)]
struct AuthCache {
    version: u64,
    accounts: Arc<Accounts>,
    rights: BTreeMap<Arc<str>, Option<Rc<Rights>>>,
    sessions: BTreeMap<Box<str>, Arc<Session>>,
}

/// One core's cached view of users, roles and tokens.
#[derive(Debug)]
pub struct Guard {
    published: Arc<SharedAuth>,
    seen: RefCell<AuthCache>,
}

impl Guard {
    /// Creates an empty cache over `published`.
    pub fn new(published: Arc<SharedAuth>) -> Self {
        let seen = AuthCache {
            version: 0,
            accounts: Arc::default(),
            rights: BTreeMap::new(),
            sessions: BTreeMap::new(),
        };
        Self {
            published,
            seen: RefCell::new(seen),
        }
    }

    /// The auth state shared by all cores.
    pub fn published(&self) -> &SharedAuth {
        &self.published
    }

    /// Refreshes the cache if it is stale. Reads the version before the accounts, because the
    /// publisher increments it last.
    fn look(&self) -> RefMut<'_, AuthCache> {
        let mut seen = self.seen.borrow_mut();
        let version = self.published.version();
        if seen.version != version {
            seen.version = version;
            seen.accounts = self.published.accounts();
            seen.rights.clear();
        }
        seen
    }

    /// The current accounts.
    pub fn accounts(&self) -> Arc<Accounts> {
        self.look().accounts.clone()
    }

    /// Returns an unrestricted permit if authentication is disabled.
    pub fn permit_if_auth_disabled(&self) -> Option<Permit> {
        let seen = self.look();
        (!seen.accounts.is_enabled).then_some(Permit {
            stamp: seen.version,
            who: Principal::AuthDisabled,
        })
    }

    /// Returns the permit for a request from `caller`. Pass `None` if it has no credentials.
    pub fn permit(&self, caller: Option<Caller>) -> Permit {
        let mut seen = self.look();
        let who = match caller {
            _ if !seen.accounts.is_enabled => Principal::AuthDisabled,
            None => Principal::Anonymous,
            Some(caller) => Principal::User {
                revision: seen.accounts.revision,
                rights: seen.rights_of(&caller.user),
                caller,
            },
        };
        Permit {
            stamp: seen.version,
            who,
        }
    }

    /// Returns the token's owner and renews the token. `None` if it is unknown, expired or revoked.
    pub fn session(&self, token: &str, now_ns: u64) -> Option<Caller> {
        let mut seen = self.look();
        let ttl_ns = self.published.ttl_ns();
        if let Some(session) = seen.sessions.get(token) {
            if session.renew(now_ns, ttl_ns) {
                return Some(caller(session));
            }
            seen.sessions.remove(token);
        }
        let session = self.published.session(token)?;
        if !session.renew(now_ns, ttl_ns) {
            return None;
        }
        if seen.sessions.len() >= CACHE_ENTRIES_MAX {
            seen.sessions.clear();
        }
        let found = caller(&session);
        seen.sessions.insert(token.into(), session);
        Some(found)
    }
}

fn caller(session: &Session) -> Caller {
    Caller {
        user: session.user.clone(),
        revision: None,
    }
}

impl AuthCache {
    fn rights_of(&mut self, name: &Arc<str>) -> Option<Rc<Rights>> {
        if let Some(rights) = self.rights.get(name) {
            return rights.clone();
        }
        let accounts = &self.accounts;
        let rights = accounts.users.get(&**name).map(|user| {
            Rc::new(Rights {
                is_root: Accounts::is_root(user),
                read: accounts.ranges(user, PermissionKind::Read),
                write: accounts.ranges(user, PermissionKind::Write),
            })
        });
        if self.rights.len() >= CACHE_ENTRIES_MAX {
            self.rights.clear();
        }
        self.rights.insert(name.clone(), rights.clone());
        rights
    }
}

#[cfg(test)]
mod tests;
