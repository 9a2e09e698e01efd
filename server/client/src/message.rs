//! gRPC's length-prefixed messages.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;

use crate::status::Status;

/// A compression flag and a 32-bit length.
pub(crate) const PREFIX_BYTES: usize = 5;

/// A part of a message ends with the field that reaches this size.
const PART_BYTES: usize = 1 << 20;

/// Encodes a gRPC request frame into `buffer`, whose memory is reused once the frame is sent.
///
/// # Panics
/// If the message is 4 GiB or larger, which no server accepts.
pub fn frame(buffer: &mut BytesMut, message: &impl Message) -> Bytes {
    let len = message.encoded_len();
    buffer.reserve(PREFIX_BYTES + len);
    buffer.put_u8(0);
    buffer.put_u32(u32::try_from(len).expect("requests are below 4 GiB"));
    message.encode(buffer).expect("the space was reserved");
    buffer.split().freeze()
}

/// The length of the first frame in `data`, or `None` if it is incomplete.
pub(crate) fn complete_len(data: &[u8]) -> Option<usize> {
    let &[_, a, b, c, d] = data.first_chunk::<PREFIX_BYTES>()?;
    let len = PREFIX_BYTES + u32::from_be_bytes([a, b, c, d]) as usize;
    (data.len() >= len).then_some(len)
}

/// Removes and returns the first frame if it is complete.
pub(crate) fn take(data: &mut BytesMut) -> Option<Bytes> {
    Some(data.split_to(complete_len(data)?).freeze())
}

/// Where the protobuf fields that have arrived end in `data`, which holds part of one frame.
pub(crate) fn field_ends(data: &[u8]) -> impl Iterator<Item = usize> {
    let end_of_next = |at: &usize| {
        let mut rest = data.get(*at..)?;
        let mut varint = || prost::decode_length_delimiter(&mut rest).ok();
        let skipped = match (varint()? & 7, varint()?) {
            (0, _) => 0,
            (2, len) => len,
            _ => return None,
        };
        Some(data.len() - rest.len().checked_sub(skipped)?)
    };
    std::iter::successors(end_of_next(&PREFIX_BYTES), end_of_next)
}

/// Removes the fields of the first frame that have arrived, up to about [`PART_BYTES`]. Also
/// returns whether they end the message. They are copied, since a slice would keep all of `data`
/// in memory.
pub(crate) fn take_fields(data: &mut BytesMut) -> Option<(Bytes, bool)> {
    let whole = complete_len(data);
    let ends = || field_ends(&data[..whole.unwrap_or(data.len())]);
    let full = ends().find(|end| *end >= PART_BYTES);
    let part = Bytes::copy_from_slice(&data[..full.or(whole).or_else(|| ends().last())?]);
    if whole == Some(part.len()) {
        data.advance(part.len());
        return Some((part, true));
    }
    let taken = part.len() - PREFIX_BYTES;
    // What is left gets a prefix of its own.
    data.advance(taken);
    let mut prefix = &mut data[..PREFIX_BYTES];
    prefix.put_u8(part[0]);
    prefix.put_u32((&part[1..]).get_u32() - taken as u32);
    Some((part, false))
}

/// Decodes a frame returned by [`take`] or [`take_fields`].
pub(crate) fn decode<A: Message + Default>(mut frame: Bytes) -> Result<A, Status> {
    if frame[0] != 0 {
        let text = "the response is compressed, which was not requested";
        return Err(Status::new(Status::INTERNAL, text));
    }
    frame.advance(PREFIX_BYTES);
    A::decode(frame).map_err(|e| Status::new(Status::INTERNAL, format!("malformed response: {e}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_frames_are_taken() {
        let whole = frame(&mut BytesMut::new(), &"text".to_owned());
        for len in 0..whole.len() {
            assert_eq!(take(&mut BytesMut::from(&whole[..len])), None, "{len}");
        }
        let mut data = BytesMut::from(&[&whole[..], &whole[..2]].concat()[..]);
        assert_eq!(take(&mut data).map(decode), Some(Ok("text".to_owned())));
        assert_eq!(data.len(), 2);
    }

    #[test]
    fn parts_of_a_message_hold_each_field_once() {
        #[derive(Clone, PartialEq, Message)]
        struct List {
            #[prost(int64, tag = "1")]
            id: i64,
            #[prost(string, repeated, tag = "20")]
            items: Vec<String>,
        }
        let items = [0, 200, 3].map(|len| "x".repeat(len)).to_vec();
        let list = List { id: -1, items };
        let twice = frame(&mut BytesMut::new(), &list).repeat(2);
        for step in 1..twice.len() {
            let (mut data, mut merged, mut read) = (BytesMut::new(), List::default(), Vec::new());
            for piece in twice.chunks(step) {
                data.extend_from_slice(piece);
                while let Some((part, is_last)) = take_fields(&mut data) {
                    merged.merge(&part[PREFIX_BYTES..]).unwrap();
                    read.extend(is_last.then(|| std::mem::take(&mut merged)));
                }
                assert!(data.len() < PREFIX_BYTES + 204, "{step}");
            }
            assert_eq!(read, [list.clone(), list.clone()], "{step}");
        }
    }

    #[test]
    fn large_message_that_has_arrived_is_read_in_small_parts() {
        #[derive(Clone, PartialEq, Message)]
        struct List {
            #[prost(bytes = "vec", repeated, tag = "1")]
            items: Vec<Vec<u8>>,
        }
        let items = vec![vec![7; PART_BYTES / 2]; 5];
        let mut data = BytesMut::from(&frame(&mut BytesMut::new(), &List { items }).repeat(2)[..]);
        let parts = std::iter::from_fn(|| take_fields(&mut data))
            .map(|(part, is_last)| (decode::<List>(part).unwrap().items.len(), is_last));
        let message = [(2, false), (2, false), (1, true)];
        assert_eq!(Vec::from_iter(parts), message.repeat(2));
    }

    #[test]
    fn compressed_and_malformed_messages_are_errors() {
        for frame in [&b"\x01\0\0\0\0"[..], b"\0\0\0\0\x01\xff"] {
            let decoded = decode::<String>(Bytes::from_static(frame));
            assert_eq!(decoded.map_err(|status| status.code), Err(Status::INTERNAL));
        }
    }
}
