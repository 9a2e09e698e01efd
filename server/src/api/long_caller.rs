//! The caller of a long call, from its start to its end. A token only has to be valid at the start:
//! it expires, and any change of users or roles outdates a JWT. After that the call goes by its
//! user's present permissions, for as long as that user has the password that it logged in with.

use std::cell::RefCell;
use std::sync::Arc;

use engine::auth::{Accounts, Caller};
use engine::error::{AuthError, Error};

use super::Api;
use super::store::Store;
use crate::grpc::Metadata;

/// Who has made a long call. Empty until that caller is authenticated, as while authentication is
/// disabled.
#[derive(Default)]
pub(super) struct LongCaller(RefCell<Option<Login>>);

/// The user of a token.
struct Login {
    user: Arc<str>,
    /// The auth revision of a JWT, which this member may not have reached, or else 0.
    revision: u64,
    /// The user's password hash, once this member has that revision. Its salt also tells the user
    /// from a later one of the same name.
    password: Option<Vec<u8>>,
}

impl LongCaller {
    /// Notes the caller, whose token has just been accepted.
    pub fn begin(api: &Api, meta: &Metadata) -> Self {
        let caller = Self::default();
        // A token that has become invalid since then fails the next check too.
        let _ = caller.store(api, meta);
        caller
    }

    /// The store with the caller's present permissions, by this member's users and roles.
    ///
    /// # Errors
    /// The user was deleted or has another password, or the token was never valid.
    pub fn store(&self, api: &Api, meta: &Metadata) -> Result<Store, Error> {
        let guard = &api.core.context().guard;
        // The accounts are read before the token is judged. A change revokes its tokens before it
        // is published, so a valid token belongs to the password in these accounts.
        let (version, accounts) = (guard.published().version(), guard.accounts());
        let caller = match accounts.is_enabled {
            true => self.caller(api, meta, &accounts)?,
            false => None,
        };
        Ok(Store::new(api.core.clone(), caller, version))
    }

    fn caller(
        &self,
        api: &Api,
        meta: &Metadata,
        accounts: &Accounts,
    ) -> Result<Option<Caller>, AuthError> {
        let mut login = self.0.borrow_mut();
        let login = match &mut *login {
            Some(login) => login,
            unknown => match api.caller(meta)? {
                Some(Caller { user, revision })
                    if meta.token().is_some()
                        && revision.is_none_or(|it| it >= accounts.revision) =>
                {
                    unknown.insert(Login {
                        user,
                        revision: revision.unwrap_or(0),
                        password: None,
                    })
                }
                // A certificate lasts as long as its connection, and an outdated JWT is refused.
                other => return Ok(other),
            },
        };
        if accounts.revision >= login.revision {
            let user = accounts.users.get(&*login.user);
            let now = &user.ok_or(AuthError::Denied)?.password;
            if login.password.get_or_insert_with(|| now.clone()) != now {
                return Err(AuthError::InvalidToken);
            }
        }
        Ok(Some(Caller {
            user: login.user.clone(),
            revision: None,
        }))
    }
}
