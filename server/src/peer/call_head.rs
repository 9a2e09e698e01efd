//! The header of a forwarded call: the method, the sender's vouch, a write's origin and the
//! caller's credentials.

use bytes::{Buf, BufMut, Bytes};
use engine::ids::{MemberId, ShardId};
use engine::node::cores::message::{Vouch, peer_wire};
use engine::request::origin::Origin;

use crate::grpc::{Credentials, Method};

/// Set in the method's byte if a vouch follows it: a shard u16 and a term u64.
const HAS_VOUCH: u8 = 0x80;

/// Set there if an origin follows any vouch. Since protocol 8.
const HAS_ORIGIN: u8 = 0x40;

const _: () = assert!(Method::ALL.len() <= HAS_ORIGIN as usize);

/// By method, the header without a vouch, an origin or credentials.
static BARE_HEADS: [[u8; 2]; Method::ALL.len()] = {
    let (mut heads, mut method) = ([[0; 2]; _], 0);
    while method < heads.len() {
        heads[method][0] = method as u8;
        method += 1;
    }
    heads
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallHead {
    pub method: Method,
    pub credentials: Credentials,
    pub vouch: Option<Vouch>,
    pub origin: Option<Origin>,
}

impl CallHead {
    /// One byte for the method, any vouch, any origin, and the credentials.
    pub fn encode(&self) -> Bytes {
        let flags = self.vouch.map_or(0, |_| HAS_VOUCH) | self.origin.map_or(0, |_| HAS_ORIGIN);
        if flags == 0 && self.credentials == Credentials::None {
            return Bytes::from_static(&BARE_HEADS[self.method as usize]);
        }
        let mut head = Vec::with_capacity(self.encoded_len());
        head.put_u8(self.method as u8 | flags);
        if let Some(vouch) = self.vouch {
            head.put_u16_le(vouch.shard.0);
            head.put_u64_le(vouch.term);
        }
        if let Some(origin) = self.origin {
            peer_wire::put_origin(&mut head, origin);
        }
        put_credentials(&mut head, &self.credentials);
        debug_assert!(head.len() <= self.encoded_len());
        head.into()
    }

    fn encoded_len(&self) -> usize {
        let credentials = match &self.credentials {
            Credentials::None => 0,
            Credentials::Token(token) => 2 + token.len(),
            Credentials::Certified(name) => 2 + name.len(),
            Credentials::Session { token, user, .. } => 8 + 2 + user.len() + 2 + token.len(),
        };
        2 + self.vouch.map_or(0, |_| 2 + 8) + self.origin.map_or(0, |_| 3 * 8) + credentials
    }

    /// Consumes the header of a call from `member`. `None` if it is malformed.
    pub fn take(payload: &mut Bytes, member: MemberId) -> Option<Self> {
        let first = payload.try_get_u8().ok()?;
        let vouch = match first & HAS_VOUCH {
            0 => None,
            _ => Some(Vouch {
                member,
                shard: ShardId(payload.try_get_u16_le().ok()?),
                term: payload.try_get_u64_le().ok()?,
            }),
        };
        let origin = match first & HAS_ORIGIN {
            0 => None,
            _ => Some(peer_wire::read_origin(payload)?),
        };
        Some(Self {
            method: *Method::ALL.get(usize::from(first & !(HAS_VOUCH | HAS_ORIGIN)))?,
            origin,
            credentials: take_credentials(payload)?,
            vouch,
        })
    }
}

/// One byte for their type comes first. Strings have a two-byte length prefix; a session puts its
/// revision before them.
fn put_credentials(head: &mut Vec<u8>, credentials: &Credentials) {
    match credentials {
        Credentials::None => head.put_u8(0),
        Credentials::Token(token) => {
            head.put_u8(1);
            put_text(head, token);
        }
        Credentials::Certified(name) => {
            head.put_u8(2);
            put_text(head, name);
        }
        Credentials::Session {
            token,
            user,
            revision,
        } => {
            head.put_u8(3);
            head.put_u64_le(*revision);
            put_text(head, user);
            put_text(head, token);
        }
    }
}

fn put_text(head: &mut Vec<u8>, text: &str) {
    // Longer credentials have already been discarded.
    let len = u16::try_from(text.len()).unwrap_or(0);
    head.put_u16_le(len);
    head.put_slice(&text.as_bytes()[..usize::from(len)]);
}

fn take_credentials(payload: &mut Bytes) -> Option<Credentials> {
    Some(match payload.try_get_u8().ok()? {
        0 => Credentials::None,
        1 => Credentials::Token(take_text(payload)?.into()),
        2 => Credentials::Certified(take_text(payload)?.into()),
        3 => Credentials::Session {
            revision: payload.try_get_u64_le().ok()?,
            user: take_text(payload)?.into(),
            token: take_text(payload)?.into(),
        },
        _ => return None,
    })
}

fn take_text(payload: &mut Bytes) -> Option<String> {
    let len = usize::from(payload.try_get_u16_le().ok()?);
    if payload.len() < len {
        return None;
    }
    String::from_utf8(payload.split_to(len).into()).ok()
}

#[cfg(test)]
mod tests {
    use engine::ids::{Epoch, WriteId};

    use super::*;

    #[test]
    fn credentials_round_trip() {
        for credentials in [
            Credentials::None,
            Credentials::Token("abc.1".into()),
            Credentials::Certified("ann".into()),
            Credentials::Session {
                token: "abc.1".into(),
                user: "ann".into(),
                revision: 7,
            },
        ] {
            let (member, shard, term) = (MemberId(9), ShardId(3), 4);
            let vouch = (credentials != Credentials::None).then_some(Vouch {
                member,
                shard,
                term,
            });
            let (epoch, sender, number) = (Epoch(5), 6, 7.try_into().unwrap());
            let id = WriteId::new(sender, number);
            let has_origin = !matches!(credentials, Credentials::Token(_));
            let call = CallHead {
                origin: has_origin.then_some(Origin { id, epoch }),
                method: Method::KvPut,
                credentials,
                vouch,
            };
            let head = call.encode();
            let mut payload = Bytes::from([&head[..], b"message"].concat());
            let taken = CallHead::take(&mut payload, member);
            assert_eq!(taken, Some(call));
            assert_eq!(&payload[..], b"message");
            for cut in 0..head.len() {
                assert_eq!(CallHead::take(&mut head.slice(..cut), member), None);
            }
        }
    }
}
