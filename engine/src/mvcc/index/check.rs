//! Invariant checks for tests and the simulator. They must pass between any two index operations.

use super::Index;
use crate::ids::Revision;
use crate::mvcc::Value;
use crate::mvcc::history::Change;
use crate::mvcc::key_lifetimes::turns;

impl Index {
    /// Checks the invariants of the whole index.
    ///
    /// # Errors
    /// A description of the first violation.
    pub fn check(&self) -> Result<(), String> {
        self.tree.check(&self.slab)?;
        let counts = self.tree.counts();
        if counts.keys != self.slab.len() as u64 {
            return Err(format!(
                "{} keys in the tree, {} entries",
                counts.keys,
                self.slab.len()
            ));
        }
        self.check_entries()?;
        self.check_history()?;
        self.check_lives()?;
        let is_newer = |change: &Change| change.revision() > self.newest;
        if self.staging.changes.iter().any(is_newer) {
            return Err("a staged change above the newest revision".into());
        }
        Ok(())
    }

    fn check_entries(&self) -> Result<(), String> {
        let mut versions = 0;
        let mut staged = 0;
        let mut key_bytes = 0;
        let mut wrong = None;
        self.seek_entries(None, usize::MAX, |_, entry| {
            let (key, all) = (entry.key(), entry.versions());
            key_bytes += key.len() as u64;
            versions += all.len() as u64;
            if all.is_empty() || !all.is_sorted_by(|a, b| a.revision < b.revision) {
                wrong = Some(format!(
                    "versions of {} are out of order",
                    key.escape_ascii()
                ));
            }
            for version in all {
                if let Value::Staged(bytes) = &version.value {
                    staged += bytes.len() as u64;
                    if !self.is_listed_as_staged(version.revision) {
                        wrong = Some(format!("{:?} is not listed as staged", version.revision));
                    }
                }
                if version.revision.main >= self.compacted && !self.is_listed(version.revision) {
                    wrong = Some(format!("{:?} is not in the history", version.revision));
                }
            }
        });
        if let Some(wrong) = wrong {
            return Err(wrong);
        }
        let books = [
            ("versions", versions, self.versions),
            ("staged bytes", staged, self.staging.bytes),
            ("key bytes", key_bytes, self.key_bytes),
        ];
        match books.iter().find(|(_, found, noted)| found != noted) {
            Some((what, found, noted)) => Err(format!("{found} {what}, {noted} noted")),
            None => Ok(()),
        }
    }

    /// Checks the recorded key creations and deletions against the versions.
    fn check_lives(&self) -> Result<(), String> {
        let (mut born, mut died) = (Vec::new(), Vec::new());
        self.seek_entries(None, usize::MAX, |_, entry| {
            for (revision, is_birth) in turns(entry.versions()) {
                if revision.main > self.compacted {
                    let list = if is_birth { &mut born } else { &mut died };
                    list.push(revision);
                }
            }
        });
        let above = Revision::new(self.compacted + 1, 0);
        for (what, mut found, dying) in [("births", born, false), ("deaths", died, true)] {
            let noted = self.lifetimes.from(above, dying).map(|c| c.revision());
            let noted: Vec<_> = noted.collect();
            found.sort_unstable();
            if found != noted {
                return Err(format!("{what} are {found:?}, {noted:?} noted"));
            }
        }
        Ok(())
    }

    fn check_history(&self) -> Result<(), String> {
        let mut last = Revision::default();
        for change in self.history.iter_from(0) {
            if change.revision() <= last {
                return Err(format!("history out of order at {:?}", change.revision()));
            }
            last = change.revision();
            let found = self.slab[change.id].version_of(change.revision());
            if found.is_none() && change.main > self.compacted {
                return Err(format!("history refers to missing {:?}", change.revision()));
            }
            if self.is_swept() && change.main < self.compacted {
                return Err(format!("{:?} was not swept", change.revision()));
            }
        }
        if last > self.newest {
            return Err("a change above the newest revision".into());
        }
        Ok(())
    }

    fn is_listed(&self, revision: Revision) -> bool {
        let found = self.history.get(self.history.seek(revision));
        found.is_some_and(|change| change.revision() == revision)
    }

    fn is_listed_as_staged(&self, revision: Revision) -> bool {
        self.staging
            .changes
            .binary_search_by_key(&revision, |c| c.revision())
            .is_ok()
    }
}
