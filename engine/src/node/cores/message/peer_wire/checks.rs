//! Wire format of the messages that compare and repair data. Each begins with a kind, u8.
//!
//! | message | kind | fields after the kind |
//! |---|---|---|
//! | digest | 0 ask, 1 ask for a paced one | check u64, since i64, revision i64 |
//! | | 2 pending, 3 none available | |
//! | | 4 without history | keys u64 |
//! | | 5 whole | keys u64, history u64 |
//! | repair | 0 ask | for each version: main i64, sub i64, length u64, key |
//! | | 1 reply | for each version: 0 u8, or 1 u8, length u64, value |

use bytes::{Buf, Bytes};

use crate::group::wire::{Pieces, word};
use crate::ids::Revision;
use crate::node::cores::message::{Digest, DigestMessage, DigestShard, RepairMessage};

pub(super) fn put_digest(out: &mut Pieces, token: u64, message: DigestMessage) {
    out.put_head(super::DIGEST, &[token]);
    match message {
        DigestMessage::Ask(check, ask) => {
            let words = [check, ask.since as u64, ask.revision as u64];
            out.put_head(u8::from(ask.is_paced), &words);
        }
        DigestMessage::Pending => out.put_head(2, &[]),
        DigestMessage::Done(None) => out.put_head(3, &[]),
        DigestMessage::Done(Some(Digest { keys, history })) => match history {
            None => out.put_head(4, &[keys]),
            Some(history) => out.put_head(5, &[keys, history]),
        },
    }
}

pub(super) fn read_digest(from: &mut Bytes) -> Option<DigestMessage> {
    Some(match from.try_get_u8().ok()? {
        kind @ (0 | 1) => DigestMessage::Ask(
            word(from)?,
            DigestShard {
                since: word(from)? as i64,
                revision: word(from)? as i64,
                is_paced: kind == 1,
            },
        ),
        2 => DigestMessage::Pending,
        3 => DigestMessage::Done(None),
        kind @ (4 | 5) => DigestMessage::Done(Some(Digest {
            keys: word(from)?,
            history: if kind == 5 { Some(word(from)?) } else { None },
        })),
        _ => return None,
    })
}

pub(super) fn put_repair(out: &mut Pieces, shard: u16, token: u64, message: &RepairMessage) {
    out.put_head(super::REPAIR, &[]);
    out.open.extend_from_slice(&shard.to_le_bytes());
    out.put_words(&[token]);
    match message {
        RepairMessage::Ask(names) => {
            out.put_head(0, &[]);
            for (key, at) in names {
                out.put_words(&[at.main as u64, at.sub as u64, key.len() as u64]);
                out.put(key.clone());
            }
        }
        RepairMessage::Reply(values) => {
            out.put_head(1, &[]);
            for value in values {
                let len = value.as_ref().map(|value| value.len() as u64);
                out.put_head(u8::from(len.is_some()), len.as_slice());
                out.put(value.clone().unwrap_or_default());
            }
        }
    }
}

pub(super) fn read_repair(from: &mut Bytes) -> Option<RepairMessage> {
    let mut message = match from.try_get_u8().ok()? {
        0 => RepairMessage::Ask(Vec::new()),
        1 => RepairMessage::Reply(Vec::new()),
        _ => return None,
    };
    // The caller rejects a message that has more.
    for _ in 0..crate::limits::STEP_KEYS {
        match &mut message {
            _ if from.is_empty() => break,
            RepairMessage::Ask(names) => {
                let revision = Revision::new(word(from)? as i64, word(from)? as i64);
                names.push((read_bytes(from)?, revision));
            }
            RepairMessage::Reply(values) => values.push(match from.get_u8() {
                0 => None,
                1 => Some(read_bytes(from)?),
                _ => return None,
            }),
        }
    }
    Some(message)
}

fn read_bytes(from: &mut Bytes) -> Option<Bytes> {
    let len = usize::try_from(word(from)?).ok()?;
    (len <= from.len()).then(|| from.split_to(len))
}
