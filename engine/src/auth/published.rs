//! Auth state shared by all cores of a node: current users, roles and login tokens. Core 0
//! publishes changes as it applies them from the log. The locks are held briefly, by core 0 for
//! each change and by every other core once afterwards, because [`Guard`](super::Guard) caches the
//! result.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::auth::{Accounts, LogIn};

/// Maximum number of live tokens. Each takes about 200 bytes on every node.
const SESSIONS_MAX: usize = 1 << 18;

/// Minimum interval between renewals of a token. Tokens with a short TTL are renewed more often.
const RENEWED_EVERY_NS: u64 = 1_000_000_000;

/// The owner and expiry of a login token.
#[derive(Debug)]
pub(super) struct Session {
    pub user: Arc<str>,
    /// When the token expires; 0 once it is revoked.
    pub until_ns: AtomicU64,
}

impl Session {
    /// Returns whether the token is valid at `now_ns`. If so, it stays valid for about `ttl_ns`.
    pub fn renew(&self, now_ns: u64, ttl_ns: u64) -> bool {
        let until = self.until_ns.load(SeqCst);
        let holds = now_ns < until;
        // Renew coarsely, or all cores would write to this atomic on every request.
        let coarse_ns = RENEWED_EVERY_NS.min(ttl_ns / 8);
        if holds && until < now_ns.saturating_add(ttl_ns - coarse_ns) {
            let later = now_ns.saturating_add(ttl_ns);
            // Must not revive a token that was revoked concurrently.
            let _ = self.until_ns.compare_exchange(until, later, SeqCst, SeqCst);
        }
        holds
    }
}

#[derive(Debug, Default)]
struct Sessions {
    by_token: BTreeMap<Box<str>, Arc<Session>>,
    /// Table size after the last sweep of expired tokens, and the time of that sweep.
    left: usize,
    dropped_ns: u64,
}

/// Minimum interval between sweeps of a full token table.
const DROP_EVERY_NS: u64 = 1_000_000_000;

impl Sessions {
    fn remove_expired(&mut self, now_ns: u64) {
        let holds = |session: &Session| session.until_ns.load(SeqCst) > now_ns;
        self.by_token.retain(|_, session| holds(session));
        self.left = self.by_token.len();
        self.dropped_ns = now_ns;
    }
}

/// Auth state shared by all cores of a node.
#[derive(Debug)]
pub struct SharedAuth {
    /// Starts at 1 and is incremented on every change.
    version: AtomicU64,
    accounts: Mutex<Arc<Accounts>>,
    sessions: Mutex<Sessions>,
    logins: AtomicU64,
    ttl_ns: AtomicU64,
}

impl Default for SharedAuth {
    fn default() -> Self {
        Self {
            version: AtomicU64::new(1),
            accounts: Mutex::default(),
            sessions: Mutex::default(),
            logins: AtomicU64::new(0),
            ttl_ns: AtomicU64::new(0),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No code panics while holding these locks.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SharedAuth {
    /// Version of the current accounts. A request authorized under an earlier one must be
    /// rechecked.
    pub fn version(&self) -> u64 {
        self.version.load(SeqCst)
    }

    /// The current accounts.
    pub fn accounts(&self) -> Arc<Accounts> {
        lock(&self.accounts).clone()
    }

    /// Makes `accounts` current on all cores.
    pub fn publish(&self, accounts: Arc<Accounts>) {
        *lock(&self.accounts) = accounts;
        self.version.fetch_add(1, SeqCst);
    }

    /// How long a token stays valid after its last use.
    pub fn ttl_ns(&self) -> u64 {
        self.ttl_ns.load(SeqCst)
    }

    pub fn set_ttl_ns(&self, ttl_ns: u64) {
        self.ttl_ns.store(ttl_ns, SeqCst);
    }

    /// Total number of logins that this node has seen.
    pub fn logins(&self) -> u64 {
        self.logins.load(SeqCst)
    }

    pub fn set_logins(&self, logins: u64) {
        self.logins.fetch_max(logins, SeqCst);
    }

    /// Registers the token of `login`. Its TTL starts at `now_ns`.
    pub fn log_in(&self, login: &LogIn, now_ns: u64) {
        let session = Session {
            user: login.user.as_str().into(),
            until_ns: AtomicU64::new(now_ns.saturating_add(self.ttl_ns())),
        };
        let mut sessions = lock(&self.sessions);
        if sessions.by_token.len() >= (2 * sessions.left).max(1024) {
            sessions.remove_expired(now_ns);
        }
        let token = login.token.as_str().into();
        sessions.by_token.insert(token, Arc::new(session));
    }

    /// Revokes the tokens of `user`, or all tokens if the name is empty.
    pub fn log_out(&self, user: &str) {
        let mut sessions = lock(&self.sessions);
        sessions.by_token.retain(|_, session| {
            let stays = !user.is_empty() && *session.user != *user;
            if !stays {
                // Cores may still have the token cached.
                session.until_ns.store(0, SeqCst);
            }
            stays
        });
    }

    /// Whether the token table can take another login.
    pub fn has_room(&self, now_ns: u64) -> bool {
        let mut sessions = lock(&self.sessions);
        let is_full = |sessions: &Sessions| sessions.by_token.len() >= SESSIONS_MAX;
        if is_full(&sessions) && now_ns >= sessions.dropped_ns.saturating_add(DROP_EVERY_NS) {
            sessions.remove_expired(now_ns);
        }
        !is_full(&sessions)
    }

    pub(super) fn session(&self, token: &str) -> Option<Arc<Session>> {
        lock(&self.sessions).by_token.get(token).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_tokens_free_session_slots() {
        let published = SharedAuth::default();
        published.set_ttl_ns(10 * DROP_EVERY_NS);
        for number in 0..SESSIONS_MAX as u64 {
            let login = LogIn {
                number,
                revision: 1,
                user: "ann".to_owned(),
                token: number.to_string(),
            };
            assert!(published.has_room(DROP_EVERY_NS));
            published.log_in(&login, DROP_EVERY_NS);
        }
        assert!(!published.has_room(5 * DROP_EVERY_NS));
        assert!(published.has_room(11 * DROP_EVERY_NS));
    }
}
