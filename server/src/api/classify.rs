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
const OP_PUT: u64 = 2;
const OP_DELETE: u64 = 3;
const TTL_KEYS: u64 = 2;

/// The most values that a transaction may return and still count as [`Returns::Values`].
const VALUES_MAX: usize = 8;

/// A compare and two branches cost little more than a put.
const SWAP_OPERATIONS: usize = 3;

pub(super) fn kind(method: Method, message: &[u8]) -> CallKind {
    let (returns, write_operations) = match method {
        Method::KvTxn => return Txn::of(message).kind(),
        Method::KvPut => (put(message), Some(0)),
        Method::KvDeleteRange => (delete(message), Some(0)),
        Method::LeaseGrant | Method::LeaseRevoke | Method::ElectionProclaim => {
            (Returns::Nothing, Some(0))
        }
        Method::KvRange | Method::LeaseLeases | Method::ElectionLeader => (Returns::Found, None),
        Method::LeaseTimeToLive if has(message, TTL_KEYS) => (Returns::Ranges, None),
        _ => (Returns::Nothing, None),
    };
    CallKind {
        is_read: method.effect() == Effect::Reads,
        write_operations,
        returns,
    }
}

/// What one pass over a transaction shows, at all depths together.
#[derive(Default)]
pub(super) struct Txn {
    /// False if the transaction is sure to change nothing.
    pub may_write: bool,
    /// The lowest `--max-txn-ops` that admits the transaction, unless it `is_unusual`.
    pub ops_needed: usize,
    /// The decoder may see another transaction: this one has an unknown list or operation, is
    /// nested too deeply, or has fields that would be merged into one operation.
    pub is_unusual: bool,
    operations: usize,
    /// The operations that return a value or a few.
    values: usize,
    has_ranges: bool,
}

impl Txn {
    pub fn of(message: &[u8]) -> Self {
        let mut txn = Self::default();
        txn.ops_needed = txn.scan(message, 0);
        txn
    }

    /// Returns the lowest `--max-txn-ops` that admits `message`.
    fn scan(&mut self, message: &[u8], depth: usize) -> usize {
        let (mut lengths, mut nested) = ([0; TXN_FAILURE as usize], 0);
        for field in fields(message) {
            self.operations += 1;
            match lengths.get_mut(field.number.wrapping_sub(TXN_COMPARE) as usize) {
                Some(length) => *length += 1,
                None => self.is_unusual = true,
            }
            if field.number == TXN_COMPARE {
                // A compare over a range reads every key in it.
                self.has_ranges |= has(field.bytes, COMPARE_RANGE_END);
                continue;
            }
            let mut merged = 0;
            for op in fields(field.bytes) {
                merged += 1;
                self.may_write |= op.number != OP_RANGE;
                match op.number {
                    OP_RANGE => self.add(range(op.bytes)),
                    OP_PUT => self.add(put(op.bytes)),
                    OP_DELETE => self.add(delete(op.bytes)),
                    OP_TXN if depth < DEPTH_MAX => {
                        nested = nested.max(self.scan(op.bytes, depth + 1));
                    }
                    _ => self.is_unusual = true,
                }
            }
            self.is_unusual |= merged != 1;
        }
        lengths.into_iter().fold(0, usize::max) + nested
    }

    fn add(&mut self, returned: Returns) {
        self.values += usize::from(returned == Returns::Values);
        self.has_ranges |= returned == Returns::Ranges;
    }

    fn kind(&self) -> CallKind {
        let operations = self.operations.saturating_sub(SWAP_OPERATIONS) as u32;
        CallKind {
            is_read: !self.may_write,
            write_operations: self.may_write.then_some(operations),
            returns: match self.values {
                _ if !self.may_write => Returns::Found,
                _ if self.has_ranges || self.is_unusual => Returns::Ranges,
                0 => Returns::Nothing,
                1..=VALUES_MAX => Returns::Values,
                _ => Returns::Ranges,
            },
        }
    }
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
    match has(message, PUT_PREV_KV) {
        true => Returns::Values,
        false => Returns::Nothing,
    }
}

fn delete(message: &[u8]) -> Returns {
    match has(message, DELETE_PREV_KV) {
        true if has(message, RANGE_END) => Returns::Ranges,
        true => Returns::Values,
        false => Returns::Nothing,
    }
}

fn has(message: &[u8], field: u64) -> bool {
    fields(message).any(|it| it.is(field))
}

#[cfg(test)]
mod tests;
