//! On-disk format of an MVCC page: a fixed header followed by an rkyv archive of records. Pages are
//! immutable. `mvcc/pages` validates a page once when loading it and then reads it in place.
//!
//! | offset | bytes | field (little endian) |
//! |---|---|---|
//! | 0 | 8 | magic `STOAPAGE` |
//! | 8 | 2 | format version, 1 |
//! | 10 | 1 | kind: 1 records, 2 one record larger than [`PAGE_BYTES`] |
//! | 11 | 1 | zero |
//! | 12 | 2 | shard |
//! | 14 | 2 | low half of the CRC32C of the member and the store, or zero |
//! | 16 | 4 | number of the page file |
//! | 20 | 4 | first block in the file |
//! | 24 | 4 | length of the page, blocks |
//! | 28 | 4 | length of the payload, bytes |
//! | 32 | 4 | records |
//! | 36 | 4 | CRC32C of everything behind this header, padding included |
//! | 40 | 8 | cluster |
//! | 48 | 8 | member |
//! | 56 | 4 | the store, or zero |
//! | 60 | 4 | CRC32C of bytes 0..60 |
//! | 64 | | payload: the archive, its root last |
//! | | | zeros up to the next block |
//!
//! The header records the page's location, which detects misdirected reads and writes. The archive
//! is little-endian with 32-bit relative pointers, 8-byte aligned. Its layout is part of the format
//! version and is pinned by a golden fixture.
//!
//! A release that writes format 4 copies a peer's page with its own member and the peer's store. So
//! the store counts only if the checksum at offset 14 matches.

use bytes::Bytes;
use rkyv::util::AlignedVec;
use rkyv::with::InlineAsBox;
use rkyv::{Archive, Serialize, rancor};

use super::checksum;
use super::fault::Fault;
use super::identity::Identity;
use super::raw::{put, u16_at, u32_at, u64_at};
use crate::env::prefetch::prefetch;
use crate::ids::{ShardId, StoreId};
use crate::limits::{BLOCK_BYTES, PAGE_BYTES, PAGE_BYTES_MIN};
use crate::memory::segments::{Segments, Usage};

pub const MAGIC: [u8; 8] = *b"STOAPAGE";
/// The format version that this build writes, and the newest that it reads.
pub const VERSION: u16 = 1;
pub const HEAD_BYTES: usize = 64;
/// Size of an archived record, excluding its key and value.
pub const RECORD_BYTES: usize = 56;
/// Capacity of a page of [`PAGE_BYTES`], as a sum of [`record_bytes`].
pub const PAGE_CAPACITY_BYTES: usize = PAGE_BYTES - HEAD_BYTES - TAIL_BYTES;

/// Space for the archive's root and for padding that aligns the record table.
const TAIL_BYTES: usize = 16;
const KIND_RECORDS: u8 = 1;
const KIND_LARGE: u8 = 2;
/// Alignment of page buffers; the archive itself needs 8.
const ALIGN: usize = 16;

const _: () = assert!(HEAD_BYTES.is_multiple_of(ALIGN));
const _: () = assert!(size_of::<ArchivedRecord<'static>>() == RECORD_BYTES);
const _: () = assert!(align_of::<ArchivedRecord<'static>>() <= ALIGN);
const _: () = assert!(size_of::<ArchivedBody<'static>>() + 8 <= TAIL_BYTES);

/// One version of a key, as stored in a page.
#[derive(Archive, Serialize, Clone, Copy, Debug)]
pub struct Record<'a> {
    #[rkyv(with = InlineAsBox)]
    pub key: &'a [u8],
    /// The transaction's revision.
    pub main: i64,
    /// Position within the transaction.
    pub sub: i64,
    /// Revision at which the key was most recently created.
    pub create_revision: i64,
    /// Number of puts since the key was created.
    pub version: i64,
    /// Lease, 0 for none.
    pub lease: i64,
    #[rkyv(with = InlineAsBox)]
    pub value: &'a [u8],
}

#[derive(Archive, Serialize)]
struct Body<'a> {
    #[rkyv(with = InlineAsBox)]
    records: &'a [Record<'a>],
}

/// Bytes that a record takes in a page.
pub fn record_bytes(key_len: usize, value_len: usize) -> usize {
    RECORD_BYTES + key_len + value_len
}

/// Whether a page with `bytes` of records should end before a record of `more` bytes.
pub fn is_full(bytes: usize, more: usize) -> bool {
    /// Up to 1/N of a page may be padding.
    const PADDING_PARTS: usize = 16;
    let used = HEAD_BYTES + bytes + TAIL_BYTES;
    let size = used.next_multiple_of(BLOCK_BYTES).max(PAGE_BYTES_MIN);
    let is_tight = used + more > size && size - used <= size / PADDING_PARTS;
    bytes > 0 && (is_tight || bytes + more > PAGE_CAPACITY_BYTES)
}

/// A page's owner and location, which its header must match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageLocation {
    pub identity: Identity,
    pub shard: ShardId,
    pub file: u32,
    /// First block in the file.
    pub block: u32,
}

impl PageLocation {
    /// Byte offset of the page in its file.
    pub fn offset(&self) -> u64 {
        u64::from(self.block) * BLOCK_BYTES as u64
    }
}

/// A serialized page that has no location, and therefore no header, yet.
pub struct PageDraft {
    /// It goes to the disk as it is.
    image: AlignedVec<BLOCK_BYTES>,
    payload_len: u32,
    records: u32,
}

impl PageDraft {
    /// Serializes `records`, which must be non-empty and in revision order. Only a single record
    /// may exceed [`PAGE_CAPACITY_BYTES`].
    pub fn new(records: &[Record<'_>]) -> Self {
        assert!(!records.is_empty(), "a page without records");
        let mut image = archive::<BLOCK_BYTES>(records);
        let payload_len = image.len() - HEAD_BYTES;
        image.resize(image.len().next_multiple_of(BLOCK_BYTES), 0);
        assert!(
            image.len() <= PAGE_BYTES || records.len() == 1,
            "page exceeds its size limit"
        );
        let payload_len = u32::try_from(payload_len).expect("a request is far below 4 GiB");
        Self {
            image,
            payload_len,
            records: records.len() as u32,
        }
    }

    pub fn blocks(&self) -> u32 {
        (self.image.len() / BLOCK_BYTES) as u32
    }

    /// Writes the header for `place` and returns the finished page.
    pub fn finish(mut self, place: &PageLocation) -> Page {
        let blocks = self.blocks();
        let large = self.image.len() > PAGE_BYTES;
        let crc = checksum::crc(0, &self.image[HEAD_BYTES..]);
        let head = &mut self.image[..HEAD_BYTES];
        put(head, 0, MAGIC);
        put(head, 8, VERSION.to_le_bytes());
        head[10] = if large { KIND_LARGE } else { KIND_RECORDS };
        put(head, 12, place.shard.0.to_le_bytes());
        put(head, 16, place.file.to_le_bytes());
        put(head, 20, place.block.to_le_bytes());
        put(head, 24, blocks.to_le_bytes());
        put(head, 28, self.payload_len.to_le_bytes());
        put(head, 32, self.records.to_le_bytes());
        put(head, 36, crc.to_le_bytes());
        sign_head(head, place.identity);
        Page {
            image: Bytes::from_owner(self.image),
            payload_len: self.payload_len as usize,
            records: self.records,
            is_whole: true,
        }
    }
}

/// A validated page header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageHead {
    /// Total length of the page.
    pub bytes: usize,
    kind: u8,
    payload_len: usize,
    records: u32,
    crc: u32,
}

impl PageHead {
    /// Parses and validates the header at the start of `bytes`, read from `place` in `path`.
    pub fn read(bytes: &[u8], path: &str, place: &PageLocation) -> Result<Self, Fault> {
        let bad = |what: &str| Fault::corrupt(path, place.offset(), what);
        let Some(head) = bytes.get(..HEAD_BYTES) else {
            return Err(bad("the file ends before the page"));
        };
        if head[..8] != MAGIC {
            return Err(bad("bad page magic number"));
        }
        if checksum::crc(0, &head[..60]) != u32_at(head, 60) {
            return Err(bad("page header checksum mismatch"));
        }
        let version = u16_at(head, 8);
        if version > VERSION {
            return Err(Fault::newer(path, version, VERSION));
        }
        owner_in(head).check(&place.identity, path)?;
        let at = (u16_at(head, 12), u32_at(head, 16), u32_at(head, 20));
        if at != (place.shard.0, place.file, place.block) {
            let (shard, file, block) = at;
            let what =
                format!("misplaced page: belongs to shard {shard}, file {file}, block {block}");
            return Err(bad(&what));
        }
        let head = Self {
            bytes: u32_at(head, 24) as usize * BLOCK_BYTES,
            kind: head[10],
            payload_len: u32_at(head, 28) as usize,
            records: u32_at(head, 32),
            crc: u32_at(head, 36),
        };
        let room = head.bytes.checked_sub(HEAD_BYTES);
        if room.is_none_or(|room| head.payload_len > room) || head.records == 0 {
            return Err(bad("invalid lengths in the page header"));
        }
        let large = head.bytes > PAGE_BYTES;
        if head.kind != if large { KIND_LARGE } else { KIND_RECORDS } {
            return Err(bad("unknown page type"));
        }
        Ok(head)
    }

    /// The owner that the header at the start of `bytes` names, if its checksum is right.
    pub fn owner(bytes: &[u8]) -> Option<Identity> {
        let head = bytes.get(..HEAD_BYTES)?;
        let is_sound = head[..8] == MAGIC && checksum::crc(0, &head[..60]) == u32_at(head, 60);
        is_sound.then(|| owner_in(head))
    }

    /// Rewrites this header in `image` so that the page belongs to `owner`, at the same location.
    /// Verifies the page checksum first, but does not validate the records.
    pub fn sign(
        &self,
        image: &mut [u8],
        path: &str,
        place: &PageLocation,
        owner: Identity,
    ) -> Result<(), Fault> {
        if checksum::crc(0, &image[HEAD_BYTES..]) != self.crc {
            return Err(Fault::corrupt(
                path,
                place.offset(),
                "page checksum mismatch",
            ));
        }
        sign_head(image, owner);
        Ok(())
    }
}

/// Completes a page's header with its owner and its checksum.
fn sign_head(head: &mut [u8], owner: Identity) {
    put(head, 40, owner.cluster.0.to_le_bytes());
    put(head, 48, owner.member.0.to_le_bytes());
    put(head, 56, owner.store.0.to_le_bytes());
    let check = if owner.store.0 == 0 {
        0
    } else {
        store_check(head)
    };
    put(head, 14, check.to_le_bytes());
    let head_crc = checksum::crc(0, &head[..60]);
    put(head, 60, head_crc.to_le_bytes());
}

fn owner_in(head: &[u8]) -> Identity {
    let member = Identity::new(u64_at(head, 40), u64_at(head, 48));
    match u16_at(head, 14) == store_check(head) {
        true => member.with_store(StoreId(u32_at(head, 56))),
        false => member,
    }
}

fn store_check(head: &[u8]) -> u16 {
    checksum::crc(0, &head[48..60]) as u16
}

/// A validated page. Clones share its buffer.
#[derive(Clone, Debug)]
pub struct Page {
    // Aligned to ALIGN, and its payload has passed rkyv's validation: `new`, `finish` and `trimmed`
    // are the only constructors, and `detached` and `copied_to` copy.
    image: Bytes,
    payload_len: usize,
    records: u32,
    is_whole: bool,
}

impl Page {
    /// Validates a whole page that was read from `place` in `path`.
    pub fn new(image: Bytes, path: &str, place: &PageLocation) -> Result<Self, Fault> {
        let head = PageHead::read(&image, path, place)?;
        let bad = |what: &str| Fault::corrupt(path, place.offset(), what);
        if image.len() != head.bytes {
            return Err(bad("the file ends inside the page"));
        }
        if checksum::crc(0, &image[HEAD_BYTES..]) != head.crc {
            return Err(bad("page checksum mismatch"));
        }
        let image = aligned(image);
        let payload = &image[HEAD_BYTES..HEAD_BYTES + head.payload_len];
        let body = rkyv::access::<ArchivedBody<'static>, rancor::Error>(payload)
            .map_err(|error| bad(&format!("invalid page records: {error}")))?;
        if body.records.len() != head.records as usize {
            return Err(bad("page record count mismatch"));
        }
        let revision = |r: &ArchivedRecord<'_>| (r.main.to_native(), r.sub.to_native());
        if !body.records.is_sorted_by(|a, b| revision(a) < revision(b)) {
            return Err(bad("page records out of order"));
        }
        Ok(Self {
            payload_len: head.payload_len,
            records: head.records,
            image,
            is_whole: true,
        })
    }

    /// A copy that keeps no larger buffer alive.
    #[must_use]
    pub fn detached(&self) -> Self {
        Self {
            image: aligned(Bytes::copy_from_slice(&self.image)),
            ..*self
        }
    }

    /// A copy in one of `segments`. See [`Segments::copy`].
    #[must_use]
    pub fn copied_to<Tag: Copy + Send + 'static>(
        &self,
        segments: &Segments<Tag>,
        tag: Tag,
        segment_bytes: impl FnOnce(Usage) -> usize,
    ) -> Self {
        Self {
            image: aligned(segments.copy(&self.image, tag, segment_bytes)),
            ..*self
        }
    }

    /// A copy for the cache, in which the records that `keeps` rejects by their slots have no key
    /// and no value. `None` if that is all of them.
    pub fn trimmed(&self, mut keeps: impl FnMut(u32, &Record<'_>) -> bool) -> Option<Self> {
        let mut records = Vec::from_iter((0..self.records).filter_map(|slot| self.record(slot)));
        let mut has_changed = false;
        for (slot, record) in (0..).zip(&mut records) {
            if !record.key.is_empty() && !keeps(slot, record) {
                (record.key, record.value, has_changed) = (&[], &[], true);
            }
        }
        records.iter().find(|it| !it.key.is_empty())?;
        if !has_changed {
            return Some(self.clone());
        }
        let image = archive::<ALIGN>(&records);
        Some(Self {
            payload_len: image.len() - HEAD_BYTES,
            image: Bytes::from_owner(image),
            records: self.records,
            is_whole: false,
        })
    }

    /// False once it is [trimmed](Self::trimmed).
    pub fn is_whole(&self) -> bool {
        self.is_whole
    }

    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.body()
            .iter()
            .map(|it| &*it.key)
            .filter(|it| !it.is_empty())
    }

    /// The bytes on the disk, if the page is whole.
    pub fn image(&self) -> &Bytes {
        &self.image
    }

    pub fn records(&self) -> u32 {
        self.records
    }

    pub fn record(&self, slot: u32) -> Option<Record<'_>> {
        let record = self.body().get(slot as usize)?;
        Some(Record {
            key: &record.key,
            main: record.main.to_native(),
            sub: record.sub.to_native(),
            create_revision: record.create_revision.to_native(),
            version: record.version.to_native(),
            lease: record.lease.to_native(),
            value: &record.value,
        })
    }

    /// The value of record `slot`: a slice of the page's buffer, which it keeps alive.
    pub fn value(&self, slot: u32) -> Option<Bytes> {
        Some(self.keep(self.value_ref(slot)?))
    }

    /// Converts `value`, a slice of this page, to `Bytes` that keep the page's buffer alive.
    #[inline]
    pub fn keep(&self, value: &[u8]) -> Bytes {
        self.image.slice_ref(value)
    }

    /// Begins to fetch where the value of record `slot` lies.
    #[inline]
    pub fn prefetch_record(&self, slot: u32) {
        let record = self.body().get(slot as usize);
        record.inspect(|it| prefetch(&it.value));
    }

    #[inline]
    pub fn value_ref(&self, slot: u32) -> Option<&[u8]> {
        Some(&self.body().get(slot as usize)?.value)
    }

    #[inline]
    fn body(&self) -> &[ArchivedRecord<'static>] {
        let payload = &self.image[HEAD_BYTES..HEAD_BYTES + self.payload_len];
        // SAFETY: `PageDraft::finish` and `Page::trimmed` take a payload that rkyv has just
        // written, and `Page::new` has validated this very payload. `Bytes` is immutable and its
        // buffer is aligned to ALIGN in all three, more than the archive needs.
        let body = unsafe { rkyv::access_unchecked::<ArchivedBody<'static>>(payload) };
        &body.records
    }
}

/// `records` behind a blank header, in a buffer whose address and capacity are multiples of `N`.
fn archive<const N: usize>(records: &[Record<'_>]) -> AlignedVec<N> {
    let bytes: usize = records
        .iter()
        .map(|r| record_bytes(r.key.len(), r.value.len()))
        .sum();
    let mut image =
        AlignedVec::with_capacity((HEAD_BYTES + bytes + TAIL_BYTES).next_multiple_of(N));
    image.resize(HEAD_BYTES, 0);
    rkyv::api::high::to_bytes_in::<_, rancor::Error>(&Body { records }, image)
        .expect("writing to memory does not fail")
}

/// Aligns `image` for the archive, copying it only if necessary.
fn aligned(image: Bytes) -> Bytes {
    if image.as_ptr().addr().is_multiple_of(ALIGN) {
        return image;
    }
    let mut copy = AlignedVec::<ALIGN>::with_capacity(image.len());
    copy.extend_from_slice(&image);
    Bytes::from_owner(copy)
}

#[cfg(test)]
mod tests;
