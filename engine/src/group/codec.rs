//! Encodes a group's entries, votes, truncations and purges as WAL frames. The frame header carries
//! the group, term and index.
//!
//! | kind | payload |
//! |---|---|
//! | 1 entry, normal | the batch |
//! | 2 entry, blank | none |
//! | 3 entry, membership | see `put_members`; above group 0 it names founders and reads as blank |
//! | 4 vote | term in the header; member u64, and a u8: 1 if that member is known to have won |
//! | 5 truncated | none: entries above the frame's index are void |
//! | 6 purged | none: entries up to the frame's index are in a checkpoint |
//! | 7 | written by early versions; ignored |
//! | 8 emptied | none: all entries are void, including index 0 |
//! | 9 entry, voters | the membership of a group above 0, without attributes |
//!
//! Numbers are little-endian.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::format::manifest::LogPosition;
use crate::format::rope::Rope;
use crate::group::types::{Entry, LogId, Members, Payload, Peer, Vote};
use crate::ids::{GroupId, MemberId};
use crate::wal::FrameHead;

/// An entry with a batch.
pub const NORMAL: u8 = 1;
pub const BLANK: u8 = 2;
pub const MEMBERSHIP: u8 = 3;
pub const VOTE: u8 = 4;
/// Drops the entries above the frame's index.
pub const TRUNCATED: u8 = 5;
/// A checkpoint covers the entries up to the frame's index.
pub const PURGED: u8 = 6;
/// The commit position, written only by early versions.
pub const COMMITTED: u8 = 7;
/// Drops all entries.
pub const EMPTIED: u8 = 8;
/// The membership of a group above 0.
pub const VOTERS: u8 = 9;

/// Precedes such a membership in a checkpoint. Format 2 put an outdated one there, without it.
const VOTERS_MARK: [u8; 4] = [0xff; 4];

/// Size of a vote's payload.
pub const VOTE_BYTES: usize = 9;

/// Encodes an entry as a frame header and payload.
pub fn entry_frame(group: GroupId, entry: &Entry) -> (FrameHead, Rope) {
    let (kind, payload) = match &entry.payload {
        Payload::Batch(batch) => (NORMAL, batch.clone()),
        Payload::Blank => (BLANK, Rope::default()),
        Payload::Members(members) if group.0 == 0 => (MEMBERSHIP, put_members(members).into()),
        Payload::Members(members) => (VOTERS, put_members(members).into()),
    };
    (head(group, kind, entry.id), payload)
}

pub fn head(group: GroupId, kind: u8, at: LogId) -> FrameHead {
    FrameHead {
        group,
        kind,
        term: at.term,
        index: at.index,
    }
}

/// The frame header that truncates the log after `last`, or empties it if `None`. Emptying needs
/// its own kind, because term 0 and index 0 identify the first entry.
pub fn truncation(group: GroupId, last: Option<LogId>) -> FrameHead {
    match last {
        Some(last) => head(group, TRUNCATED, last),
        None => head(group, EMPTIED, LogId::default()),
    }
}

/// Whether a frame of this kind carries an entry.
pub fn is_entry(kind: u8) -> bool {
    matches!(kind, NORMAL | BLANK | MEMBERSHIP | VOTERS)
}

/// Decodes an entry. Returns `None` if the frame is malformed or not an entry.
pub fn read_entry(head: &FrameHead, payload: Bytes) -> Option<Entry> {
    let payload = match head.kind {
        NORMAL => Payload::Batch(payload.into()),
        BLANK => Payload::Blank,
        MEMBERSHIP if head.group.0 > 0 => Payload::Blank,
        MEMBERSHIP | VOTERS => Payload::Members(Arc::new(read_members(payload)?)),
        _ => return None,
    };
    let id = LogId {
        term: head.term,
        index: head.index,
    };
    Some(Entry { id, payload })
}

/// Encodes a vote as a frame header and payload.
pub fn vote_frame(group: GroupId, vote: Vote) -> (FrameHead, [u8; VOTE_BYTES]) {
    let mut payload = [0; VOTE_BYTES];
    payload[..8].copy_from_slice(&vote.member.0.to_le_bytes());
    let head = FrameHead {
        group,
        kind: VOTE,
        term: vote.term,
        index: 0,
    };
    (head, payload)
}

/// Decodes a vote, and whether the candidate is known to have won.
pub fn read_vote(head: &FrameHead, payload: &[u8]) -> Option<(Vote, bool)> {
    let (member, won) = payload.split_first_chunk::<8>()?;
    let vote = Vote {
        term: head.term,
        member: MemberId(u64::from_le_bytes(*member)),
    };
    match won {
        [won @ (0 | 1)] => Some((vote, *won == 1)),
        _ => None,
    }
}

/// Encodes a membership. The fields are, in order:
///
/// - voter sets: count u32, then for each set a count u32 and ids u64
/// - members: count u32, then for each member id u64, name, peer URLs, client URLs
/// - version u64
/// - removed members: count u32, ids u64
/// - levels, u16 each: the cluster's, the downgrade target, then one per member
/// - only if there are any or a lineage follows, the pending voters: count u32, ids u64
/// - only if it is known, the lineage u64
///
/// Strings and lists have a u32 length prefix. Records from early versions end before the version
/// or before the levels.
pub fn put_members(members: &Members) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u32_le(members.voters.len() as u32);
    for voters in &members.voters {
        put_ids(&mut out, voters);
    }
    out.put_u32_le(members.peers.len() as u32);
    for (id, peer) in &members.peers {
        out.put_u64_le(id.0);
        put_text(&mut out, &peer.name);
        for urls in [&peer.peer_urls, &peer.client_urls] {
            out.put_u32_le(urls.len() as u32);
            urls.iter().for_each(|url| put_text(&mut out, url));
        }
    }
    out.put_u64_le(members.version);
    put_ids(&mut out, &members.removed);
    let levels = members.peers.values().map(|peer| peer.level);
    let levels = [members.level, members.downgrade].into_iter().chain(levels);
    levels.for_each(|level| out.put_u16_le(level));
    if !members.pending_voters.is_empty() || members.lineage != 0 {
        put_ids(&mut out, &members.pending_voters);
    }
    if members.lineage != 0 {
        out.put_u64_le(members.lineage);
    }
    out.freeze()
}

/// Decodes a membership. Returns `None` if it is malformed.
pub fn read_members(mut from: Bytes) -> Option<Members> {
    let mut members = Members::default();
    for _ in 0..from.try_get_u32_le().ok()? {
        members.voters.push(take_ids(&mut from)?);
    }
    for _ in 0..from.try_get_u32_le().ok()? {
        let id = from.try_get_u64_le().ok()?;
        let name = take_text(&mut from)?;
        let peer_urls = take_texts(&mut from)?;
        let client_urls = take_texts(&mut from)?;
        let peer = Peer {
            name,
            peer_urls,
            client_urls,
            level: 0,
        };
        members.peers.insert(MemberId(id), peer);
    }
    if from.has_remaining() {
        members.version = from.try_get_u64_le().ok()?;
        members.removed = take_ids(&mut from)?;
    }
    if from.has_remaining() {
        members.level = from.try_get_u16_le().ok()?;
        members.downgrade = from.try_get_u16_le().ok()?;
        for peer in members.peers.values_mut() {
            peer.level = from.try_get_u16_le().ok()?;
        }
    }
    if from.has_remaining() {
        members.pending_voters = take_ids(&mut from)?;
        if from.has_remaining() || members.pending_voters.is_empty() {
            members.lineage = from.try_get_u64_le().ok()?;
        }
    }
    let mut voters = members
        .voters
        .iter()
        .flatten()
        .chain(&members.pending_voters);
    let is_whole = voters.all(|id| members.peers.contains_key(id)) && !from.has_remaining();
    is_whole.then_some(members)
}

/// Encodes a group's membership for a checkpoint.
pub fn put_checkpointed(group: GroupId, members: &Members) -> Vec<u8> {
    let mark: &[u8] = if group.0 == 0 { &[] } else { &VOTERS_MARK };
    [mark, &put_members(members)].concat()
}

/// Decodes a group's membership in a checkpoint, if it has one of its own.
pub fn read_checkpointed(group: GroupId, image: &[u8]) -> Option<Members> {
    let mark: &[u8] = if group.0 == 0 { &[] } else { &VOTERS_MARK };
    read_members(Bytes::copy_from_slice(image.strip_prefix(mark)?))
}

fn put_ids(out: &mut BytesMut, ids: &BTreeSet<MemberId>) {
    out.put_u32_le(ids.len() as u32);
    ids.iter().for_each(|id| out.put_u64_le(id.0));
}

fn take_ids(from: &mut Bytes) -> Option<BTreeSet<MemberId>> {
    let count = from.try_get_u32_le().ok()?;
    (0..count)
        .map(|_| from.try_get_u64_le().ok().map(MemberId))
        .collect()
}

fn put_text(out: &mut BytesMut, text: &str) {
    out.put_u32_le(text.len() as u32);
    out.put_slice(text.as_bytes());
}

fn take_text(from: &mut Bytes) -> Option<String> {
    let len = from.try_get_u32_le().ok()? as usize;
    if from.remaining() < len {
        return None;
    }
    String::from_utf8(from.split_to(len).to_vec()).ok()
}

fn take_texts(from: &mut Bytes) -> Option<Vec<String>> {
    let count = from.try_get_u32_le().ok()?;
    (0..count).map(|_| take_text(from)).collect()
}

/// The log id of a manifest's position.
pub fn position(at: &LogPosition) -> LogId {
    LogId {
        term: at.term,
        index: at.index,
    }
}

/// The form in which a manifest or a witness stores the log id `at`.
pub fn stored(at: LogId) -> LogPosition {
    LogPosition {
        term: at.term,
        node: 0,
        index: at.index,
    }
}

#[cfg(test)]
mod tests;
