//! Wire format of peer messages. The enclosing frame provides the length and checksum. Integers are
//! little-endian. The tags below 32 are those of `group/wire.rs`, and a u16 shard follows them.
//!
//! | tag | message | fields after the tag |
//! |---|---|---|
//! | 32 | read revision | token u64, shard u16, and optionally a term u64 |
//! | 33 | revision | token u64, revision i64, index u64, shard u16 |
//! | 34 | member | the sender only, in the log's membership encoding (`group/codec.rs`) |
//! | 35 | ask begun | |
//! | 36 | begun | flags u8: 1 cluster has started, 2 receiver has served |
//! | 37 | needs checkpoint | |
//! | 38 | read checkpoint | token, generation, offset: u64; file: kind u8, shard u16, number u32 |
//! | 39 | checkpoint part | token, generation, run: u64; contents |
//! | 40 | members | the membership, encoded as in the log |
//! | 41 | ask members | |
//! | 42 | checkpoint ended | token u64, outcome u8: 0 failed, 1 copied, 2 needless |
//! | 43 | checkpoint busy | |
//! | 44 | ask admission | run u64 |
//! | 45 | admission | run u64; for each log a term and an index, u64 |
//! | 46 | checkpoint sent | token u64 |
//! | 47 | digest | token u64; see `peer_wire/checks.rs` |
//! | 48 | repair | shard u16, token u64; see there |
//! | 49 | lacks memory | |
//! | 50 | standing | since protocol 8; see `format/standing.rs` |
//! | 51 | went back | since protocol 8; process u64 |
//! | 52 | close writes | since protocol 8; token, epoch, sender, number: u64 |
//!
//! Released members speak this layout, so `prost` or `rkyv` would be a second codec.

mod checks;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{CheckpointFile, JoinReply, PeerMessage};
use crate::format::standing::Standing;
use crate::group::codec;
use crate::group::raft::NOBODY;
use crate::group::types::{LogId, Members};
use crate::group::wire::{self, Pieces, word};
use crate::ids::{Epoch, ShardId, WriteId};
use crate::node::cores::transfers::Outcome;
use crate::request::origin::Origin;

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
const CHECKPOINT_BUSY: u8 = 43;
const ASK_ADMISSION: u8 = 44;
const ADMISSION: u8 = 45;
const CHECKPOINT_SENT: u8 = 46;
const DIGEST: u8 = 47;
const REPAIR: u8 = 48;
const LACKS_MEMORY: u8 = 49;
const STANDING: u8 = 50;
const WENT_BACK: u8 = 51;
const CLOSE_WRITES: u8 = 52;

/// Encodes a message as a list of buffers.
pub fn encode(message: &PeerMessage) -> wire::Buffers {
    let mut out = Pieces::default();
    match message {
        PeerMessage::Log(shard, message) => wire::put(&mut out, shard.group(), message),
        PeerMessage::Digest(token, it) => checks::put_digest(&mut out, *token, *it),
        PeerMessage::Repair(shard, token, it) => checks::put_repair(&mut out, shard.0, *token, it),
        PeerMessage::Member(peer) => {
            let mut members = Members::default();
            members.peers.insert(NOBODY, (**peer).clone());
            put_members(&mut out, MEMBER, &members);
        }
        PeerMessage::Members(members) => put_members(&mut out, MEMBERS, members),
        PeerMessage::ReadRevision { shard, token, term } => {
            out.put_head(READ_REVISION, &[*token]);
            out.open.put_u16_le(shard.0);
            out.put_words(term.as_slice());
        }
        PeerMessage::Revision {
            shard,
            token,
            revision,
            index,
        } => {
            out.put_head(REVISION, &[*token, *revision as u64, *index]);
            out.open.put_u16_le(shard.0);
        }
        PeerMessage::AskAdmission { run } => out.put_head(ASK_ADMISSION, &[*run]),
        PeerMessage::Admission { run, barriers } => {
            out.put_head(ADMISSION, &[*run]);
            let put = |at: &LogId| out.put_words(&[at.term, at.index]);
            barriers.iter().for_each(put);
        }
        PeerMessage::CheckpointBusy => out.open.put_u8(CHECKPOINT_BUSY),
        PeerMessage::CheckpointSent { token } => out.put_head(CHECKPOINT_SENT, &[*token]),
        PeerMessage::LacksMemory => out.open.put_u8(LACKS_MEMORY),
        PeerMessage::Standing(standing) => {
            out.open.put_u8(STANDING);
            out.open.put_slice(&standing.encode());
        }
        PeerMessage::WentBack { process } => out.put_head(WENT_BACK, &[*process]),
        PeerMessage::CloseWrites { token, through } => {
            out.put_head(CLOSE_WRITES, &[*token]);
            put_origin(&mut out.open, *through);
        }
        PeerMessage::AskMembers => out.open.put_u8(ASK_MEMBERS),
        PeerMessage::AskBegun => out.open.put_u8(ASK_BEGUN),
        PeerMessage::Begun(reply) => {
            let flags = u8::from(reply.has_begun) | u8::from(reply.has_served) << 1;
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

fn put_members(out: &mut Pieces, tag: u8, members: &Members) {
    out.open.put_u8(tag);
    out.put(codec::put_members(members));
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

/// Appends an epoch, a sender and a number: u64.
pub fn put_origin(out: &mut impl BufMut, Origin { id, epoch }: Origin) {
    for word in [epoch.0, id.sender, id.number.get()] {
        out.put_u64_le(word);
    }
}

/// Consumes what [`put_origin`] has written. `None` if it is malformed.
pub fn read_origin(from: &mut Bytes) -> Option<Origin> {
    let (epoch, sender) = (Epoch(word(from)?), word(from)?);
    let number = word(from)?.try_into().ok()?;
    let id = WriteId::new(sender, number);
    Some(Origin { id, epoch })
}

fn read_shard(from: &mut Bytes) -> Option<ShardId> {
    from.try_get_u16_le().ok().map(ShardId)
}

/// Whether an encoded message is a [`PeerMessage::Standing`].
pub fn is_standing(message: &[u8]) -> bool {
    message.first() == Some(&STANDING)
}

/// Decodes a message. Returns `None` if it is malformed.
pub fn decode(mut from: Bytes) -> Option<PeerMessage> {
    let from = &mut from;
    let message = match from.try_get_u8().ok()? {
        tag @ ..READ_REVISION => {
            let shard = read_shard(from)?;
            PeerMessage::Log(shard, wire::read(tag, shard.group(), from)?)
        }
        READ_REVISION => PeerMessage::ReadRevision {
            token: word(from)?,
            shard: read_shard(from)?,
            term: word(from),
        },
        REVISION => PeerMessage::Revision {
            token: word(from)?,
            revision: word(from)? as i64,
            index: word(from)?,
            shard: read_shard(from)?,
        },
        DIGEST => PeerMessage::Digest(word(from)?, checks::read_digest(from)?),
        REPAIR => PeerMessage::Repair(read_shard(from)?, word(from)?, checks::read_repair(from)?),
        ASK_ADMISSION => PeerMessage::AskAdmission { run: word(from)? },
        ADMISSION => PeerMessage::Admission {
            run: word(from)?,
            barriers: read_barriers(from)?,
        },
        CHECKPOINT_BUSY => PeerMessage::CheckpointBusy,
        CHECKPOINT_SENT => PeerMessage::CheckpointSent { token: word(from)? },
        LACKS_MEMORY => PeerMessage::LacksMemory,
        STANDING => PeerMessage::Standing(Box::new(Standing::decode(&std::mem::take(from))?)),
        WENT_BACK => PeerMessage::WentBack {
            process: word(from)?,
        },
        CLOSE_WRITES => PeerMessage::CloseWrites {
            token: word(from)?,
            through: read_origin(from)?,
        },
        ASK_MEMBERS => PeerMessage::AskMembers,
        ASK_BEGUN => PeerMessage::AskBegun,
        BEGUN => {
            let flags = from.try_get_u8().ok().filter(|flags| *flags < 4)?;
            PeerMessage::Begun(JoinReply {
                has_begun: flags & 1 != 0,
                has_served: flags & 2 != 0,
            })
        }
        MEMBER => {
            let mut members = codec::read_members(std::mem::take(from))?;
            PeerMessage::Member(Box::new(members.peers.remove(&NOBODY)?))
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

fn read_barriers(from: &mut Bytes) -> Option<Vec<LogId>> {
    let mut barriers = Vec::new();
    while from.has_remaining() {
        barriers.push(wire::log_id(from)?);
    }
    Some(barriers)
}

#[cfg(test)]
mod tests;
