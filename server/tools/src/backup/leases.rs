//! The leases of a restored state. One that has keys exists. Of the others, listings tell. In doubt
//! it has ended: its holder can notice that, but not a lease that outlives its lock.

use std::collections::{BTreeMap, BTreeSet};

use engine::format::kv_wire::KvFields;
use engine::mvcc::index::KeyMap;
use server::snapshot::etcd;
use server::snapshot::file::SnapshotFile;

use super::error::Error;
use super::segment::Batch;

/// For a lease that ended before the backup could ask for its TTL.
const UNKNOWN_TTL_S: i64 = 60;

/// A warning names this many leases.
const NAMED_MAX: usize = 10;

pub struct Leases {
    ttls: BTreeMap<i64, i64>,
    /// Those that were last seen before the state in question, and at which revision.
    before: BTreeSet<i64>,
    before_revision: i64,
    /// Those that were next seen after it.
    after: Option<BTreeSet<i64>>,
    /// Whether the backup has listings at all. Those of 0.1.0 have none.
    is_listed: bool,
}

impl Leases {
    /// Begins with a snapshot's IDs and TTLs.
    pub fn new(saved: &[(i64, i64)], revision: i64) -> Self {
        Self {
            ttls: saved.iter().copied().collect(),
            before: saved.iter().map(|it| it.0).collect(),
            before_revision: revision,
            after: None,
            is_listed: false,
        }
    }

    /// Takes in the next batch, which was made before the state in question or after it.
    pub fn see(&mut self, batch: &Batch, is_before: bool) {
        for (id, ttl) in &batch.leases {
            // An ID may be granted again.
            if is_before || !self.before.contains(id) || !self.ttls.contains_key(id) {
                self.ttls.insert(*id, *ttl);
            }
        }
        let Some(listing) = batch.listing.as_ref().filter(|_| self.after.is_none()) else {
            return;
        };
        self.is_listed = true;
        if !is_before {
            listing.apply(self.after.insert(self.before.clone()));
        // The first batches may be older than the snapshot.
        } else if batch.revision >= self.before_revision {
            listing.apply(&mut self.before);
            self.before_revision = batch.revision;
        }
    }

    pub fn awaits_listing(&self) -> bool {
        self.is_listed && self.after.is_none()
    }

    /// The IDs and TTLs for the keys in `file`. Any state with the revision `wanted` will do, if
    /// that is given.
    pub fn settle(
        self,
        file: &SnapshotFile,
        wanted: Option<i64>,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<(i64, i64)>, Error> {
        let (mut alive, emptied) = with_keys(file, self.before_revision)?;
        let is_exact = wanted == Some(self.before_revision);
        let (mut doubted, mut unchecked) = (Vec::new(), Vec::new());
        for id in &(&self.before | &emptied) - &alive {
            let is_alive = match &self.after {
                Some(after) => is_exact || after.contains(&id),
                None => !emptied.contains(&id),
            };
            // Without a TTL it was gone right after it was listed.
            if is_alive && self.ttls.contains_key(&id) {
                alive.insert(id);
                unchecked.extend((!is_exact && self.after.is_none()).then_some(id));
            } else {
                doubted.push(id);
            }
        }
        let guessed = alive
            .iter()
            .copied()
            .filter(|id| !self.ttls.contains_key(id));
        let guess = format!("ended before the backup saw their TTL, and get {UNKNOWN_TTL_S} s");
        for (ids, what) in [
            (
                doubted,
                "had no keys and may have ended by then, so they are left out",
            ),
            (
                unchecked,
                "have no keys and are restored, but may have ended unseen",
            ),
            (guessed.collect(), &guess),
        ] {
            let named = ids.iter().take(NAMED_MAX).map(|id| format!("{id:x}"));
            let (named, all) = (Vec::from_iter(named).join(", "), ids.len());
            warnings.extend((all > 0).then(|| format!("leases ({all}) {what}: {named}")));
        }
        let ttl = |id| self.ttls.get(&id).copied().unwrap_or(UNKNOWN_TTL_S);
        Ok(alive.into_iter().map(|id| (id, ttl(id))).collect())
    }
}

/// The leases that have keys at the end of `file`, and those that lost one after `revision`.
fn with_keys(file: &SnapshotFile, revision: i64) -> Result<(BTreeSet<i64>, BTreeSet<i64>), Error> {
    let (mut attached, mut emptied) = (KeyMap::default(), BTreeSet::new());
    file.records(&mut |key, value| {
        let read = etcd::read_revision(key).zip(KvFields::read(value));
        let ((at, _), fields) = read.ok_or_else(|| file.bad_record(key))?;
        let before = match fields.lease {
            0 => attached.remove(fields.key),
            lease => attached.insert(fields.key, lease),
        };
        emptied.extend(before.filter(|_| at.main > revision));
        Ok(())
    })?;
    let mut alive = BTreeSet::new();
    attached.for_each(|_, lease| alive.extend([lease]));
    Ok((alive, emptied))
}
