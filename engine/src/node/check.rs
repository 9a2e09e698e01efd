//! Request validation before evaluation, as in etcd (`server/etcdserver/api/v3rpc/key.go`).

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::error::Error;
use crate::keys::KeyRange;
use crate::limits::KEY_BYTES_MAX;
use crate::node::request::{
    CompareTarget, DeleteRequest, Op, PutRequest, RangeRequest, TxnRequest,
};
use crate::node::txn::deletes::Deletes;

/// Checks a range request.
///
/// # Errors
/// The key is empty.
pub fn range(request: &RangeRequest) -> Result<(), Error> {
    if is_empty_key(&request.range) {
        Err(Error::EmptyKey)
    } else {
        Ok(())
    }
}

/// Checks a put request.
///
/// # Errors
/// The key is empty or too large, or the request sets a value with `ignore_value` or a lease with
/// `ignore_lease`.
pub fn put(request: &PutRequest) -> Result<(), Error> {
    if request.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    if request.key.len() > KEY_BYTES_MAX {
        return Err(Error::RequestTooLarge);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(Error::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Error::LeaseProvided);
    }
    Ok(())
}

/// Fixed quota cost of a put in addition to its key and value, as in etcd.
const PUT_COST_BYTES: usize = 256;

/// Quota cost of a lease.
pub const LEASE_COST_BYTES: u64 = 64;

/// Quota cost of a put in bytes (`server/storage/quota.go`).
pub fn put_cost(request: &PutRequest) -> u64 {
    (PUT_COST_BYTES + request.key.len() + request.value.len()) as u64
}

/// Quota cost of a transaction in bytes: that of the more expensive branch, including nested
/// transactions, as in etcd.
pub fn txn_cost(request: &TxnRequest) -> u64 {
    let cost = |ops: &[Op]| -> u64 {
        let puts = ops.iter().map(|op| match op {
            Op::Put(put) => put_cost(put),
            Op::Txn(inner) => txn_cost(inner),
            _ => 0,
        });
        puts.sum()
    };
    cost(&request.success).max(cost(&request.failure))
}

/// Approximate size of all keys and values in a transaction, counting both branches.
pub fn txn_bytes(request: &TxnRequest) -> usize {
    let compares = request.compare.iter().map(|compare| {
        let value = match &compare.target {
            CompareTarget::Value(value) => value.len(),
            _ => 0,
        };
        range_bytes(&compare.range) + value
    });
    let ops = request.success.iter().chain(&request.failure);
    let ops = ops.map(|op| match op {
        Op::Put(put) => put_cost(put) as usize,
        Op::Txn(inner) => txn_bytes(inner),
        Op::Range(read) => range_bytes(&read.range),
        // `raw_end` shares the range end's buffer, so it is not counted again.
        Op::Delete { request, .. } => range_bytes(&request.range),
        Op::Refused(_) => PUT_COST_BYTES,
    });
    compares.sum::<usize>() + ops.sum::<usize>()
}

/// Approximate size of a request for `range`.
pub fn range_bytes(range: &KeyRange) -> usize {
    PUT_COST_BYTES + range.start().len() + range.end().map_or(0, Bytes::len)
}

/// Checks a delete request.
///
/// # Errors
/// The key is empty.
pub fn delete(request: &DeleteRequest) -> Result<(), Error> {
    if is_empty_key(&request.range) {
        Err(Error::EmptyKey)
    } else {
        Ok(())
    }
}

/// Checks a transaction's operation count, each operation, and that no key is written twice.
///
/// # Errors
/// The same errors as etcd, with the same precedence.
pub fn txn(request: &TxnRequest, ops_max: usize) -> Result<(), Error> {
    txn_ops(request, ops_max as i64)?;
    intervals(&request.success)?;
    intervals(&request.failure)?;
    Ok(())
}

/// A nested transaction's limit is its parent's limit minus the length of the parent's longest
/// list.
fn txn_ops(request: &TxnRequest, ops_max: i64) -> Result<(), Error> {
    let longest = request
        .compare
        .len()
        .max(request.success.len())
        .max(request.failure.len());
    if longest as i64 > ops_max {
        return Err(Error::TooManyOps);
    }
    if request
        .compare
        .iter()
        .any(|compare| is_empty_key(&compare.range))
    {
        return Err(Error::EmptyKey);
    }
    for op in request.success.iter().chain(&request.failure) {
        match op {
            Op::Range(request) => range(request)?,
            Op::Put(request) => put(request)?,
            Op::Delete { request, .. } => delete(request)?,
            Op::Txn(inner) => txn_ops(inner, ops_max - longest as i64)?,
            Op::Refused(error) => return Err(error.clone()),
        }
    }
    Ok(())
}

fn is_empty_key(range: &KeyRange) -> bool {
    range.start().is_empty()
}

/// Collects the keys put and the intervals deleted by one branch, including nested transactions.
fn intervals(ops: &[Op]) -> Result<(BTreeSet<Bytes>, Deletes), Error> {
    let mut deletes = Deletes::default();
    for op in ops {
        if let Op::Delete { request, raw_end } = op {
            deletes.add(request.range.start().clone(), raw_end.clone());
        }
    }
    let mut puts = BTreeSet::new();
    for op in ops {
        if let Op::Txn(inner) = op {
            children(inner, &mut puts, &mut deletes)?;
        }
    }
    for op in ops {
        if let Op::Put(put) = op
            && (deletes.hit(&put.key) || !puts.insert(put.key.clone()))
        {
            return Err(Error::DuplicateKey);
        }
    }
    Ok((puts, deletes))
}

/// Only one branch of a nested transaction runs, so a key may appear in both.
fn children(
    inner: &TxnRequest,
    puts: &mut BTreeSet<Bytes>,
    deletes: &mut Deletes,
) -> Result<(), Error> {
    let (then_puts, then_deletes) = intervals(&inner.success)?;
    let (else_puts, else_deletes) = intervals(&inner.failure)?;
    let mut both = then_puts.iter().chain(&else_puts);
    if both.any(|key| deletes.hit(key) || puts.contains(key)) {
        return Err(Error::DuplicateKey);
    }
    puts.extend(then_puts);
    puts.extend(else_puts);
    // Added last, for later operations only: `intervals` has already checked each branch's deletes
    // against its puts.
    deletes.add_all(then_deletes);
    deletes.add_all(else_deletes);
    Ok(())
}

#[cfg(test)]
mod tests;
