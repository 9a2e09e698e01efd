//! Checks one watcher's events against etcd's watch guarantees: ordered, unique, atomic, reliable,
//! resumable and bookmarkable.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use proto::mvccpb::event::EventType;
use testkit::client::{Client, create, pb};

/// One event: the key, and its value unless it was deleted.
pub type Change = (Bytes, Option<Bytes>);

/// Everything that a watcher has received so far.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The changes of each revision, in the order received.
    pub revisions: BTreeMap<i64, Vec<Change>>,
    /// Revision of the latest progress notification; no event at or below it may follow.
    pub bookmark: i64,
    /// The last response announced that the rest of its revision follows.
    fragment: bool,
}

impl History {
    /// Records a response. Returns an error if it violates a guarantee.
    pub fn add(&mut self, response: &pb::WatchResponse) -> Result<(), String> {
        let header = response.header.as_ref().map_or(0, |h| h.revision);
        if response.events.is_empty() && !response.created && !response.canceled {
            self.bookmark = self.bookmark.max(header);
            return Ok(());
        }
        let before = self
            .revisions
            .last_key_value()
            .map(|(revision, _)| *revision);
        for event in &response.events {
            let kv = event.kv.as_ref().ok_or("an event without a key")?;
            let revision = kv.mod_revision;
            if revision <= self.bookmark {
                return Err(format!(
                    "not bookmarkable: {revision} after {}",
                    self.bookmark
                ));
            }
            let last = self
                .revisions
                .last_key_value()
                .map_or(0, |(revision, _)| *revision);
            if revision < last {
                return Err(format!("not ordered: {revision} after {last}"));
            }
            if before == Some(revision) && !self.fragment {
                return Err(format!(
                    "not atomic, or told twice: {revision} in two responses"
                ));
            }
            if revision > header {
                return Err(format!(
                    "{revision} comes under a header of revision {header}"
                ));
            }
            let changes = self.revisions.entry(revision).or_default();
            if changes.iter().any(|(key, _)| *key == kv.key) {
                return Err(format!("not unique: {:?} twice in {revision}", kv.key));
            }
            let put = event.r#type() == EventType::Put;
            changes.push((kv.key.clone(), put.then(|| kv.value.clone())));
        }
        self.fragment = response.fragment;
        Ok(())
    }

    /// The last revision received.
    pub fn last(&self) -> i64 {
        self.revisions
            .last_key_value()
            .map_or(0, |(revision, _)| *revision)
    }

    /// Checks that every revision in `from..=to` is present. Valid only for a watch of all keys.
    pub fn dense(&self, from: i64, to: i64) -> Result<(), String> {
        match (from..=to).find(|r| !self.revisions.contains_key(r)) {
            Some(hole) => Err(format!(
                "not reliable: {hole} of {from}..={to} was never told"
            )),
            None => Ok(()),
        }
    }

    /// Checks that this history contains everything `earlier` saw from revision `from` on,
    /// unchanged.
    pub fn continues(&self, earlier: &History, from: i64) -> Result<(), String> {
        for (revision, changes) in earlier.revisions.range(from..) {
            if self.revisions.get(revision) != Some(changes) {
                return Err(format!(
                    "not resumable: {revision} was {changes:?}, is {:?}",
                    self.revisions.get(revision)
                ));
            }
        }
        Ok(())
    }
}

pub fn all_keys(start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        start_revision,
        ..Default::default()
    }
}

/// Watches all keys from revision `from` through `to`.
pub async fn replay(
    client: &Client,
    from: i64,
    to: i64,
    limit: Duration,
) -> Result<History, String> {
    let mut history = History::default();
    let (mut requests, mut responses) = client.watch().await.map_err(|e| e.to_string())?;
    requests
        .send(&create(all_keys(from)))
        .map_err(|e| e.to_string())?;
    while history.last() < to {
        let response = responses
            .next_within(limit)
            .await
            .map_err(|e| e.to_string())?;
        let last = history.last();
        let response = response.ok_or_else(|| format!("silence behind {last} of {from}..={to}"))?;
        if response.canceled {
            return Err(format!("the watch from {from} was ended: {response:?}"));
        }
        history.add(&response)?;
    }
    Ok(history)
}

#[cfg(test)]
mod tests;
