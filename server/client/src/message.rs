//! gRPC's length-prefixed messages.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;

use crate::status::Status;

/// A compression flag and a 32-bit length.
const PREFIX_BYTES: usize = 5;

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

/// Decodes a frame returned by [`take`].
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
    fn compressed_and_malformed_messages_are_errors() {
        for frame in [&b"\x01\0\0\0\0"[..], b"\0\0\0\0\x01\xff"] {
            let decoded = decode::<String>(Bytes::from_static(frame));
            assert_eq!(decoded.map_err(|status| status.code), Err(Status::INTERNAL));
        }
    }
}
