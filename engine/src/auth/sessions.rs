//! A member's table of login tokens. When it is full, the user with the most tokens loses the one
//! that has been idle longest. That is an early expiry: like any other, it goes by the uses that
//! this member has seen, and the members need not agree on it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use crate::auth::LogIn;

/// Each login looks at up to this many tokens that may have expired.
const SWEEP_STEPS: usize = 4;

/// Minimum interval between renewals of a token. Tokens with a short TTL are renewed more often.
const RENEWED_EVERY_NS: u64 = 1_000_000_000;

/// The owner and expiry of a login token.
#[derive(Debug)]
pub(super) struct Session {
    pub user: Arc<str>,
    /// When the token expires; 0 once it is revoked.
    until_ns: AtomicU64,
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

/// One user's tokens by expiry and login number. Cores renew tokens without the table, so the real
/// expiry may be later.
type Tokens = BTreeMap<(u64, u64), Arc<str>>;

#[derive(Debug, Default)]
pub(super) struct Sessions {
    by_token: BTreeMap<Arc<str>, Arc<Session>>,
    by_user: BTreeMap<Arc<str>, Tokens>,
    /// The users by the number of their tokens, and by the expiry of their first.
    by_count: BTreeSet<(usize, Arc<str>)>,
    by_expiry: BTreeSet<(u64, Arc<str>)>,
    evicted: u64,
}

impl Sessions {
    pub fn get(&self, token: &str) -> Option<Arc<Session>> {
        self.by_token.get(token).cloned()
    }

    /// Drops tokens until there are fewer than `most`, and a few expired ones in any case.
    pub fn make_room(&mut self, most: usize, now_ns: u64) {
        let mut steps = 0;
        while (steps < SWEEP_STEPS || self.by_token.len() >= most)
            && let Some((_, user)) = self.by_expiry.first().filter(|it| it.0 <= now_ns).cloned()
        {
            self.drop_first_unless_renewed(&user);
            steps += 1;
        }
        while self.by_token.len() >= most
            && let Some((tokens, user)) = self.by_count.last().cloned()
        {
            while !self.drop_first_unless_renewed(&user) {}
            if self.evicted.is_multiple_of(most as u64) {
                tracing::warn!(
                    user = &*user,
                    tokens,
                    remedy = "have this user's clients reuse their tokens",
                    "too many login tokens; revoking the idlest ones of the user with the most"
                );
            }
            self.evicted += 1;
        }
    }

    pub fn insert(&mut self, login: &LogIn, until_ns: u64) {
        let known = self.by_user.get_key_value(&*login.user);
        let user = known.map_or_else(|| login.user.as_str().into(), |it| it.0.clone());
        let token: Arc<str> = login.token.as_str().into();
        if self.by_token.contains_key(&token) {
            return;
        }
        self.edit(&user, |it| {
            it.insert((until_ns, login.number), token.clone())
        });
        let until_ns = AtomicU64::new(until_ns);
        self.by_token
            .insert(token, Arc::new(Session { user, until_ns }));
    }

    /// Revokes the tokens of `user`, or all tokens if the name is empty.
    pub fn revoke_all_of(&mut self, user: &str) {
        let users = match user {
            "" => self.by_user.keys().cloned().collect(),
            user => vec![user.into()],
        };
        for user in users {
            for token in self.edit(&user, std::mem::take).into_values() {
                self.revoke(&token);
            }
        }
    }

    /// Returns whether it dropped the token. A renewed one moves to its proper place.
    fn drop_first_unless_renewed(&mut self, user: &Arc<str>) -> bool {
        let first = self.edit(user, Tokens::pop_first);
        let ((listed_ns, number), token) = first.expect("a listed user has tokens");
        let until_ns = self.by_token[&token].until_ns.load(SeqCst);
        match until_ns == listed_ns {
            true => self.revoke(&token),
            false => drop(self.edit(user, |it| it.insert((until_ns, number), token))),
        }
        until_ns == listed_ns
    }

    fn revoke(&mut self, token: &str) {
        let session = self.by_token.remove(token).expect("it was listed");
        // Cores may still have the token cached.
        session.until_ns.store(0, SeqCst);
    }

    /// Changes a user's tokens, and keeps the users in order.
    fn edit<T>(&mut self, user: &Arc<str>, change: impl FnOnce(&mut Tokens) -> T) -> T {
        let mut tokens = self.by_user.remove(user).unwrap_or_default();
        if let Some((first_ns, _)) = tokens.keys().next() {
            self.by_count.remove(&(tokens.len(), user.clone()));
            self.by_expiry.remove(&(*first_ns, user.clone()));
        }
        let result = change(&mut tokens);
        if let Some((first_ns, _)) = tokens.keys().next() {
            self.by_count.insert((tokens.len(), user.clone()));
            self.by_expiry.insert((*first_ns, user.clone()));
            self.by_user.insert(user.clone(), tokens);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL_NS: u64 = 80;

    /// The table holds four tokens. Each is named for its user and time.
    fn log_in(sessions: &mut Sessions, logins: &[(&str, u64)]) -> Vec<String> {
        for &(user, now_ns) in logins {
            let (user, token) = (user.to_owned(), format!("{user}{now_ns}"));
            sessions.make_room(4, now_ns);
            sessions.insert(
                &LogIn {
                    number: now_ns,
                    revision: 1,
                    user,
                    token,
                },
                now_ns + TTL_NS,
            );
        }
        sessions.by_token.keys().map(|it| it.to_string()).collect()
    }

    #[test]
    fn the_largest_holder_loses_its_idlest_token() {
        let sessions = &mut Sessions::default();
        log_in(sessions, &[("bob", 1), ("ann", 2), ("ann", 3), ("ann", 4)]);
        let [used, idlest] = ["ann2", "ann3"].map(|it| sessions.get(it).unwrap());
        assert!(used.renew(30, TTL_NS));
        assert_eq!(
            log_in(sessions, &[("root", 31)]),
            ["ann2", "ann4", "bob1", "root31"]
        );
        assert!(!idlest.renew(32, TTL_NS), "a core's copy is revoked too");
    }

    #[test]
    fn expired_tokens_go_before_any_other() {
        let sessions = &mut Sessions::default();
        log_in(
            sessions,
            &[("ann", 1), ("bob", 2), ("ann", 50), ("ann", 51)],
        );
        assert!(sessions.get("ann1").unwrap().renew(60, TTL_NS));
        assert_eq!(
            log_in(sessions, &[("root", 90)]),
            ["ann1", "ann50", "ann51", "root90"]
        );
        assert_eq!(log_in(sessions, &[("root", 500)]), ["root500"]);
    }
}
