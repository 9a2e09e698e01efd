//! Reads a shard's past events for watchers that are behind.

use std::sync::Arc;

use bytes::Bytes;

use crate::env::turn::pace;
use crate::error::Error;
use crate::event::{Event, KeyValue, Previous};
use crate::ids::Revision;
use crate::keys::KeyRange;
use crate::limits::{PAGE_READS_MAX, READ_TURN_BYTES, READ_TURN_KEYS};
use crate::memory::Pressure;
use crate::mvcc::index::ChangeSearch;
use crate::mvcc::pages::{Access, Fetch, HeldPages, Reading};
use crate::mvcc::{Value, Version};
use crate::node::shard::data::ShardData;
use crate::node::shard::store::{Store, pair};
use crate::node::shard::upkeep::cache;

/// So much is read within the ledger's headroom. A full index leaves no room for as long as it
/// stays full, and a core reads two steps at a time at most.
pub(crate) const SMALL_BYTES: usize = 64 << 10;

/// Which past events to read.
#[derive(Clone, Debug)]
pub struct History {
    pub held: HeldPages,
    pub range: KeyRange,
    /// First revision.
    pub from: i64,
    /// Last revision, inclusive.
    pub through: i64,
    /// Give only the key and revision of puts.
    pub no_put: bool,
    /// Give only the key and revision of deletes.
    pub no_delete: bool,
    /// Include the previous key-value pairs.
    pub previous: bool,
    /// Stop after this many revisions that have events.
    pub revisions_max: usize,
    /// Stop after about this many bytes.
    pub bytes_max: usize,
}

/// Historical watch events.
#[derive(Clone, Debug)]
pub struct PastEvents {
    pub events: Vec<Event>,
    /// `events` is complete up to and including this revision.
    pub through: i64,
}

/// Reads events in whole revisions, stopping after the revision that reaches a limit in `wanted`.
pub(crate) async fn read(shard: &ShardData, wanted: &History) -> Result<PastEvents, Error> {
    let pages = shard.pages();
    let how = Reading {
        list: None,
        access: Access::Once,
        depth: PAGE_READS_MAX,
        held: Some(&wanted.held),
    };
    loop {
        let Past {
            mut events,
            lacking,
            end,
            ..
        } = find(shard, wanted).await?;
        cache::make_room(shard, lacking.page_bytes(&pages)).await;
        let fill = |(at, is_previous): Target, value: &[u8]| {
            let (event, value): (&mut Event, _) = (&mut events[at], Bytes::copy_from_slice(value));
            match &mut event.prev {
                Previous::Known(kv) if is_previous => Arc::make_mut(kv).value = value,
                _ => event.kv.value = value,
            }
        };
        if lacking.run(&pages, how, fill).await?.is_empty() {
            let through = end.map_or(wanted.through, |end| end - 1);
            return Ok(PastEvents { events, through });
        }
    }
}

async fn find(shard: &ShardData, wanted: &History) -> Result<Past, Error> {
    let search_from = |from, limit| ChangeSearch::new(&wanted.range, from, wanted.through, limit);
    // One more shows where the last revision ends.
    let limit = wanted.revisions_max.min(READ_TURN_KEYS) + 1;
    let (mut past, mut search) = (
        Past::default(),
        search_from(Revision::new(wanted.from, 0), limit),
    );
    loop {
        let mut is_done = false;
        {
            let store = shard.store.borrow();
            if store.index.compacted() > wanted.from {
                return Err(Error::Compacted);
            }
            if search.step(&store.index) {
                let has_room = search
                    .changes(&store.index)
                    .all(|(key, it)| past.add(&store, wanted, &key, &it));
                match search.rest().filter(|_| has_room) {
                    Some(from) => search = search_from(from, READ_TURN_KEYS),
                    None => is_done = true,
                }
            }
        }
        wait_for_room(shard, wanted, &past).await?;
        if is_done {
            return Ok(past);
        }
        pace().await;
    }
}

/// A revision comes whole, so it can be far larger than what is wanted.
async fn wait_for_room(shard: &ShardData, wanted: &History, past: &Past) -> Result<(), Error> {
    let bytes = past.bytes + past.events.len() * size_of::<Event>();
    if bytes <= SMALL_BYTES && shard.context.memory.pressure() < Pressure::Overdrawn {
        return Ok(());
    }
    // If they are many, the other shards have about as much. All of it is copied twice.
    let shards = match past.events.len() {
        ..16 => 1,
        _ => usize::from(shard.context.shards),
    };
    let all = (3 * bytes * shards) as u64;
    let refusal = match bytes.saturating_sub(wanted.bytes_max) * shards > READ_TURN_BYTES {
        true => Error::NoMemoryForEvents,
        // The watcher tries again, with a smaller step.
        false => Error::Timeout,
    };
    shard.context.relief.wait_for_room(all, refusal).await
}

/// The number of an event, and whether its previous value is meant.
type Target = (usize, bool);

#[derive(Default)]
struct Past {
    events: Vec<Event>,
    /// The values that are not in memory.
    lacking: Fetch<Target>,
    /// Total size of keys and values.
    bytes: usize,
    /// Number of revisions with events.
    revisions: usize,
    /// The first revision omitted because a limit was reached.
    end: Option<i64>,
}

impl Past {
    /// Adds an event. Returns false if a limit has been reached and it would start a new revision.
    fn add(&mut self, store: &Store, wanted: &History, key: &[u8], version: &Version) -> bool {
        let (revision, delete) = (version.revision, version.is_delete());
        let last = self.events.last().map(|last| last.revision.main);
        if last != Some(revision.main) {
            let is_full = self.revisions >= wanted.revisions_max || self.bytes >= wanted.bytes_max;
            if last.is_some() && is_full {
                self.end = Some(revision.main);
                return false;
            }
            self.revisions += 1;
        }
        self.bytes += key.len();
        let key = Bytes::copy_from_slice(key);
        let is_bare = if delete {
            wanted.no_delete
        } else {
            wanted.no_put
        };
        let prev = if version.create_revision == revision.main {
            Previous::Absent
        } else if !wanted.previous || is_bare {
            Previous::Unknown
        } else if let Some(before) = &store.index.previous(&key, revision.main) {
            Previous::Known(pair(key.clone(), before, self.value(store, before, true)).into())
        } else {
            Previous::Absent
        };
        let kv = match delete || is_bare {
            true => KeyValue {
                key,
                mod_revision: revision.main,
                ..KeyValue::default()
            },
            false => pair(key, version, self.value(store, version, false)),
        };
        self.events.push(Event {
            revision,
            kv,
            delete,
            prev,
        });
        true
    }

    fn value(&mut self, store: &Store, version: &Version, is_previous: bool) -> Bytes {
        self.bytes += version.value_len();
        let value = store.value(version, Access::Once);
        if let (Err(_), Value::Sealed(slot)) = (&value, &version.value) {
            self.lacking.add(*slot, (self.events.len(), is_previous));
        }
        value.unwrap_or_default()
    }
}
