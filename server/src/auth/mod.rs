//! Authentication: passwords and tokens. Authorization is in the engine (`engine/src/auth`).

pub mod jwt;
mod passwords;

use std::sync::Arc;

use engine::auth::{Caller, Guard};

use crate::config::auth::{AuthConfig, Tokens};
use jwt::Jwt;
pub use passwords::Passwords;

/// Verifies client credentials.
#[derive(Debug)]
pub struct Authenticator {
    /// `None` for simple tokens, which the cluster stores.
    pub jwt: Option<Arc<Jwt>>,
    pub passwords: Passwords,
}

impl Authenticator {
    /// # Errors
    /// A one-line message naming the file and the problem.
    pub fn new(config: &AuthConfig) -> Result<Arc<Self>, String> {
        let jwt = match &config.tokens {
            Tokens::Simple => None,
            Tokens::Jwt(config) => Some(Jwt::load(config.clone())?),
        };
        Ok(Arc::new(Self {
            jwt,
            passwords: Passwords::new(config.bcrypt_cost),
        }))
    }

    /// Returns the token's user, or `None` if the token is invalid or expired.
    pub fn caller(&self, guard: &Guard, token: &str, now_ns: u64) -> Option<Caller> {
        match &self.jwt {
            None => guard.session(token, now_ns),
            Some(jwt) => jwt.caller(token),
        }
    }
}
