//! Finds a key that a transaction may write twice, by etcd's rules.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::error::Error;
use crate::keys::KeyRange;
use crate::request::txn::deletes::Deletes;
use crate::request::txn::program::{Block, Branch, FlatOp};

/// # Errors
/// A branch puts a key that it also puts or deletes elsewhere.
pub fn check(root: &Block, ops: &[FlatOp]) -> Result<(), Error> {
    root.branches
        .iter()
        .try_for_each(|it| Written::by(it, ops).map(drop))
}

/// What a branch may write, with the transactions nested in it.
#[derive(Default)]
struct Written<'a> {
    puts: BTreeSet<&'a Bytes>,
    deletes: Deletes,
}

impl<'a> Written<'a> {
    fn by(branch: &Branch, ops: &'a [FlatOp]) -> Result<Self, Error> {
        let (mut all, own) = (Self::default(), || {
            branch.runs().flat_map(|run| &ops[run.0])
        });
        for op in own() {
            // etcd compares an open end as the zero byte that stands for it, so that hits no key.
            if let FlatOp::Delete(delete) = op
                && !matches!(delete.range, KeyRange::From(_))
            {
                let end = delete.range.end().cloned().unwrap_or_default();
                all.deletes.add(delete.range.start().clone(), end);
            }
        }
        for Block { branches, .. } in &branch.nested {
            // Only one of them runs, so a key may appear in both.
            let mut either = Self::by(&branches[0], ops)?;
            either.absorb(Self::by(&branches[1], ops)?);
            if all.deletes.hit_any(&either.puts) || !all.puts.is_disjoint(&either.puts) {
                return Err(Error::DuplicateKey);
            }
            all.absorb(either);
        }
        for op in own() {
            if let FlatOp::Put(put) = op
                && (all.deletes.hit(&put.key) || !all.puts.insert(&put.key))
            {
                return Err(Error::DuplicateKey);
            }
        }
        Ok(all)
    }

    /// The smaller set moves into the larger, so that a key does not move at each level.
    fn absorb(&mut self, mut other: Self) {
        if other.puts.len() > self.puts.len() {
            std::mem::swap(&mut self.puts, &mut other.puts);
        }
        self.puts.extend(other.puts);
        self.deletes.add_all(other.deletes);
    }
}
