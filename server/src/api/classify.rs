//! Scans a request before it is decoded, for its admission and for its route. Neither matters for a
//! malformed request, because decoding rejects it.

use crate::admission::{CallKind, Returns};
use crate::grpc::Method;
use crate::rpc::method::Effect;
use crate::rpc::scan::{DEPTH_MAX, OP_TXN, TXN_COMPARE, fields};

// Field numbers and wire types, from the `.proto` files.
const RANGE_END: u64 = 2;
const LIMIT: u64 = 3;
const COUNT_ONLY: u64 = 9;
const PUT_PREV_KV: u64 = 4;
const DELETE_PREV_KV: u64 = 3;
const TXN_FAILURE: u64 = 3;
const COMPARE_RANGE_END: u64 = 64;
const OP_RANGE: u64 = 1;
const TTL_KEYS: u64 = 2;

pub(super) fn kind(method: Method, message: &[u8]) -> CallKind {
    let is_read = is_read_only(method, message);
    CallKind {
        is_read,
        write_operations: write_operations(method, message).filter(|_| !is_read),
        returns: match method {
            Method::KvRange | Method::LeaseLeases | Method::ElectionLeader => Returns::Found,
            Method::KvTxn if is_read => Returns::Found,
            _ => returns(method, message),
        },
    }
}

/// What a call that may run on another member returns.
pub(super) fn returns(method: Method, message: &[u8]) -> Returns {
    match method {
        Method::KvPut => put(message),
        Method::KvDeleteRange => delete(message),
        Method::KvTxn => txn(message, 0, &mut 0),
        Method::LeaseTimeToLive if fields(message).any(|f| f.is(TTL_KEYS)) => Returns::Ranges,
        _ => Returns::Nothing,
    }
}

/// For a write that clients may send in any number, its operations beyond those of a put.
fn write_operations(method: Method, message: &[u8]) -> Option<u32> {
    /// A compare and two branches returned little more than a put.
    const SWAP_FIELDS: usize = 3;
    match method {
        Method::KvTxn => Some(fields(message).count().saturating_sub(SWAP_FIELDS) as u32),
        Method::KvPut
        | Method::KvDeleteRange
        | Method::LeaseGrant
        | Method::LeaseRevoke
        | Method::ElectionProclaim => Some(0),
        _ => None,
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

fn range(message: &[u8]) -> Returns {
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
        () if counts => Returns::Nothing,
        () if is_one || limit == 1 => Returns::Values,
        () => Returns::Ranges,
    }
}

fn put(message: &[u8]) -> Returns {
    match fields(message).any(|f| f.is(PUT_PREV_KV)) {
        true => Returns::Values,
        false => Returns::Nothing,
    }
}

fn delete(message: &[u8]) -> Returns {
    let (mut is_one, mut tells) = (true, false);
    for field in fields(message) {
        is_one &= !field.is(RANGE_END);
        tells |= field.is(DELETE_PREV_KV);
    }
    match (tells, is_one) {
        (false, _) => Returns::Nothing,
        (true, true) => Returns::Values,
        (true, false) => Returns::Ranges,
    }
}

/// `values` counts the operations that return values, at all depths together.
fn txn(message: &[u8], depth: usize, values: &mut usize) -> Returns {
    if depth == DEPTH_MAX {
        return Returns::Ranges;
    }
    let mut most = Returns::Nothing;
    for field in fields(message) {
        let returned = match field.number {
            TXN_COMPARE => compare(field.bytes),
            _ => operation(field.bytes, depth, values),
        };
        *values += usize::from(returned == Returns::Values);
        if returned == Returns::Ranges || *values > VALUES_MAX {
            return Returns::Ranges;
        }
        if returned == Returns::Values {
            most = returned;
        }
    }
    most
}

/// Maximum number of values that a transaction may return and still count as `Returns::Values`.
const VALUES_MAX: usize = 8;

/// A compare over a range reads every key in it.
fn compare(message: &[u8]) -> Returns {
    match fields(message).any(|f| f.is(COMPARE_RANGE_END)) {
        true => Returns::Ranges,
        false => Returns::Nothing,
    }
}

fn operation(message: &[u8], depth: usize, values: &mut usize) -> Returns {
    let mut fields = fields(message);
    let Some(field) = fields.next() else {
        return Returns::Nothing;
    };
    if fields.next().is_some() {
        // No client sends this, and the decoder merges the fields into one operation.
        return Returns::Ranges;
    }
    match field.number {
        OP_RANGE => range(field.bytes),
        2 => put(field.bytes),
        3 => delete(field.bytes),
        OP_TXN => txn(field.bytes, depth + 1, values),
        _ => Returns::Nothing,
    }
}

#[cfg(test)]
mod tests;
