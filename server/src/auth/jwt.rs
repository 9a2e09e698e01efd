//! JSON Web Tokens (RFC 7519) with etcd's claims: `username`, `revision` and `exp`. The signing
//! algorithm comes from the flag, never from the token.
//!
//! The `jsonwebtoken` crate is not used because it lacks `ES512`, which etcd accepts.

mod keys;

use std::sync::{Arc, PoisonError, RwLock};
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use engine::auth::Caller;
use serde::{Deserialize, Serialize};

use crate::config::auth::JwtConfig;
use crate::tls::watched::{POLL_INTERVAL, Watched, spawn_watcher};
use keys::Keys;

#[derive(Serialize, Deserialize)]
struct Header {
    alg: String,
    #[serde(default)]
    typ: String,
}

#[derive(Serialize)]
struct Claims<'a> {
    exp: u64,
    revision: u64,
    username: &'a str,
}

/// The claims read from a token. Times may be fractional.
#[derive(Deserialize)]
struct ReceivedClaims {
    exp: Option<f64>,
    nbf: Option<f64>,
    revision: f64,
    username: String,
}

/// Issues and verifies tokens.
#[derive(Debug)]
pub struct Jwt {
    config: JwtConfig,
    keys: RwLock<Arc<Keys>>,
}

fn now_s() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap_or_default().as_secs()
}

impl Jwt {
    /// Loads the keys and reloads them whenever a key file changes.
    ///
    /// # Errors
    /// A one-line message naming the file and the problem.
    pub fn load(config: JwtConfig) -> Result<Arc<Self>, String> {
        let files = config.public_key.iter().chain(&config.private_key);
        let watched = Watched::new("JWT keys", files.cloned().collect());
        let keys = Keys::load(&config)?;
        let jwt = Arc::new(Self {
            keys: RwLock::new(Arc::new(keys)),
            config,
        });
        let shared = jwt.clone();
        spawn_watcher("JWT keys", move || shared.reload_on_change(watched));
        Ok(jwt)
    }

    fn reload_on_change(&self, mut watched: Watched) {
        loop {
            std::thread::sleep(POLL_INTERVAL);
            if let Some(keys) = watched.load_if_changed(|| Keys::load(&self.config)) {
                let mut current = self.keys.write().unwrap_or_else(PoisonError::into_inner);
                *current = Arc::new(keys);
            }
        }
    }

    fn keys(&self) -> Arc<Keys> {
        let keys = self.keys.read();
        keys.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Issues a token for `user`. `None` if there is no signing key.
    pub fn make(&self, user: &str, revision: u64) -> Option<String> {
        self.make_at(user, revision, now_s())
    }

    fn make_at(&self, username: &str, revision: u64, now_s: u64) -> Option<String> {
        let header = Header {
            alg: self.config.method.clone(),
            typ: "JWT".to_owned(),
        };
        let claims = Claims {
            exp: now_s + self.config.ttl.as_secs(),
            revision,
            username,
        };
        let part = |json: serde_json::Result<Vec<u8>>| Some(URL_SAFE_NO_PAD.encode(json.ok()?));
        let header = part(serde_json::to_vec(&header))?;
        let message = format!("{header}.{}", part(serde_json::to_vec(&claims))?);
        let signature = self.keys().sign(message.as_bytes())?;
        Some(format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }

    /// Returns the token's user, or `None` if the token is invalid or expired.
    pub fn caller(&self, token: &str) -> Option<Caller> {
        self.caller_at(token, now_s())
    }

    fn caller_at(&self, token: &str, now_s: u64) -> Option<Caller> {
        read(token, now_s, |method, message, signature| {
            method == self.config.method && self.keys().verify(message, signature)
        })
    }
}

/// Returns the token's user if the token is valid at `now_s` and `verify` accepts its algorithm,
/// signed message and signature.
pub fn read(
    token: &str,
    now_s: u64,
    verify: impl FnOnce(&str, &[u8], &[u8]) -> bool,
) -> Option<Caller> {
    let (message, signature) = token.rsplit_once('.')?;
    let (header, claims) = message.split_once('.')?;
    let part = |text: &str| URL_SAFE_NO_PAD.decode(text).ok();
    let header: Header = serde_json::from_slice(&part(header)?).ok()?;
    if !verify(&header.alg, message.as_bytes(), &part(signature)?) {
        return None;
    }
    let claims: ReceivedClaims = serde_json::from_slice(&part(claims)?).ok()?;
    let now = now_s as f64;
    let is_current =
        claims.exp.is_none_or(|exp| now < exp) && claims.nbf.is_none_or(|nbf| nbf <= now);
    is_current.then(|| Caller {
        user: claims.username.into(),
        revision: Some(claims.revision as u64),
    })
}

#[cfg(test)]
mod tests;
