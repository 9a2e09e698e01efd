//! bcrypt password hashing. A hash takes about 50 ms of CPU, so hashing and verification run on
//! dedicated threads behind a bounded queue.
//!
//! To make repeated logins cheap, a keyed hash of each verified password is cached, in memory only.
//! A wrong password always goes through bcrypt.

use std::collections::HashSet;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use engine::error::{Error, Limit};
use engine::request::connection::ConnectionId;
use engine::request::wait::Wait;
use futures::channel::oneshot;
use sha2::{Digest, Sha256};

use super::backlog::{Backlog, Place, Source, WAITING_MAX};
use crate::workers::Workers;

/// Maximum number of cached verified passwords.
const VERIFIED_MAX: usize = 16 << 10;

/// Dummy hash for unknown users, so that timing does not reveal whether a user exists.
const DUMMY_HASH: &str = "abcdefghijklmnopqrstuuabcdefghijklmnopqrstuvwxyzabcde";

/// A digest of bcrypt hash and password, keyed with a per-process secret.
type Fingerprint = [u8; 32];

enum Job {
    Check(
        String,
        String,
        Fingerprint,
        oneshot::Sender<Result<bool, Error>>,
    ),
    Hash(String, u32, oneshot::Sender<Option<Vec<u8>>>),
}

/// Hashes and verifies passwords.
#[derive(Debug)]
pub struct Passwords {
    cost: u32,
    key: [u8; 32],
    shared: Arc<Shared>,
    backlog: Backlog,
    /// Started on first use.
    threads: OnceLock<Workers<(Job, Place)>>,
    is_inline: bool,
}

/// What the threads share with the callers.
#[derive(Debug, Default)]
struct Shared {
    verified: Mutex<HashSet<Fingerprint>>,
}

impl Shared {
    fn verified(&self) -> MutexGuard<'_, HashSet<Fingerprint>> {
        self.verified.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn check(
        &self,
        hash: &str,
        password: &str,
        fingerprint: Fingerprint,
        place: &Place,
    ) -> Result<bool, Error> {
        // Another job may have verified the same password in the meantime.
        if self.verified().contains(&fingerprint) {
            return Ok(true);
        }
        if !place.verify(|| bcrypt::verify(password, hash).unwrap_or_default())? {
            return Ok(false);
        }
        let mut verified = self.verified();
        if verified.len() >= VERIFIED_MAX {
            verified.clear();
        }
        verified.insert(fingerprint);
        Ok(true)
    }
}

impl Passwords {
    /// `cost` is the bcrypt cost of new hashes, 4 to 31. Each step doubles the time.
    pub fn new(cost: u32) -> Self {
        Self {
            cost,
            key: rand::random(),
            shared: Arc::default(),
            backlog: Backlog::default(),
            threads: OnceLock::new(),
            is_inline: false,
        }
    }

    /// Hashes on the caller's thread, so that a simulation stays deterministic.
    #[must_use]
    pub fn inline(mut self) -> Self {
        self.is_inline = true;
        self
    }

    /// Whether `password` matches `hash`. Without a hash, takes just as long and returns false.
    ///
    /// # Errors
    /// The queue is full.
    pub async fn check(
        &self,
        user: &str,
        hash: Option<&[u8]>,
        password: String,
    ) -> Result<bool, Error> {
        let dummy = || format!("$2b${:02}${DUMMY_HASH}", self.cost);
        let hash = hash.map(|hash| String::from_utf8_lossy(hash).into_owned());
        let hash = hash.unwrap_or_else(dummy);
        let fingerprint = self.fingerprint(&hash, &password);
        if self.shared.verified().contains(&fingerprint) {
            return Ok(true);
        }
        let (reply, result) = oneshot::channel();
        self.add(Job::Check(hash, password, fingerprint, reply), Some(user))?;
        let _waiting = Wait::Password.begin();
        result.await.map_err(|_| Error::Stopped)?
    }

    /// The cost that this member gives the hashes of its clients' new passwords.
    pub fn cost(&self) -> u32 {
        self.cost
    }

    /// Hashes `password`. `None` if it is too long for bcrypt.
    ///
    /// # Errors
    /// The queue is full.
    pub async fn hash(&self, password: String, cost: u32) -> Result<Option<Vec<u8>>, Error> {
        let (reply, result) = oneshot::channel();
        self.add(Job::Hash(password, cost, reply), None)?;
        let _waiting = Wait::Password.begin();
        result.await.map_err(|_| Error::Stopped)
    }

    fn fingerprint(&self, hash: &str, password: &str) -> Fingerprint {
        let mut digest = Sha256::new();
        digest.update(self.key);
        digest.update((hash.len() as u64).to_le_bytes());
        digest.update(hash);
        digest.update(password);
        digest.finalize().into()
    }

    fn add(&self, job: Job, user: Option<&str>) -> Result<(), Error> {
        let mut sources = vec![Source::Connection(ConnectionId::current())];
        sources.extend(user.map(|name| Source::User(Sha256::digest(name).into())));
        let place = self.backlog.enter(sources)?;
        if self.is_inline {
            do_job((job, place), &self.shared);
            return Ok(());
        }
        let threads = self.threads().map_err(|_| Error::TooManyRequests)?;
        threads
            .try_add((job, place))
            .map_err(|_| Limit::Passwords.into())
    }

    fn threads(&self) -> io::Result<&Workers<(Job, Place)>> {
        if let Some(threads) = self.threads.get() {
            return Ok(threads);
        }
        let shared = self.shared.clone();
        let threads = Workers::start(2 * WAITING_MAX, move |job| do_job(job, &shared))?;
        Ok(self.threads.get_or_init(|| threads))
    }
}

fn do_job((job, place): (Job, Place), shared: &Shared) {
    match job {
        Job::Check(.., reply) if reply.is_canceled() => {}
        Job::Hash(.., reply) if reply.is_canceled() => {}
        Job::Check(hash, password, fingerprint, reply) => {
            let _ = reply.send(shared.check(&hash, &password, fingerprint, &place));
        }
        Job::Hash(password, cost, reply) => {
            let hash = (password.len() <= LENGTH_MAX).then(|| bcrypt::hash(password, cost));
            let _ = reply.send(hash.and_then(Result::ok).map(String::into_bytes));
        }
    }
}

/// Longer passwords are rejected, as in etcd, because bcrypt would ignore the extra bytes.
const LENGTH_MAX: usize = 72;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::run;

    #[test]
    fn cached_check_matches_only_own_hash() {
        let passwords = Passwords::new(4);
        let hash = |password: &str| {
            let made = run(passwords.hash(password.to_owned(), 4));
            made.expect("there is room").expect("it is short")
        };
        let (own, other) = (hash("secret"), hash("secret2"));
        let check = |hash: Option<&[u8]>, password: &str| {
            run(passwords.check("ann", hash, password.to_owned())).expect("there is room")
        };
        for _ in 0..2 {
            assert!(check(Some(&own), "secret") && check(Some(&other), "secret2"));
            assert!(!check(Some(&own), "secret2") && !check(Some(&other), "secret"));
            assert!(!check(None, "secret") && !check(Some(b""), ""));
        }
    }

    #[test]
    fn password_over_72_bytes_is_rejected() {
        let passwords = Passwords::new(4);
        let hash = |len: usize| run(passwords.hash("p".repeat(len), 4)).expect("there is room");
        assert!(hash(72).is_some() && hash(73).is_none());
    }
}
