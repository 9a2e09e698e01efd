//! Scans a request before it is decoded, for the size of its response and for its route. Neither
//! matters for a malformed request, because decoding rejects it.

use engine::format::varint;
use prost::encoding::{DecodeContext, skip_field};

use crate::grpc::{Cost, Method};

// Field numbers and wire types, from the `.proto` files.
const RANGE_END: u64 = 2;
const LIMIT: u64 = 3;
const SERIALIZABLE: u64 = 7;
const COUNT_ONLY: u64 = 9;
const PUT_PREV_KV: u64 = 4;
const DELETE_PREV_KV: u64 = 3;
const TXN_COMPARE: u64 = 1;
const TXN_FAILURE: u64 = 3;
const COMPARE_RANGE_END: u64 = 64;
const OP_RANGE: u64 = 1;
const OP_TXN: u64 = 4;
const TTL_KEYS: u64 = 2;
const KEY: u64 = 1;
const COMPARE_KEY: u64 = 3;
const HEADER: u64 = 1;
const HEADER_REVISION: u64 = 3;

/// Maximum nesting depth to scan. Deeper transactions count as `Cost::Large`.
const DEPTH_MAX: usize = 8;

pub(super) fn of(method: Method, message: &[u8]) -> Cost {
    match method {
        Method::KvRange => range(message),
        Method::KvPut => put(message),
        Method::KvDeleteRange => delete(message),
        Method::KvTxn => txn(message, 0, &mut 0),
        Method::LeaseTimeToLive if fields(message).any(|f| f.is(TTL_KEYS)) => Cost::Large,
        Method::LeaseLeases => Cost::Large,
        Method::ElectionLeader => Cost::Value,
        _ => Cost::Small,
    }
}

/// The key that a write with a short response probably changes: for a transaction, the first that
/// it compares.
pub(super) fn written_key(method: Method, message: &[u8]) -> Option<&[u8]> {
    let field = |message, number| Some(fields(message).find(|it| it.is(number))?.bytes);
    let key = match method {
        Method::KvPut | Method::KvDeleteRange => field(message, KEY),
        Method::KvTxn => field(field(message, TXN_COMPARE)?, COMPARE_KEY),
        _ => None,
    };
    key.filter(|_| of(method, message) != Cost::Large)
}

/// The revision in the header with which a response begins, or 0.
pub(super) fn revision(response: &[u8]) -> i64 {
    let header = fields(response).next().filter(|it| it.is(HEADER));
    let revision = header.and_then(|it| fields(it.bytes).find(|it| it.is(HEADER_REVISION)));
    revision.map_or(0, |it| it.value as i64)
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

/// Whether a call that may have a large response changes nothing.
pub(super) fn is_read_only(method: Method, message: &[u8]) -> bool {
    match method {
        Method::KvRange | Method::ElectionLeader => true,
        Method::LeaseTimeToLive | Method::LeaseLeases => true,
        Method::KvTxn => fields(message)
            .filter(|field| field.number != TXN_COMPARE)
            .all(|op| fields(op.bytes).all(|field| field.number == OP_RANGE)),
        _ => false,
    }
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

struct Field<'a> {
    number: u64,
    /// The value of a varint field, otherwise 0.
    value: u64,
    /// The payload of a length-delimited field, otherwise empty.
    bytes: &'a [u8],
}

impl Field<'_> {
    /// Whether this is field `number` with a non-default value.
    fn is(&self, number: u64) -> bool {
        self.number == number && (self.value != 0 || !self.bytes.is_empty())
    }
}

/// Iterates over a message's fields, stopping at the first that it cannot parse.
fn fields(mut rest: &[u8]) -> impl Iterator<Item = Field<'_>> {
    std::iter::from_fn(
        #[inline(always)]
        move || {
            let tag = varint::take(&mut rest)?;
            let (mut value, mut bytes): (u64, &[u8]) = (0, &[]);
            match tag & 7 {
                0 => value = varint::take(&mut rest)?,
                2 => {
                    let len = usize::try_from(varint::take(&mut rest)?).ok()?;
                    (bytes, rest) = rest.split_at_checked(len)?;
                }
                _ => rest = skip(tag, rest)?,
            }

            /// By the decoder's own routine, so that it accepts nothing that stops a scan.
            #[cold]
            fn skip(tag: u64, mut rest: &[u8]) -> Option<&[u8]> {
                let (wire_type, number) = ((tag & 7).try_into().ok()?, (tag >> 3).try_into().ok()?);
                skip_field(wire_type, number, &mut rest, DecodeContext::default()).ok()?;
                Some(rest)
            }
            Some(Field {
                number: tag >> 3,
                value,
                bytes,
            })
        },
    )
}

#[cfg(test)]
mod tests;
