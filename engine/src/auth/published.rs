//! Auth state shared by all cores of a node: current users, roles and login tokens. Core 0
//! publishes changes as it applies them from the log. The locks are held briefly, by core 0 for
//! each change and by every other core once afterwards, because [`Guard`](super::Guard) caches the
//! result.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::auth::sessions::{Session, Sessions};
use crate::auth::{Accounts, LogIn};
use crate::limits::TOKENS_MAX;

/// Auth state shared by all cores of a node.
#[derive(Debug)]
pub struct SharedAuth {
    /// Starts at 1 and is incremented on every change.
    version: AtomicU64,
    /// The last version that needs no further revision behind it: see [`SharedAuth::is_ordered`].
    ordered: AtomicU64,
    accounts: Mutex<Arc<Accounts>>,
    sessions: Mutex<Sessions>,
    logins: AtomicU64,
    ttl_ns: AtomicU64,
}

impl Default for SharedAuth {
    fn default() -> Self {
        Self {
            version: AtomicU64::new(1),
            ordered: AtomicU64::new(1),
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
        if !accounts.is_enabled {
            // Anybody may read any revision.
            self.set_ordered(self.version() + 1);
        }
        *lock(&self.accounts) = accounts;
        self.version.fetch_add(1, SeqCst);
    }

    /// Whether no member can show the next revision before it has the accounts of `version`. The
    /// logs reach a follower independently, so after a change one revision needs a part in log 0.
    pub(crate) fn is_ordered(&self, version: u64) -> bool {
        version <= self.ordered.load(SeqCst)
    }

    /// Notes that a write which was authorized at `version` has taken such a revision.
    pub(crate) fn set_ordered(&self, version: u64) {
        self.ordered.fetch_max(version, SeqCst);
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
        let mut sessions = lock(&self.sessions);
        sessions.make_room(TOKENS_MAX, now_ns);
        sessions.insert(login, now_ns.saturating_add(self.ttl_ns()));
    }

    /// Revokes the tokens of `user`, or all tokens if the name is empty.
    pub fn log_out(&self, user: &str) {
        lock(&self.sessions).revoke_all_of(user);
    }

    pub(super) fn session(&self, token: &str) -> Option<Arc<Session>> {
        lock(&self.sessions).get(token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_can_log_in_after_a_flood() {
        let (published, most) = (SharedAuth::default(), TOKENS_MAX as u64);
        published.set_ttl_ns(10);
        for number in 0..=most {
            let user = if number == most { "root" } else { "ann" }.to_owned();
            published.log_in(
                &LogIn {
                    number,
                    revision: 1,
                    user,
                    token: number.to_string(),
                },
                1,
            );
        }
        let are_valid = [0, 1, most].map(|it| published.session(&it.to_string()).is_some());
        assert_eq!(are_valid, [false, true, true]);
    }
}
