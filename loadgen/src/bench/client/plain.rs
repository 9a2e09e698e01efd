//! Encodes plain puts, gets and swaps straight into their frames, and reads what a swap must know
//! of its response. A message of `prost` would cost a further copy of each value.

use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};
use proto::etcdserverpb as pb;

/// The first byte of a field: its number, and whether a length or a number follows.
const fn bytes_tag(number: u8) -> u8 {
    number << 3 | 2
}

const fn number_tag(number: u8) -> u8 {
    number << 3
}

// From the `.proto` files.
const KEY: u8 = bytes_tag(1);
const PUT_VALUE: u8 = bytes_tag(2);
const RANGE_SERIALIZABLE: u8 = number_tag(7);
const TXN_COMPARE: u8 = bytes_tag(1);
const TXN_SUCCESS: u8 = bytes_tag(2);
const COMPARE_TARGET: u8 = number_tag(2);
const COMPARE_KEY: u8 = bytes_tag(3);
const COMPARE_MOD_REVISION: u8 = number_tag(6);
const OP_PUT: u8 = bytes_tag(2);

/// The fields with which a `TxnResponse` begins.
#[derive(Message)]
struct Swapped {
    #[prost(message, required, tag = "1")]
    header: pb::ResponseHeader,
    #[prost(bool, tag = "2")]
    succeeded: bool,
}

/// The size of a field that has `len` bytes.
fn field_len(len: usize) -> usize {
    1 + encoded_len_varint(len as u64) + len
}

fn begin_field(frame: &mut Vec<u8>, tag: u8, len: usize) {
    match u8::try_from(len) {
        Ok(len @ ..0x80) => frame.extend_from_slice(&[tag, len]),
        _ => {
            frame.push(tag);
            encode_varint(len as u64, frame);
        }
    }
}

/// Makes `frame` the prefix of a message of `len` bytes.
fn begin(frame: &mut Vec<u8>, len: usize) {
    let [a, b, c, d] = u32::try_from(len)
        .expect("requests are below 4 GiB")
        .to_be_bytes();
    frame.clear();
    frame.reserve(5 + len);
    frame.extend_from_slice(&[0, a, b, c, d]);
}

pub fn get(frame: &mut Vec<u8>, key: &[u8], is_serializable: bool) {
    begin(
        frame,
        field_len(key.len()) + 2 * usize::from(is_serializable),
    );
    begin_field(frame, KEY, key.len());
    frame.extend_from_slice(key);
    if is_serializable {
        frame.extend_from_slice(&[RANGE_SERIALIZABLE, 1]);
    }
}

/// Writes all of a put but the `value_len` bytes of its value, which have to follow. With
/// `mod_revision`, it is a swap: a transaction that puts the key unless that has changed.
pub fn begin_put(frame: &mut Vec<u8>, key: &[u8], value_len: usize, mod_revision: Option<i64>) {
    let put_len = field_len(key.len())
        + if value_len > 0 {
            field_len(value_len)
        } else {
            0
        };
    if let Some(revision) = mod_revision {
        let compare_len = 2 + field_len(key.len()) + 1 + encoded_len_varint(revision as u64);
        begin(
            frame,
            field_len(compare_len) + field_len(field_len(put_len)),
        );
        begin_field(frame, TXN_COMPARE, compare_len);
        frame.extend_from_slice(&[COMPARE_TARGET, pb::compare::CompareTarget::Mod as u8]);
        begin_field(frame, COMPARE_KEY, key.len());
        frame.extend_from_slice(key);
        frame.push(COMPARE_MOD_REVISION);
        encode_varint(revision as u64, frame);
        begin_field(frame, TXN_SUCCESS, field_len(put_len));
        begin_field(frame, OP_PUT, put_len);
    } else {
        begin(frame, put_len);
    }
    begin_field(frame, KEY, key.len());
    frame.extend_from_slice(key);
    if value_len > 0 {
        begin_field(frame, PUT_VALUE, value_len);
    }
}

/// The revision of a swap whose response begins with `start`, if it has succeeded.
pub fn swapped_at(start: &[u8]) -> Option<i64> {
    let mut swapped = Swapped::default();
    // The field that is cut off is an error, and those before it are read by then.
    let _ = swapped.merge(start);
    swapped.succeeded.then_some(swapped.header.revision)
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::request_op::Request;

    use super::*;
    use crate::client::calls;

    fn framed(message: &impl Message) -> Vec<u8> {
        crate::client::frame(&mut Default::default(), message).to_vec()
    }

    #[test]
    fn requests_have_the_bytes_that_prost_gives_them() {
        let mut frame = b"an earlier request".to_vec();
        for (key_len, value_len) in [(1, 0), (3, 5), (127, 128), (128, 127), (300, 20_000)] {
            let (key, value) = (vec![b'k'; key_len], vec![b'v'; value_len]);
            let put = calls::put(key.clone(), value.clone());
            begin_put(&mut frame, &key, value_len, None);
            assert_eq!([&frame[..], &value].concat(), framed(&put));
            for revision in [0, 7, i64::MAX] {
                let txn = pb::TxnRequest {
                    compare: vec![calls::unchanged(&put.key, revision)],
                    success: vec![calls::op(Request::RequestPut(put.clone()))],
                    failure: Vec::new(),
                };
                begin_put(&mut frame, &key, value_len, Some(revision));
                assert_eq!([&frame[..], &value].concat(), framed(&txn));
            }
            for serializable in [false, true] {
                let read = pb::RangeRequest {
                    serializable,
                    ..calls::read(put.key.clone())
                };
                get(&mut frame, &key, serializable);
                assert_eq!(frame, framed(&read));
            }
        }
    }

    #[test]
    fn first_fifty_bytes_of_any_response_tell_a_swaps_revision() {
        for succeeded in [true, false] {
            let response = pb::TxnResponse {
                header: Some(pb::ResponseHeader {
                    cluster_id: u64::MAX,
                    member_id: u64::MAX,
                    revision: i64::MAX,
                    raft_term: u64::MAX,
                }),
                succeeded,
                responses: vec![pb::ResponseOp::default(); 9],
            };
            let expected = succeeded.then_some(i64::MAX);
            assert_eq!(swapped_at(&response.encode_to_vec()[..50]), expected);
        }
    }
}
