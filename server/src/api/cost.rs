//! Scans a request before it is decoded, for the size of its response and for its route. Neither
//! matters for a malformed request, because decoding rejects it.

use crate::grpc::{Cost, Method};
use crate::rpc::method::Effect;
use crate::rpc::scan::{DEPTH_MAX, OP_TXN, TXN_COMPARE, fields};

// Field numbers and wire types, from the `.proto` files.
const RANGE_END: u64 = 2;
const LIMIT: u64 = 3;
const SERIALIZABLE: u64 = 7;
const COUNT_ONLY: u64 = 9;
const PUT_PREV_KV: u64 = 4;
const DELETE_PREV_KV: u64 = 3;
const TXN_FAILURE: u64 = 3;
const COMPARE_RANGE_END: u64 = 64;
const OP_RANGE: u64 = 1;
const TTL_KEYS: u64 = 2;

pub(super) fn of(method: Method, message: &[u8]) -> Cost {
    match method {
        Method::KvRange => range(message),
        Method::KvPut => put(message),
        Method::KvDeleteRange => delete(message),
        Method::KvTxn => txn(message, 0, &mut 0),
        Method::LeaseTimeToLive if fields(message).any(|f| f.is(TTL_KEYS)) => Cost::Large,
        Method::LeaseLeases => Cost::Large,
        Method::ElectionLeader | Method::Usage => Cost::Value,
        _ => Cost::Small,
    }
}

/// For a write that clients may send in any number, its operations beyond those of a put.
pub(super) fn write_operations(method: Method, message: &[u8]) -> Option<usize> {
    /// A compare and two branches cost little more than a put.
    const SWAP_FIELDS: usize = 3;
    match method {
        Method::KvTxn => Some(fields(message).count().saturating_sub(SWAP_FIELDS)),
        Method::KvPut
        | Method::KvDeleteRange
        | Method::LeaseGrant
        | Method::LeaseRevoke
        | Method::ElectionProclaim => Some(0),
        _ => None,
    }
}

/// Whether a read-only call reads keys linearizably.
pub(super) fn is_linearizable(method: Method, message: &[u8]) -> bool {
    let of_range = |range| !fields(range).any(|field| field.is(SERIALIZABLE));
    match method {
        Method::KvRange => of_range(message),
        Method::KvTxn => fields(message)
            .filter(|field| field.number != TXN_COMPARE)
            .any(|op| fields(op.bytes).any(|range| of_range(range.bytes))),
        _ => method == Method::ElectionLeader,
    }
}

/// Whether a call is sure to change nothing.
pub(super) fn is_read_only(method: Method, message: &[u8]) -> bool {
    if method != Method::KvTxn {
        return method.effect() == Effect::Reads;
    }
    fields(message)
        .filter(|field| field.number != TXN_COMPARE)
        .all(|op| fields(op.bytes).all(|field| field.number == OP_RANGE))
}

/// Whether a transaction is sure to be within `ops_max`, and to decode as [`is_read_only`] saw it:
/// it has no unknown list or operation, and no operation that the decoder would merge.
pub(super) fn is_plain_txn(message: &[u8], ops_max: usize) -> bool {
    ops_needed(message, 0).is_some_and(|needed| needed <= ops_max)
}

/// The lowest `--max-txn-ops` that admits a plain transaction.
fn ops_needed(message: &[u8], depth: usize) -> Option<usize> {
    let (mut lengths, mut nested) = ([0; TXN_FAILURE as usize], 0);
    for field in fields(message) {
        *lengths.get_mut(field.number.checked_sub(TXN_COMPARE)? as usize)? += 1;
        if field.number != TXN_COMPARE {
            let mut ops = fields(field.bytes);
            let op = ops.next().filter(|_| ops.next().is_none())?;
            match op.number {
                OP_RANGE..OP_TXN => {}
                OP_TXN if depth < DEPTH_MAX => {
                    nested = nested.max(ops_needed(op.bytes, depth + 1)?)
                }
                _ => return None,
            }
        }
    }
    Some(lengths.into_iter().max()? + nested)
}

fn range(message: &[u8]) -> Cost {
    let (mut is_one, mut limit, mut counts) = (true, 0, false);
    for field in fields(message) {
        match field.number {
            RANGE_END => is_one = !field.is(RANGE_END),
            LIMIT => limit = field.value,
            COUNT_ONLY => counts = field.value != 0,
            _ => {}
        }
    }
    match () {
        () if counts => Cost::Small,
        () if is_one || limit == 1 => Cost::Value,
        () => Cost::Large,
    }
}

fn put(message: &[u8]) -> Cost {
    match fields(message).any(|f| f.is(PUT_PREV_KV)) {
        true => Cost::Value,
        false => Cost::Small,
    }
}

fn delete(message: &[u8]) -> Cost {
    let (mut is_one, mut tells) = (true, false);
    for field in fields(message) {
        is_one &= !field.is(RANGE_END);
        tells |= field.is(DELETE_PREV_KV);
    }
    match (tells, is_one) {
        (false, _) => Cost::Small,
        (true, true) => Cost::Value,
        (true, false) => Cost::Large,
    }
}

/// `values` counts the operations that return values, at all depths together.
fn txn(message: &[u8], depth: usize, values: &mut usize) -> Cost {
    if depth == DEPTH_MAX {
        return Cost::Large;
    }
    let mut most = Cost::Small;
    for field in fields(message) {
        let cost = match field.number {
            TXN_COMPARE => compare(field.bytes),
            _ => operation(field.bytes, depth, values),
        };
        *values += usize::from(cost == Cost::Value);
        if cost == Cost::Large || *values > VALUES_MAX {
            return Cost::Large;
        }
        if cost == Cost::Value {
            most = cost;
        }
    }
    most
}

/// Maximum number of values that a transaction may return and still count as `Cost::Value`.
const VALUES_MAX: usize = 8;

/// A compare over a range reads every key in it.
fn compare(message: &[u8]) -> Cost {
    match fields(message).any(|f| f.is(COMPARE_RANGE_END)) {
        true => Cost::Large,
        false => Cost::Small,
    }
}

fn operation(message: &[u8], depth: usize, values: &mut usize) -> Cost {
    let mut fields = fields(message);
    let Some(field) = fields.next() else {
        return Cost::Small;
    };
    if fields.next().is_some() {
        // No client sends this, and the decoder merges the fields into one operation.
        return Cost::Large;
    }
    match field.number {
        OP_RANGE => range(field.bytes),
        2 => put(field.bytes),
        3 => delete(field.bytes),
        OP_TXN => txn(field.bytes, depth + 1, values),
        _ => Cost::Small,
    }
}

#[cfg(test)]
mod tests;
