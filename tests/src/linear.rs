//! A linearizability checker. Revisions give the linearization order, so no search is needed: each
//! response must be correct at its revision, and revisions must respect real-time order.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;

use crate::history::History;

/// The prefix of the keys that a test may write and delete beside the clients.
pub const UNCHECKED: &str = "unchecked/";

/// A client request and its outcome.
#[derive(Clone, Debug)]
pub struct Operation {
    pub began: Instant,
    /// `None` if no response arrived: the request may take effect at any later time, or never.
    pub ended: Option<Instant>,
    pub key: Bytes,
    pub what: OpKind,
}

/// The kind and result of an operation. Every written value is unique.
#[derive(Clone, Debug)]
pub enum OpKind {
    /// A put, conditional on mod revision `over` if set. `revision` is `None` if unacknowledged.
    Put {
        value: Bytes,
        over: Option<i64>,
        revision: Option<i64>,
    },
    /// A transaction that puts these keys and values. `revision` is `None` if unacknowledged.
    PutAll {
        pairs: Vec<(Bytes, Bytes)>,
        revision: Option<i64>,
    },
    /// A failed conditional put: at `revision` the key's mod revision was not `over`.
    Refused { over: i64, revision: i64 },
    /// At `revision` the key had this value and mod revision.
    Read {
        found: Option<(Bytes, i64)>,
        revision: i64,
    },
}

/// The puts of a history, by key and revision.
struct Store<'a> {
    keys: BTreeMap<&'a [u8], BTreeMap<i64, &'a Bytes>>,
    values: BTreeMap<&'a [u8], i64>,
}

impl<'a> Store<'a> {
    fn new(history: &'a History) -> Result<Self, String> {
        let (mut keys, mut values) = (BTreeMap::<_, BTreeMap<_, _>>::new(), BTreeMap::new());
        for (revision, changes) in &history.revisions {
            for (key, value) in changes {
                if key.starts_with(UNCHECKED.as_bytes()) {
                    continue;
                }
                let value = value.as_ref().ok_or("nobody deleted anything")?;
                keys.entry(&key[..]).or_default().insert(*revision, value);
                if let Some(before) = values.insert(&value[..], *revision) {
                    return Err(format!(
                        "{value:?} was written once and stands at {before} and {revision}"
                    ));
                }
            }
        }
        Ok(Self { keys, values })
    }

    /// Value and revision of a key at `revision`.
    fn at(&self, key: &[u8], revision: i64) -> Option<(&Bytes, i64)> {
        let versions = self.keys.get(key)?;
        let (revision, value) = versions.range(..=revision).next_back()?;
        Some((value, *revision))
    }

    /// Returns the revision at which an operation took effect and whether it created that revision,
    /// or `None` if it never took effect.
    fn place(&self, operation: &Operation) -> Result<Option<(i64, bool)>, String> {
        let wrong = || Err(format!("no store answers so: {operation:?}"));
        let key = &operation.key;
        let mod_revision = |at| self.at(key, at).map_or(0, |found| found.1);
        match &operation.what {
            OpKind::Put {
                value,
                over,
                revision,
            } => {
                let found = self.values.get(&value[..]).copied();
                let is_told = revision.is_none() || *revision == found;
                let is_right = |at: i64| {
                    self.at(key, at) == Some((value, at))
                        && over.is_none_or(|over| mod_revision(at - 1) == over)
                };
                match is_told && found.is_none_or(is_right) {
                    true => Ok(found.map(|at| (at, true))),
                    false => wrong(),
                }
            }
            OpKind::PutAll { pairs, revision } => {
                let place = |(_, value): &(Bytes, Bytes)| self.values.get(&value[..]).copied();
                let found = revision.or_else(|| pairs.iter().find_map(place));
                let is_whole = |at: i64| {
                    let mut pairs = pairs.iter();
                    pairs.all(|(key, value)| self.at(key, at) == Some((value, at)))
                };
                match found.is_none_or(is_whole) {
                    true => Ok(found.map(|at| (at, true))),
                    false => wrong(),
                }
            }
            OpKind::Refused { over, revision } if mod_revision(*revision) != *over => {
                Ok(Some((*revision, false)))
            }
            OpKind::Read { found, revision }
                if self.at(key, *revision) == found.as_ref().map(|(value, at)| (value, *at)) =>
            {
                Ok(Some((*revision, false)))
            }
            OpKind::Refused { .. } | OpKind::Read { .. } => wrong(),
        }
    }
}

/// Checks the operations against the store's complete history.
///
/// # Errors
/// Describes the first operation found that is not linearizable.
pub fn check(history: &History, operations: &[Operation]) -> Result<(), String> {
    let store = Store::new(history)?;
    let mut ends = Vec::new();
    let mut begins = Vec::new();
    for operation in operations {
        if let Some((revision, is_own)) = store.place(operation)? {
            begins.push((operation.began, revision, is_own, operation));
            ends.extend(operation.ended.map(|ended| (ended, revision)));
        }
    }
    begins.sort_by_key(|begin| begin.0);
    ends.sort_unstable();
    let (mut ended, mut newest) = (ends.into_iter().peekable(), 0);
    for (began, revision, is_own, operation) in begins {
        while let Some((_, known)) = ended.next_if(|(at, _)| *at < began) {
            newest = newest.max(known);
        }
        if revision < newest || (revision == newest && is_own) {
            return Err(format!(
                "somebody was told of revision {newest} before this was asked: {operation:?}"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
