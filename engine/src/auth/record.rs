//! Serialization of users and roles for the log and for checkpoints.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rkyv::rancor;
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize};

use crate::auth::{Accounts, Change, Role, User};

/// An auth record in the log.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Record {
    /// A change with its sequence number.
    Change(u64, Change),
    LogIn(LogIn),
    /// A standby's new copy of all users and roles, from [`Accounts::encode`].
    Replace(Vec<u8>),
}

/// A successful password check. It takes effect only if the auth revision is still `revision`.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LogIn {
    /// Total number of logins, including this one.
    pub number: u64,
    /// The auth revision at which the user has the password that was checked.
    pub revision: u64,
    pub user: String,
    /// The token issued to the user.
    pub token: String,
}

/// The auth state in a checkpoint: the accounts and the login count.
#[derive(Archive, Serialize, Deserialize)]
struct Saved {
    number: u64,
    is_enabled: bool,
    revision: u64,
    users: Vec<(String, User)>,
    roles: Vec<(String, Role)>,
    logins: u64,
}

fn aligned(bytes: &[u8]) -> AlignedVec {
    let mut copy = AlignedVec::with_capacity(bytes.len());
    copy.extend_from_slice(bytes);
    copy
}

impl Record {
    /// Serializes the record for the log.
    pub fn encode(&self) -> Bytes {
        let bytes = rkyv::to_bytes::<rancor::Error>(self).expect("writing to memory does not fail");
        Bytes::copy_from_slice(&bytes)
    }

    /// Deserializes a record. Returns `None` if `bytes` is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        rkyv::from_bytes::<Self, rancor::Error>(&aligned(bytes)).ok()
    }
}

impl Accounts {
    /// Serializes the accounts and the login count for a checkpoint.
    pub fn encode(&self, logins: u64) -> Vec<u8> {
        let saved = Saved {
            number: self.number,
            is_enabled: self.is_enabled,
            revision: self.revision,
            users: listed(&self.users),
            roles: listed(&self.roles),
            logins,
        };
        let bytes =
            rkyv::to_bytes::<rancor::Error>(&saved).expect("writing to memory does not fail");
        bytes.to_vec()
    }

    /// Inverse of [`Accounts::encode`]. Returns `None` if `bytes` is malformed.
    pub fn decode(bytes: &[u8]) -> Option<(Self, u64)> {
        let saved = rkyv::from_bytes::<Saved, rancor::Error>(&aligned(bytes)).ok()?;
        let accounts = Self {
            number: saved.number,
            is_enabled: saved.is_enabled,
            revision: saved.revision,
            users: named(saved.users),
            roles: named(saved.roles),
        };
        Some((accounts, saved.logins))
    }
}

fn listed<T: Clone>(all: &BTreeMap<String, Arc<T>>) -> Vec<(String, T)> {
    let one = |(name, it): (&String, &Arc<T>)| (name.clone(), T::clone(it));
    all.iter().map(one).collect()
}

fn named<T>(all: Vec<(String, T)>) -> BTreeMap<String, Arc<T>> {
    let all = all.into_iter();
    all.map(|(name, it)| (name, Arc::new(it))).collect()
}

#[cfg(test)]
mod tests {
    use testkit::mutate;

    use super::*;
    use crate::auth::{Permission, ROOT};

    #[test]
    fn accounts_and_records_round_trip() {
        let mut accounts = Accounts::default();
        let root = User {
            password: b"$2b$".into(),
            ..User::default()
        };
        let permission = Permission {
            kind: 2,
            key: b"a".into(),
            range_end: b"\0".into(),
        };
        let changes = [
            Change::AddUser(ROOT.into(), root),
            Change::GrantRole(ROOT.into(), ROOT.into()),
            Change::AddRole("r".into()),
            Change::GrantPermission("r".into(), permission),
            Change::Enable,
        ];
        for (number, change) in (1..).zip(changes) {
            accounts.apply(&change).expect("it can be made");
            let record = Record::Change(number, change);
            // Records in the log are not aligned.
            let logged = [b"x", &record.encode()[..]].concat();
            assert_eq!(Record::decode(&logged[1..]), Some(record));
            mutate::feed(number, 2_000, &[&logged[1..]], |bytes| {
                if let Some(read) = Record::decode(bytes) {
                    assert_eq!(Record::decode(&read.encode()), Some(read));
                }
            });
        }
        accounts.number = 5;
        let saved = accounts.encode(7);
        assert_eq!(Accounts::decode(&saved), Some((accounts, 7)));
        assert_eq!(Accounts::decode(&saved[..saved.len() - 1]), None);
        assert_eq!(Record::decode(b"no record"), None);
        mutate::feed(0, 5_000, &[&saved], |bytes| {
            if let Some(read) = Accounts::decode(bytes) {
                assert_eq!(Accounts::decode(&read.0.encode(read.1)), Some(read));
            }
        });
    }
}
