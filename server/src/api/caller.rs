//! Finds out who calls. As in etcd, the member that takes a call judges its token by its own
//! `--auth-token`, and the leader accepts that verdict whatever its own settings are.

use std::sync::Arc;

use engine::auth::Caller;
use engine::error::{AuthError, Error};

use super::Api;
use crate::auth::login_number;
use crate::grpc::{Credentials, Metadata};

impl Api {
    /// `None` if the call has no credentials.
    pub(super) fn caller(&self, meta: &Metadata) -> Result<Option<Caller>, AuthError> {
        let named = |user: &Arc<str>, revision| Caller {
            user: user.clone(),
            revision,
        };
        let Some(token) = meta.token() else {
            return Ok(meta.certified_user().map(|user| named(user, None)));
        };
        let context = self.core.context();
        let guard = &context.guard;
        let caller = match meta.session.as_deref() {
            None => self.auth.caller(guard, token, context.clock.now_ns()),
            Some((user, revision)) if login_number(token).is_none() => {
                Some(named(user, Some(*revision)))
            }
            // Only the forwarding member knows when a simple token was last used.
            Some((user, revision)) if *revision >= guard.accounts().revision.max(1) => {
                Some(named(user, None))
            }
            // It has not seen the login, or a change that may have revoked the token.
            Some(_) => guard.session(token, context.clock.now_ns()),
        };
        caller.map(Some).ok_or(AuthError::InvalidToken)
    }

    /// Retries [`Api::caller`], catching up first if the token's login has not replicated here yet.
    pub(super) async fn late_caller(&self, meta: &Metadata) -> Result<Option<Caller>, Error> {
        self.wait_for_login(meta).await?;
        Ok(self.caller(meta)?)
    }

    pub(super) async fn wait_for_login(&self, meta: &Metadata) -> Result<(), Error> {
        if meta.token().is_some_and(|token| self.is_early(token)) {
            self.core.leader.catch_up().await?;
        }
        Ok(())
    }

    /// Whether `token` is a simple token from a login that this member has yet to see.
    fn is_early(&self, token: &str) -> bool {
        let known = self.core.context().guard.published().logins();
        self.auth.has_simple_tokens && login_number(token).is_some_and(|number| number > known)
    }

    /// Returns the caller's user name according to local state, or `None` if it is not
    /// authenticated.
    pub(super) fn user_of(&self, meta: &Metadata) -> Option<Arc<str>> {
        let caller = self.caller(meta).ok().flatten();
        caller.map(|caller| caller.user)
    }

    /// Returns the credentials to forward to the leader, with this member's verdict on a token.
    pub(super) fn credentials(&self, meta: &Metadata) -> Credentials {
        let credentials = meta.credentials();
        let Credentials::Token(token) = credentials else {
            return credentials;
        };
        // Read these first, so that a later revocation has a higher revision, and a login that
        // arrives in between is not taken for an expired one.
        let current = self.core.context().guard.accounts().revision;
        let is_early = self.is_early(&token);
        let (user, revision) = match self.caller(meta) {
            Ok(Some(caller)) => (caller.user, caller.revision.unwrap_or(current)),
            _ if is_early => (Arc::default(), 0),
            // No leader takes an empty token. It still validates the request first, and ignores
            // the token if authentication is disabled.
            _ => return Credentials::Token(Box::default()),
        };
        Credentials::Session {
            token,
            user,
            revision,
        }
    }

    /// The credentials for the calls that a lock or an election makes later. A simple token stays
    /// valid while its caller waits; a JWT expires when it says.
    pub(super) fn lasting_credentials(&self, meta: &Metadata) -> Credentials {
        match meta.token().and_then(login_number) {
            Some(_) => self.credentials(meta),
            None => meta.credentials(),
        }
    }
}
