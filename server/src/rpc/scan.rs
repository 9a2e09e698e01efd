//! Finds fields in an encoded message, without decoding or checking the rest.

use prost::encoding::{DecodeContext, decode_varint, skip_field};

use super::Method;

// Field numbers, from the `.proto` files.
pub const TXN_COMPARE: u64 = 1;
pub const OP_TXN: u64 = 4;
const KEY: u64 = 1;
const COMPARE_KEY: u64 = 3;
const HEADER: u64 = 1;
const HEADER_REVISION: u64 = 3;

/// Transactions that are nested deeper are not scanned.
pub const DEPTH_MAX: usize = 8;

/// The first key that a KV request names.
pub fn first_key(method: Method, request: &[u8]) -> Option<&[u8]> {
    match method {
        Method::KvRange | Method::KvPut | Method::KvDeleteRange => bytes_of(request, KEY),
        Method::KvTxn => first_key_of_txn(request, 0),
        _ => None,
    }
}

fn first_key_of_txn(txn: &[u8], depth: usize) -> Option<&[u8]> {
    fields(txn).find_map(|item| {
        if item.number == TXN_COMPARE {
            return bytes_of(item.bytes, COMPARE_KEY);
        }
        let op = fields(item.bytes).next()?;
        match op.number {
            OP_TXN if depth == DEPTH_MAX => None,
            OP_TXN => first_key_of_txn(op.bytes, depth + 1),
            _ => bytes_of(op.bytes, KEY),
        }
    })
}

fn bytes_of(message: &[u8], number: u64) -> Option<&[u8]> {
    Some(fields(message).find(|it| it.is(number))?.bytes)
}

/// The revision in the header with which a response begins, or 0.
pub fn revision(response: &[u8]) -> i64 {
    let header = fields(response).next().filter(|it| it.is(HEADER));
    let revision = header.and_then(|it| fields(it.bytes).find(|it| it.is(HEADER_REVISION)));
    revision.map_or(0, |it| it.value as i64)
}

pub struct Field<'a> {
    pub number: u64,
    /// The value of a varint field, otherwise 0.
    pub value: u64,
    /// The payload of a length-delimited field, otherwise empty.
    pub bytes: &'a [u8],
}

impl Field<'_> {
    /// Whether this is field `number` with a non-default value.
    pub fn is(&self, number: u64) -> bool {
        self.number == number && (self.value != 0 || !self.bytes.is_empty())
    }
}

/// Iterates over a message's fields, stopping at the first that it cannot parse.
pub fn fields(message: &[u8]) -> impl Iterator<Item = Field<'_>> {
    Fields(message)
}

struct Fields<'a>(&'a [u8]);

impl<'a> Iterator for Fields<'a> {
    type Item = Field<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Field<'a>> {
        let rest = &mut self.0;
        let tag = number(rest)?;
        let (mut value, mut bytes): (u64, &[u8]) = (0, &[]);
        match tag & 7 {
            0 => value = number(rest)?,
            2 => {
                let len = usize::try_from(number(rest)?).ok()?;
                bytes = rest.split_off(..len)?;
            }
            _ => *rest = skip(tag, rest)?,
        }
        Some(Field {
            number: tag >> 3,
            value,
            bytes,
        })
    }
}

/// By the decoder's own routine, so that it accepts nothing that stops a scan.
#[cold]
fn skip(tag: u64, mut rest: &[u8]) -> Option<&[u8]> {
    let (wire_type, field) = ((tag & 7).try_into().ok()?, (tag >> 3).try_into().ok()?);
    skip_field(wire_type, field, &mut rest, DecodeContext::default()).ok()?;
    Some(rest)
}

#[inline(always)]
fn number(bytes: &mut &[u8]) -> Option<u64> {
    let (value, rest) = match *bytes {
        [] => return None,
        [low @ ..0x80, rest @ ..] => (u64::from(*low), rest),
        [low, high @ ..0x80, rest @ ..] => (u64::from(low & 0x7f) | u64::from(*high) << 7, rest),
        mut long => (decode_varint(&mut long).ok()?, long),
    };
    *bytes = rest;
    Some(value)
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::etcdserverpb::request_op::Request;
    use proto::etcdserverpb::{self as pb};

    use super::*;

    #[test]
    fn first_key_of_a_transaction_is_that_of_a_compare_or_else_of_an_operation() {
        let of = |request| pb::TxnRequest {
            failure: vec![pb::RequestOp {
                request: Some(request),
            }],
            ..Default::default()
        };
        let put = pb::PutRequest {
            key: "put".into(),
            ..Default::default()
        };
        let mut txn = of(Request::RequestTxn(of(Request::RequestPut(put))));
        assert_eq!(
            first_key(Method::KvTxn, &txn.encode_to_vec()).unwrap(),
            b"put"
        );
        txn.compare.push(pb::Compare {
            result: 1,
            key: "compared".into(),
            ..Default::default()
        });
        assert_eq!(
            first_key(Method::KvTxn, &txn.encode_to_vec()).unwrap(),
            b"compared"
        );
        assert_eq!(first_key(Method::KvTxn, b"\x0a\x7f"), None);
    }
}
