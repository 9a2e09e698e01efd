//! Framing on peer connections: a 16-byte header followed by a payload.
//!
//! | offset | bytes | field (little-endian) |
//! |---|---|---|
//! | 0 | 4 | length of the payload |
//! | 4 | 4 | CRC32C of kind, token and payload |
//! | 8 | 1 | kind |
//! | 9 | 7 | token |
//!
//! | kind | payload |
//! |---|---|
//! | 1 | an engine message (`engine/src/node/cores/message/peer_wire.rs`) |
//! | 2 | a call: its header (`call_head.rs`), then the gRPC request message |
//! | 3 | a call's response |
//! | 4 | a call's error: gRPC code u8, then the message |
//! | 5 | empty; cancels a call |
//! | 6 | a ping: empty, or the ID of the sender's data directory, u64, if that is its home |
//! | 7 | empty; answers the ping with this token |
//! | 8 | the next part of a call's response, whose last part is of kind 3 |
//! | 9 | the leader's revision i64 and index u64, ahead of the response to a change of state |
//! | 10 | empty; asks for the response to a write after all. Since protocol 8 |

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use engine::format::checksum::crc;
use engine::limits::{BATCH_BYTES_MAX, REQUEST_BYTES_MAX, RESPONSE_BYTES_MAX};
use engine::node::cores::message::Position;
use runtime::tcp::READ_BYTES;

pub const HEAD_BYTES: usize = 16;
const CHECKED_FROM: usize = 8;

/// Payload limit for all but responses. Covers the largest request and the largest log entry.
const PAYLOAD_BYTES_MAX: usize = 2 * REQUEST_BYTES_MAX;

const _: () = assert!(PAYLOAD_BYTES_MAX > 2 * BATCH_BYTES_MAX);

/// Smaller payloads are copied out of the much larger read buffer, so that they do not prevent its
/// reuse.
const COPIED_BYTES_MAX: usize = 32 << 10;

const TOKEN_MAX: u64 = (1 << 56) - 1;

/// Set in the token of every call. A leader of 0.5.0 sends parts and positions only if they are.
pub const CALL_TOKEN_BITS: u64 = 0b11 << 54;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Engine = 1,
    Call = 2,
    Answer = 3,
    Refusal = 4,
    Cancel = 5,
    Ping = 6,
    Pong = 7,
    Part = 8,
    Position = 9,
    Remind = 10,
}

impl Kind {
    const ALL: [Self; 10] = [
        Self::Engine,
        Self::Call,
        Self::Answer,
        Self::Refusal,
        Self::Cancel,
        Self::Ping,
        Self::Pong,
        Self::Part,
        Self::Position,
        Self::Remind,
    ];
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    pub kind: Kind,
    /// Identifies the call or ping; 0 for engine messages other than an introduction.
    pub token: u64,
    pub payload: Bytes,
}

/// The header for a payload in pieces.
pub fn head(kind: Kind, token: u64, payload: &[Bytes]) -> [u8; HEAD_BYTES] {
    debug_assert!(token <= TOKEN_MAX, "a token has 56 bits");
    let len = payload.iter().map(Bytes::len).sum::<usize>() as u32;
    let named = u64::from(kind as u8) | (token << 8);
    let sum = payload
        .iter()
        .fold(crc(0, &named.to_le_bytes()), |sum, piece| crc(sum, piece));
    (u128::from(named) << 64 | u128::from(sum) << 32 | u128::from(len)).to_le_bytes()
}

/// A whole frame, for a connection that has no outbox.
pub fn encode(kind: Kind, token: u64, payload: &[Bytes]) -> Vec<u8> {
    [&head(kind, token, payload)[..], &payload.concat()].concat()
}

pub fn encode_position(position: Position) -> Bytes {
    let payload = [
        position.revision.to_le_bytes(),
        position.index.to_le_bytes(),
    ];
    payload.concat().into()
}

pub fn decode_position(mut payload: Bytes) -> Option<Position> {
    Some(Position {
        revision: payload.try_get_i64_le().ok()?,
        index: payload.try_get_u64_le().ok()?,
    })
}

/// Removes the next frame from `received`. `None` if it is incomplete. Only a side that has sent
/// a call `awaits_answers`; for any other, no frame may be as long as a response.
///
/// # Errors
/// The frame is malformed, and the connection must be closed.
pub fn take(received: &mut BytesMut, awaits_answers: bool) -> io::Result<Option<Frame>> {
    let bad = |what: &str| Err(io::Error::new(io::ErrorKind::InvalidData, what.to_owned()));
    let Some(mut head) = received.get(..HEAD_BYTES) else {
        return Ok(None);
    };
    let (len, sum) = (head.get_u32_le() as usize, head.get_u32_le());
    let number = head.get_u64_le();
    let Some(kind) = Kind::ALL
        .into_iter()
        .find(|kind| *kind as u8 == number as u8)
    else {
        return bad("unknown peer frame type");
    };
    let most = match kind {
        Kind::Answer if awaits_answers => RESPONSE_BYTES_MAX as usize,
        _ => PAYLOAD_BYTES_MAX,
    };
    if len > most {
        return bad("peer frame too large");
    }
    if received.len() < HEAD_BYTES + len {
        // A batch's buffer would otherwise double several times, and stay with its entries.
        if len <= BATCH_BYTES_MAX {
            received.reserve(HEAD_BYTES + len - received.len() + READ_BYTES);
        }
        return Ok(None);
    }
    let end = HEAD_BYTES + len;
    if crc(0, &received[CHECKED_FROM..end]) != sum {
        return bad("peer frame checksum mismatch");
    }
    let payload = if len < COPIED_BYTES_MAX {
        let payload = Bytes::copy_from_slice(&received[HEAD_BYTES..end]);
        received.advance(end);
        payload
    } else {
        received.split_to(end).freeze().slice(HEAD_BYTES..)
    };
    Ok(Some(Frame {
        kind,
        token: number >> 8,
        payload,
    }))
}

#[cfg(test)]
mod tests {
    use bytes::BufMut;

    use super::*;

    fn sent(frames: &[(Kind, u64, Vec<Bytes>)]) -> BytesMut {
        let mut all = BytesMut::new();
        for (kind, token, payload) in frames {
            all.put_slice(&encode(*kind, *token, payload));
        }
        all
    }

    #[test]
    fn frames_survive_any_fragmentation() {
        let all = sent(&[
            (Kind::Engine, 0, vec!["ab".into(), "cd".into()]),
            (Kind::Cancel, TOKEN_MAX, vec![]),
        ]);
        let mut received = BytesMut::new();
        let mut found = Vec::new();
        for byte in all {
            received.put_u8(byte);
            found.extend(take(&mut received, true).expect("sound"));
        }
        let expected = [(Kind::Engine, 0, "abcd"), (Kind::Cancel, TOKEN_MAX, "")];
        let expected = expected.map(|(kind, token, payload)| Frame {
            kind,
            token,
            payload: payload.into(),
        });
        assert_eq!(found, expected);
    }

    #[test]
    fn only_awaited_responses_may_exceed_request_limit() {
        let begun = |kind, awaits_answers| {
            let mut received = sent(&[(kind, 1, vec![])]);
            received[..4].copy_from_slice(&(PAYLOAD_BYTES_MAX as u32 + 1).to_le_bytes());
            take(&mut received, awaits_answers)
        };
        assert!(matches!(begun(Kind::Answer, true), Ok(None)));
        assert!(begun(Kind::Answer, false).is_err());
        assert!(begun(Kind::Call, true).is_err() && begun(Kind::Engine, true).is_err());
    }

    #[test]
    fn any_corrupt_byte_is_detected() {
        let whole = sent(&[(Kind::Call, 7, vec!["payload".into()])]);
        for at in 0..whole.len() {
            let mut received = whole.clone();
            received[at] ^= 1;
            let found = take(&mut received, true);
            assert!(!matches!(found, Ok(Some(_))), "byte {at}");
        }
    }
}
