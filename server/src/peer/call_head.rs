//! The header of a forwarded call: the method and the caller's credentials.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::grpc::{Credentials, Method};

/// Encodes one byte for the method, one for the credential type, then the credentials. Strings have
/// a two-byte length prefix; a session puts its revision before them.
pub fn call_head(method: Method, credentials: &Credentials) -> Bytes {
    let mut head = BytesMut::new();
    head.put_u8(method as u8);
    match credentials {
        Credentials::None => head.put_u8(0),
        Credentials::Token(token) => {
            head.put_u8(1);
            put_text(&mut head, token);
        }
        Credentials::Certified(name) => {
            head.put_u8(2);
            put_text(&mut head, name);
        }
        Credentials::Session {
            token,
            user,
            revision,
        } => {
            head.put_u8(3);
            head.put_u64_le(*revision);
            put_text(&mut head, user);
            put_text(&mut head, token);
        }
    }
    head.freeze()
}

fn put_text(head: &mut BytesMut, text: &str) {
    // Longer credentials have already been discarded.
    let len = u16::try_from(text.len()).unwrap_or(0);
    head.put_u16_le(len);
    head.put_slice(&text.as_bytes()[..usize::from(len)]);
}

/// Consumes a header written by [`call_head`]. `None` if it is malformed.
pub fn take_call_head(payload: &mut Bytes) -> Option<(Method, Credentials)> {
    let method = *Method::ALL.get(usize::from(payload.try_get_u8().ok()?))?;
    let credentials = match payload.try_get_u8().ok()? {
        0 => Credentials::None,
        1 => Credentials::Token(take_text(payload)?.into()),
        2 => Credentials::Certified(take_text(payload)?.into()),
        3 => Credentials::Session {
            revision: payload.try_get_u64_le().ok()?,
            user: take_text(payload)?.into(),
            token: take_text(payload)?.into(),
        },
        _ => return None,
    };
    Some((method, credentials))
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
            let head = call_head(Method::KvPut, &credentials);
            let mut payload = Bytes::from([&head[..], b"message"].concat());
            let taken = take_call_head(&mut payload);
            assert_eq!(taken, Some((Method::KvPut, credentials)));
            assert_eq!(&payload[..], b"message");
            for cut in 0..head.len() {
                assert_eq!(take_call_head(&mut head.slice(..cut)), None);
            }
        }
    }
}
