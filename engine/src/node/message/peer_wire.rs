//! Wire format of peer messages. The enclosing frame provides the length and checksum. Integers are
//! little-endian. In log messages (16 to 19) a u16 shard precedes the term.
//!
//! | tag | message | fields after the tag |
//! |---|---|---|
//! | 1 to 8 | election, in the order of [`raft::Message`] | term, operand, members: u64; ends |
//! | 16 | fetch | term u64, log end: term u64, length u64 |
//! | 17 | entries | term u64, preceding position: term u64, length u64; committed u64; entries |
//! | 18 | has | term u64, length u64, committed u64, counts u8 |
//! | 19 | apart | term u64, after u64, retry position: term u64, length u64 |
//! | 32 | read revision | token u64, recovers u8 |
//! | 33 | revision | token u64, revision i64, index u64; if recovering, u64 commits per log |
//! | 34 | member | the sender only, in the log's membership encoding (`group/codec.rs`) |
//! | 35 | ask begun | |
//! | 36 | begun | flags u8: 1 cluster has started, 2 receiver has served, 4 is a newcomer |
//! | 37 | needs checkpoint | |
//! | 38 | read checkpoint | token, generation, offset: u64; file: kind u8, shard u16, number u32 |
//! | 39 | checkpoint part | token, generation, run: u64; contents |
//! | 40 | members | the membership, encoded as in the log |
//! | 41 | ask members | |
//! | 42 | checkpoint ended | token u64, outcome u8: 0 failed, 1 copied, 2 needless |
//!
//! Only `Voted` carries the log ends: a u64 term and a u64 length per log.
//!
//! An entry is a u64 term, a u8 kind as in the log (see `group/codec.rs`), a u32 length and the
//! payload.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use raft::{Ack, Message as Election, Position, Window};

use super::{CheckpointFile, JoinReply, PeerMessage};
use crate::group::codec;
use crate::group::message::LogMessage;
use crate::group::types::{Entry, Members};
use crate::ids::{GroupId, ShardId};
use crate::node::transfers::Outcome;
use crate::wal::FrameHead;

/// Payloads of at least this size are referenced rather than copied.
const PIECE_BYTES: usize = 4 << 10;

const FETCH: u8 = 16;
const ENTRIES: u8 = 17;
const HAS: u8 = 18;
const APART: u8 = 19;
const READ_REVISION: u8 = 32;
const REVISION: u8 = 33;
const MEMBER: u8 = 34;
const ASK_BEGUN: u8 = 35;
const BEGUN: u8 = 36;
const NEEDS_CHECKPOINT: u8 = 37;
const READ_CHECKPOINT: u8 = 38;
const CHECKPOINT_PART: u8 = 39;
const MEMBERS: u8 = 40;
const ASK_MEMBERS: u8 = 41;
const CHECKPOINT_ENDED: u8 = 42;

/// Buffers to be sent in order.
#[derive(Debug, Default)]
struct Pieces {
    done: Vec<Bytes>,
    open: BytesMut,
}

impl Pieces {
    fn put(&mut self, bytes: Bytes) {
        if bytes.len() < PIECE_BYTES {
            return self.open.put_slice(&bytes);
        }
        self.done.push(self.open.split().freeze());
        self.done.push(bytes);
    }

    fn put_head(&mut self, tag: u8, words: &[u64]) {
        self.open.put_u8(tag);
        for word in words {
            self.open.put_u64_le(*word);
        }
    }

    fn finish(mut self) -> Vec<Bytes> {
        if !self.open.is_empty() {
            self.done.push(self.open.freeze());
        }
        self.done
    }
}

/// Encodes a message as a list of buffers.
pub fn encode(message: &PeerMessage) -> Vec<Bytes> {
    let mut out = Pieces::default();
    match message {
        PeerMessage::Election(message) => put_election(&mut out.open, message),
        PeerMessage::Log(shard, message) => put_log(&mut out, *shard, message),
        PeerMessage::Member(peer) => {
            let members = Members {
                peers: BTreeMap::from([(0, (**peer).clone())]),
                ..Members::default()
            };
            out.open.put_u8(MEMBER);
            out.put(codec::put_members(&members));
        }
        PeerMessage::Members(members) => {
            out.open.put_u8(MEMBERS);
            out.put(codec::put_members(members));
        }
        PeerMessage::ReadRevision { token, recovers } => {
            out.open.put_u8(READ_REVISION);
            out.open.put_u64_le(*token);
            out.open.put_u8(u8::from(*recovers));
        }
        PeerMessage::Revision {
            token,
            revision,
            index,
            committed,
        } => {
            out.put_head(REVISION, &[*token, *revision as u64, *index]);
            committed.iter().for_each(|len| out.open.put_u64_le(*len));
        }
        PeerMessage::AskMembers => out.open.put_u8(ASK_MEMBERS),
        PeerMessage::AskBegun => out.open.put_u8(ASK_BEGUN),
        PeerMessage::Begun(reply) => {
            let flags = u8::from(reply.has_begun)
                | u8::from(reply.has_served) << 1
                | u8::from(reply.is_newcomer) << 2;
            out.open.put_slice(&[BEGUN, flags]);
        }
        PeerMessage::NeedsCheckpoint => out.open.put_u8(NEEDS_CHECKPOINT),
        PeerMessage::ReadCheckpoint {
            token,
            generation,
            file,
            offset,
        } => {
            out.put_head(READ_CHECKPOINT, &[*token, *generation, *offset]);
            put_file(&mut out.open, *file);
        }
        PeerMessage::CheckpointPart {
            token,
            generation,
            run,
            bytes,
        } => {
            out.put_head(CHECKPOINT_PART, &[*token, *generation, *run]);
            out.put(bytes.clone());
        }
        PeerMessage::CheckpointEnded { token, outcome } => {
            out.put_head(CHECKPOINT_ENDED, &[*token]);
            out.open.put_u8(*outcome as u8);
        }
    }
    out.finish()
}

fn put_election(out: &mut BytesMut, message: &Election) {
    let members = match message {
        Election::PreVote { members, .. } | Election::Vote { members, .. } => *members,
        _ => 0,
    };
    let (tag, term, operand) = match message {
        Election::PreVote { term, reach, .. } => (1, term, *reach),
        Election::PreVoted { term } => (2, term, 0),
        Election::Vote {
            term, takes_over, ..
        } => (3, term, u64::from(*takes_over)),
        Election::Voted { term, .. } => (4, term, 0),
        Election::Refused { term } => (5, term, 0),
        Election::Heartbeat { term, round } => (6, term, *round),
        Election::Heard { term, round } => (7, term, *round),
        Election::TakeOver { term } => (8, term, 0),
    };
    out.put_u8(tag);
    out.put_u64_le(*term);
    out.put_u64_le(operand);
    out.put_u64_le(members);
    if let Election::Voted { ends, .. } = message {
        ends.iter().for_each(|end| put_position(out, *end));
    }
}

fn put_file(out: &mut BytesMut, file: CheckpointFile) {
    let (tag, shard, number) = match file {
        CheckpointFile::Manifest => (0, ShardId(0), 0),
        CheckpointFile::Index(shard) => (1, shard, 0),
        CheckpointFile::Pages(shard, number) => (2, shard, number),
    };
    out.put_u8(tag);
    out.put_u16_le(shard.0);
    out.put_u32_le(number);
}

fn put_position(out: &mut BytesMut, at: Position) {
    out.put_u64_le(at.term);
    out.put_u64_le(at.len);
}

fn put_log(out: &mut Pieces, shard: ShardId, message: &LogMessage) {
    let (tag, term) = match message {
        LogMessage::Fetch { term, .. } => (FETCH, term),
        LogMessage::Entries { term, .. } => (ENTRIES, term),
        LogMessage::Has { term, .. } => (HAS, term),
        LogMessage::Apart { term, .. } => (APART, term),
    };
    out.open.put_u8(tag);
    out.open.put_u16_le(shard.0);
    out.open.put_u64_le(*term);
    match message {
        LogMessage::Fetch { end, .. } => put_position(&mut out.open, *end),
        LogMessage::Has { had, .. } => {
            out.open.put_u64_le(had.len);
            out.open.put_u64_le(had.committed);
            out.open.put_u8(had.counts.into());
        }
        LogMessage::Apart { after, retry, .. } => {
            out.open.put_u64_le(*after);
            put_position(&mut out.open, *retry);
        }
        LogMessage::Entries {
            window, entries, ..
        } => {
            put_position(&mut out.open, window.after);
            out.open.put_u64_le(window.committed);
            for entry in entries {
                let (head, payload) = codec::entry_frame(shard.group(), entry);
                out.open.put_u64_le(head.term);
                out.open.put_u8(head.kind);
                out.open.put_u32_le(payload.len() as u32);
                out.put(payload);
            }
        }
    }
}

/// Decodes a message. Returns `None` if it is malformed.
pub fn decode(mut from: Bytes) -> Option<PeerMessage> {
    let from = &mut from;
    let message = match from.try_get_u8().ok()? {
        tag @ 1..=8 => PeerMessage::Election(read_election(tag, from)?),
        tag @ FETCH..=APART => {
            let shard = ShardId(from.try_get_u16_le().ok()?);
            PeerMessage::Log(shard, read_log(tag, shard.group(), from)?)
        }
        READ_REVISION => PeerMessage::ReadRevision {
            token: word(from)?,
            recovers: flag(from)?,
        },
        REVISION => PeerMessage::Revision {
            token: word(from)?,
            revision: word(from)? as i64,
            index: word(from)?,
            committed: std::iter::from_fn(|| word(from)).collect(),
        },
        ASK_MEMBERS => PeerMessage::AskMembers,
        ASK_BEGUN => PeerMessage::AskBegun,
        BEGUN => {
            let flags = from.try_get_u8().ok().filter(|flags| *flags < 8)?;
            PeerMessage::Begun(JoinReply {
                has_begun: flags & 1 != 0,
                has_served: flags & 2 != 0,
                is_newcomer: flags & 4 != 0,
            })
        }
        MEMBER => {
            let mut members = codec::read_members(std::mem::take(from))?;
            PeerMessage::Member(Box::new(members.peers.remove(&0)?))
        }
        MEMBERS => PeerMessage::Members(Box::new(codec::read_members(std::mem::take(from))?)),
        NEEDS_CHECKPOINT => PeerMessage::NeedsCheckpoint,
        READ_CHECKPOINT => PeerMessage::ReadCheckpoint {
            token: word(from)?,
            generation: word(from)?,
            offset: word(from)?,
            file: read_file(from)?,
        },
        CHECKPOINT_ENDED => PeerMessage::CheckpointEnded {
            token: word(from)?,
            outcome: match from.try_get_u8().ok()? {
                0 => Outcome::Failed,
                1 => Outcome::Copied,
                2 => Outcome::Needless,
                _ => return None,
            },
        },
        CHECKPOINT_PART => PeerMessage::CheckpointPart {
            token: word(from)?,
            generation: word(from)?,
            run: word(from)?,
            bytes: std::mem::take(from),
        },
        _ => return None,
    };
    (!from.has_remaining()).then_some(message)
}

fn read_file(from: &mut Bytes) -> Option<CheckpointFile> {
    let tag = from.try_get_u8().ok()?;
    let shard = ShardId(from.try_get_u16_le().ok()?);
    let number = from.try_get_u32_le().ok()?;
    match tag {
        0 => Some(CheckpointFile::Manifest),
        1 => Some(CheckpointFile::Index(shard)),
        2 => Some(CheckpointFile::Pages(shard, number)),
        _ => None,
    }
}

fn word(from: &mut Bytes) -> Option<u64> {
    from.try_get_u64_le().ok()
}

fn flag(from: &mut Bytes) -> Option<bool> {
    let flag = from.try_get_u8().ok();
    flag.filter(|flag| *flag < 2).map(|flag| flag == 1)
}

fn position(from: &mut Bytes) -> Option<Position> {
    let (term, len) = (word(from)?, word(from)?);
    Some(Position { term, len })
}

fn read_election(tag: u8, from: &mut Bytes) -> Option<Election> {
    let (term, operand, members) = (word(from)?, word(from)?, word(from)?);
    Some(match tag {
        1 => Election::PreVote {
            term,
            reach: operand,
            members,
        },
        2 => Election::PreVoted { term },
        3 => Election::Vote {
            term,
            takes_over: operand == 1,
            members,
        },
        4 => {
            let mut ends = Vec::new();
            while from.has_remaining() {
                ends.push(position(from)?);
            }
            Election::Voted { term, ends }
        }
        5 => Election::Refused { term },
        6 => Election::Heartbeat {
            term,
            round: operand,
        },
        7 => Election::Heard {
            term,
            round: operand,
        },
        _ => Election::TakeOver { term },
    })
}

fn read_log(tag: u8, group: GroupId, from: &mut Bytes) -> Option<LogMessage> {
    let term = word(from)?;
    Some(match tag {
        FETCH => LogMessage::Fetch {
            term,
            end: position(from)?,
        },
        HAS => LogMessage::Has {
            term,
            had: Ack {
                len: word(from)?,
                committed: word(from)?,
                counts: flag(from)?,
            },
        },
        APART => LogMessage::Apart {
            term,
            after: word(from)?,
            retry: position(from)?,
        },
        _ => {
            let (after, committed) = (position(from)?, word(from)?);
            let mut entries = Vec::new();
            while from.has_remaining() {
                let index = after.len.checked_add(entries.len() as u64)?;
                entries.push(read_entry(group, index, from)?);
            }
            let window = Window {
                after,
                end: after.len.checked_add(entries.len() as u64)?,
                committed,
            };
            LogMessage::Entries {
                term,
                window,
                entries,
            }
        }
    })
}

fn read_entry(group: GroupId, index: u64, from: &mut Bytes) -> Option<Entry> {
    let term = word(from)?;
    let kind = from.try_get_u8().ok()?;
    let len = from.try_get_u32_le().ok()? as usize;
    if len > from.remaining() {
        return None;
    }
    let head = FrameHead {
        group,
        kind,
        term,
        index,
    };
    codec::read_entry(&head, from.split_to(len))
}

#[cfg(test)]
mod tests;
