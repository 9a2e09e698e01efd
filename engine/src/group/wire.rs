//! Wire format of a group's messages. The tag is followed by the group, a u16. Integers are
//! little-endian, and u64 unless marked.
//!
//! | tag | message | fields |
//! |---|---|---|
//! | 1 | append | token, number, head; entries |
//! | 2 | appended | token, number, term, outcome |
//! | 3 | heartbeat | token, head |
//! | 4 | heard | token, term, outcome, is whole u8 |
//! | 5 | ask heartbeat | |
//! | 6 | ask vote | token, term, kind, last entry |
//! | 7 | voted | token, kind, is granted u8, ballot, last entry |
//! | 8 | ask end | token |
//! | 9 | end | token, term, last entry, is whole u8, may campaign u8 |
//! | 10 | campaign | reign, term, the membership as in the log |
//! | 11 | take over | term, last entry |
//! | 12 | commit | head |
//!
//! | field | encoding |
//! |---|---|
//! | last entry | u8 0 for none, or 1 with term and index |
//! | head | term, the entry before, the last committed entry |
//! | entry | term, kind u8 as in `codec`, length u32, payload |
//! | outcome | u8 0 accepted, 1 lacks with term and index, 2 refused with a ballot |
//! | ballot | term, member, has won u8 |
//! | kind | u8 0 pre-vote, 1 election, 2 transfer with the reign |

use std::mem::take;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use smallvec::SmallVec;

use super::codec;
use super::message::{Head, LogEnd, LogMessage, Outcome, VoteKind};
use super::raft::Ballot;
use super::types::{Entry, LogId, Vote};
use crate::ids::{GroupId, MemberId};

/// Payloads of at least this size are referenced rather than copied.
pub const PIECE_BYTES: usize = 4 << 10;

/// Larger terms and indexes are refused, so that counting on from them cannot overflow.
const COUNT_MAX: u64 = 1 << 63;

/// Most messages are one buffer, or a head and a batch.
pub type Buffers = SmallVec<Bytes, 2>;

/// Buffers to be sent in order.
#[derive(Debug)]
pub struct Pieces {
    done: Buffers,
    pub open: BytesMut,
}

impl Default for Pieces {
    fn default() -> Self {
        Self {
            done: Buffers::new(),
            open: BytesMut::with_capacity(512),
        }
    }
}

impl Pieces {
    pub fn put(&mut self, bytes: Bytes) {
        if bytes.len() < PIECE_BYTES {
            return self.open.put_slice(&bytes);
        }
        self.done.push(self.open.split().freeze());
        self.done.push(bytes);
    }

    pub fn put_head(&mut self, tag: u8, words: &[u64]) {
        self.open.put_u8(tag);
        self.put_words(words);
    }

    pub fn put_words(&mut self, words: &[u64]) {
        words.iter().for_each(|word| self.open.put_u64_le(*word));
    }

    pub fn finish(mut self) -> Buffers {
        if !self.open.is_empty() {
            self.done.push(self.open.freeze());
        }
        self.done
    }

    fn begin(&mut self, tag: u8, group: GroupId, words: &[u64]) -> &mut Self {
        self.open.put_u8(tag);
        self.open.put_u16_le(group.0);
        self.put_words(words);
        self
    }

    fn flag(&mut self, flag: bool) -> &mut Self {
        self.open.put_u8(flag.into());
        self
    }

    fn last(&mut self, last: Option<LogId>) -> &mut Self {
        match last {
            Some(last) => self.put_head(1, &[last.term, last.index]),
            None => self.put_head(0, &[]),
        }
        self
    }

    fn head(&mut self, head: Head) -> &mut Self {
        self.put_words(&[head.term]);
        self.last(head.after).last(head.committed)
    }

    fn ballot(&mut self, ballot: Ballot) -> &mut Self {
        self.put_words(&[ballot.leader_id.term, ballot.leader_id.member.0]);
        self.flag(ballot.committed)
    }

    fn outcome(&mut self, outcome: Outcome) -> &mut Self {
        match outcome {
            Outcome::Accepted => self.last(None),
            Outcome::Lacks(id) => self.last(Some(id)),
            Outcome::Refused(ballot) => {
                self.put_head(2, &[]);
                self.ballot(ballot)
            }
        }
    }

    fn kind(&mut self, kind: VoteKind) -> &mut Self {
        match kind {
            VoteKind::PreVote => self.put_head(0, &[]),
            VoteKind::Election => self.put_head(1, &[]),
            VoteKind::Transfer(reign) => self.put_head(2, &[reign]),
        }
        self
    }

    fn entries(&mut self, group: GroupId, entries: &[Entry]) -> &mut Self {
        for entry in entries {
            let (head, payload) = codec::entry_frame(group, entry);
            self.put_words(&[head.term]);
            self.open.put_u8(head.kind);
            self.open.put_u32_le(payload.len() as u32);
            payload.for_each(|piece| self.put(piece));
        }
        self
    }
}

/// Encodes a message of `group`.
#[rustfmt::skip]
pub fn put(out: &mut Pieces, group: GroupId, message: &LogMessage) {
    match *message {
        LogMessage::Append { token, number, head, ref entries } => {
            out.begin(1, group, &[token, number]).head(head).entries(group, entries)
        }
        LogMessage::Appended { token, number, term, outcome } => {
            out.begin(2, group, &[token, number, term]).outcome(outcome)
        }
        LogMessage::Heartbeat { token, head } => out.begin(3, group, &[token]).head(head),
        LogMessage::Heard { token, term, outcome, is_whole } => {
            out.begin(4, group, &[token, term]).outcome(outcome).flag(is_whole)
        }
        LogMessage::AskHeartbeat => out.begin(5, group, &[]),
        LogMessage::AskVote { token, kind, term, last } => {
            out.begin(6, group, &[token, term]).kind(kind).last(last)
        }
        LogMessage::Voted { token, kind, is_granted, ballot, last } => {
            out.begin(7, group, &[token]).kind(kind).flag(is_granted).ballot(ballot).last(last)
        }
        LogMessage::AskEnd { token } => out.begin(8, group, &[token]),
        LogMessage::End { token, end: LogEnd { last, term, is_whole, may_campaign } } => {
            out.begin(9, group, &[token, term]).last(last).flag(is_whole).flag(may_campaign)
        }
        LogMessage::Campaign { reign, term, ref members } => {
            out.begin(10, group, &[reign, term]).put(codec::put_members(members));
            out
        }
        LogMessage::TakeOver { term, last } => out.begin(11, group, &[term]).last(last),
        LogMessage::Commit(head) => out.begin(12, group, &[]).head(head),
    };
}

/// Decodes the fields of a message of `group`. Returns `None` if they are malformed.
pub fn read(tag: u8, group: GroupId, from: &mut Bytes) -> Option<LogMessage> {
    Some(match tag {
        1 => read_append(group, from)?,
        2 => LogMessage::Appended {
            token: word(from)?,
            number: word(from)?,
            term: count(from)?,
            outcome: outcome(from)?,
        },
        3 => LogMessage::Heartbeat {
            token: word(from)?,
            head: head(from)?,
        },
        4 => LogMessage::Heard {
            token: word(from)?,
            term: count(from)?,
            outcome: outcome(from)?,
            is_whole: flag(from)?,
        },
        5 => LogMessage::AskHeartbeat,
        6 => LogMessage::AskVote {
            token: word(from)?,
            term: count(from)?,
            kind: kind(from)?,
            last: last(from)?,
        },
        7 => LogMessage::Voted {
            token: word(from)?,
            kind: kind(from)?,
            is_granted: flag(from)?,
            ballot: ballot(from)?,
            last: last(from)?,
        },
        8 => LogMessage::AskEnd { token: word(from)? },
        9 => LogMessage::End {
            token: word(from)?,
            end: LogEnd {
                term: count(from)?,
                last: last(from)?,
                is_whole: flag(from)?,
                may_campaign: flag(from)?,
            },
        },
        10 => LogMessage::Campaign {
            reign: count(from)?,
            term: count(from)?,
            members: Arc::new(codec::read_members(take(from))?),
        },
        11 => LogMessage::TakeOver {
            term: count(from)?,
            last: last(from)?,
        },
        12 => LogMessage::Commit(head(from)?),
        _ => return None,
    })
}

/// Refuses entries whose terms fall or exceed the leader's, which openraft takes for granted.
fn read_append(group: GroupId, from: &mut Bytes) -> Option<LogMessage> {
    let (token, number, head) = (word(from)?, word(from)?, head(from)?);
    let (mut entries, mut before) = (Vec::new(), head.after);
    while from.has_remaining() {
        let terms = before.map_or(0, |before| before.term)..=head.term;
        let term = word(from).filter(|term| terms.contains(term))?;
        let index = LogId::len(before);
        let (id, kind) = (LogId { term, index }, from.try_get_u8().ok()?);
        let len = from.try_get_u32_le().ok()? as usize;
        let payload = (len <= from.remaining()).then(|| from.split_to(len))?;
        entries.push(codec::read_entry(&codec::head(group, kind, id), payload)?);
        before = Some(id);
    }
    Some(LogMessage::Append {
        token,
        number,
        head,
        entries,
    })
}

pub fn word(from: &mut Bytes) -> Option<u64> {
    from.try_get_u64_le().ok()
}

fn count(from: &mut Bytes) -> Option<u64> {
    word(from).filter(|count| *count < COUNT_MAX)
}

fn flag(from: &mut Bytes) -> Option<bool> {
    let flag = from.try_get_u8().ok();
    flag.filter(|flag| *flag < 2).map(|flag| flag == 1)
}

pub fn log_id(from: &mut Bytes) -> Option<LogId> {
    let (term, index) = (count(from)?, count(from)?);
    Some(LogId { term, index })
}

fn last(from: &mut Bytes) -> Option<Option<LogId>> {
    match flag(from)? {
        true => log_id(from).map(Some),
        false => Some(None),
    }
}

fn head(from: &mut Bytes) -> Option<Head> {
    let head = Head {
        term: count(from)?,
        after: last(from)?,
        committed: last(from)?,
    };
    let newest = head.after.max(head.committed);
    newest.is_none_or(|it| it.term <= head.term).then_some(head)
}

fn ballot(from: &mut Bytes) -> Option<Ballot> {
    let (term, member) = (count(from)?, word(from)?);
    Some(Ballot {
        leader_id: Vote {
            term,
            member: MemberId(member),
        },
        committed: flag(from)?,
    })
}

fn outcome(from: &mut Bytes) -> Option<Outcome> {
    match from.try_get_u8().ok()? {
        0 => Some(Outcome::Accepted),
        1 => log_id(from).map(Outcome::Lacks),
        2 => ballot(from).map(Outcome::Refused),
        _ => None,
    }
}

fn kind(from: &mut Bytes) -> Option<VoteKind> {
    match from.try_get_u8().ok()? {
        0 => Some(VoteKind::PreVote),
        1 => Some(VoteKind::Election),
        2 => count(from).map(VoteKind::Transfer),
        _ => None,
    }
}
