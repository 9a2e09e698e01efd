//! Authentication: passwords and tokens. Authorization is in the engine (`engine/src/auth`).

mod backlog;
pub mod jwt;
mod passwords;
pub mod permission;

use std::sync::Arc;

use engine::auth::{Caller, Guard};

use crate::config::auth::{AuthConfig, Tokens};
use jwt::Jwt;
pub use passwords::Passwords;

/// Verifies client credentials.
#[derive(Debug)]
pub struct Authenticator {
    pub jwt: Option<Arc<Jwt>>,
    /// Whether this member issues and takes simple tokens, which the cluster stores.
    pub has_simple_tokens: bool,
    pub passwords: Passwords,
}

impl Authenticator {
    /// # Errors
    /// A one-line message naming the file and the problem.
    pub fn new(config: &AuthConfig) -> Result<Arc<Self>, String> {
        let jwt = match &config.tokens {
            Tokens::None | Tokens::Simple => None,
            Tokens::Jwt(config) => Some(Jwt::load(config.clone())?),
        };
        Ok(Arc::new(Self {
            jwt,
            has_simple_tokens: config.tokens == Tokens::Simple,
            passwords: Passwords::new(config.bcrypt_cost),
        }))
    }

    /// Returns the token's user, or `None` if the token is invalid or expired.
    pub fn caller(&self, guard: &Guard, token: &str, now_ns: u64) -> Option<Caller> {
        match &self.jwt {
            None if self.has_simple_tokens => guard.session(token, now_ns),
            None => None,
            Some(jwt) => jwt.caller(token),
        }
    }
}

/// The number of the login that issued a simple token. `None` if `token` has another form.
pub fn login_number(token: &str) -> Option<u64> {
    token.split_once('.')?.1.parse().ok()
}
