//! Recovers every lane under a directory, once at startup.
//!
//! | found | cause | outcome |
//! |---|---|---|
//! | no directory, or a lane without segments | nothing was ever durable | no frames |
//! | frames that chain to the end | a clean end | all frames |
//! | a frame with stale sectors in the last segment | a torn write | truncated and logged |
//! | the same, but a later frame records it as durable | corruption | `Corrupt` |
//! | an invalid frame without stale sectors | corruption | `Corrupt` |
//! | an invalid frame, and a later segment is begun | corruption of a durable frame | `Corrupt` |
//! | frames with another segment number and seed | a recycled file | ignored |
//! | no valid header | a spare, or a torn header write | used as a spare |
//! | the same, and the file is too short for a segment | corruption | `Corrupt` |
//! | the same, but its frames or a begun segment follow | corruption | `Corrupt` |
//! | a number missing after a begun segment | a lost file | `LostSegment` |
//! | numbers missing at the front | released | the remaining frames |
//! | frames beyond the next era's first LSN | truncated by an earlier recovery | ignored |
//! | `new-...` | killed while zero-filling | removed when the lane starts |
//! | another cluster, member or store, or a newer format | a foreign file | a specific error |

use bytes::Bytes;

use super::error::{IoContext, corrupt};
use super::reader::{Cursor, Missing, Segment, offset_of};
use super::{FrameHead, FrameLocation, Identity, Lsn, WalError, names};
use crate::env::{Disk, DiskFile, OpenMode, none_if_missing};
use crate::format::frame::{self, HEAD_BYTES};
use crate::format::sector::SECTOR_BYTES;
use crate::format::segment::{Found, HEADER_BYTES, Header, VERSION};
use crate::ids::{LaneId, StoreId};
use crate::limits::WAL_FILL_BYTES;

/// A recovered frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The era in which the frame was written.
    pub era: u64,
    pub lsn: Lsn,
    pub head: FrameHead,
    /// Where its payload is, for reading it again.
    pub place: FrameLocation,
    /// As much of it as was to be kept.
    pub payload: Bytes,
}

/// A begun segment of a recovered lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TailSegment {
    pub(super) number: u64,
    pub(super) first_lsn: u64,
    pub(super) seed: u32,
    /// File size.
    pub(super) bytes: u64,
    /// Bytes occupied by valid frames.
    pub(super) used: u64,
}

/// The end of a recovered lane, from which [`super::Lane::create`] continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LaneTail {
    pub lane: LaneId,
    /// The last era in it, 0 if none.
    pub era: u64,
    pub last_lsn: Lsn,
    /// The store that its last segment names.
    pub store: StoreId,
    pub(super) chain: u32,
    pub(super) next_segment: u64,
    pub(super) segments: Vec<TailSegment>,
}

impl LaneTail {
    /// The tail before anything is read of a lane whose first segment is `first`.
    pub(super) fn before(lane: LaneId, first: u64) -> Self {
        Self {
            lane,
            era: 0,
            last_lsn: Lsn(0),
            store: StoreId(0),
            chain: 0,
            next_segment: first,
            segments: Vec::new(),
        }
    }
}

/// A recovered lane.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LaneImage {
    pub lane: LaneId,
    pub tail: LaneTail,
    pub frames: Vec<Recovered>,
}

/// Reads every lane under `dir`, in lane order, without modifying anything.
///
/// # Errors
/// Corruption, a foreign identity, an unsupported format or `Io`. Each error names the file.
pub async fn recover(
    disk: &Disk,
    dir: &str,
    identity: Identity,
) -> Result<Vec<LaneImage>, WalError> {
    recover_keeping(disk, dir, identity, &mut |_, len| len).await
}

/// Says how many bytes to keep of a frame's payload, given its length.
pub(super) type Keep<'a> = dyn FnMut(&FrameHead, usize) -> usize + 'a;

/// As [`recover`], for a log that may not fit in memory.
///
/// # Errors
/// The same.
pub async fn recover_keeping(
    disk: &Disk,
    dir: &str,
    identity: Identity,
    keep: &mut Keep<'_>,
) -> Result<Vec<LaneImage>, WalError> {
    let mut images = Vec::new();
    for lane in lanes(disk, dir).await? {
        images.extend(recover_lane(disk, dir, lane, identity, keep).await?);
    }
    Ok(images)
}

/// The directory of any lane under `dir`, which shows that a log was started there.
///
/// # Errors
/// `Io`.
pub async fn any_lane(disk: &Disk, dir: &str) -> Result<Option<String>, WalError> {
    let lanes = lanes(disk, dir).await?;
    Ok(lanes.first().map(|lane| names::lane_dir(dir, *lane)))
}

pub(super) async fn lanes(disk: &Disk, dir: &str) -> Result<Vec<LaneId>, WalError> {
    let names = none_if_missing(disk.list(dir).await).io_context("list", dir)?;
    let names = names.iter().flatten();
    Ok(names.filter_map(|name| names::lane_of(name)).collect())
}

/// The next era: one above the highest in `images`.
pub fn era_after(images: &[LaneImage]) -> u64 {
    images.iter().map(|image| image.tail.era).max().unwrap_or(0) + 1
}

/// Makes the frames of a recovered lane durable, if no [`super::Lane`] continues it. After a kill
/// they may be only in a volatile cache, and other lanes are about to build on them.
///
/// # Errors
/// `Io`.
pub async fn sync_lane(disk: &Disk, dir: &str, lane: LaneId) -> Result<(), WalError> {
    let dir = names::lane_dir(dir, lane);
    for number in segment_numbers(disk, &dir).await? {
        let path = names::segment(&dir, number);
        let opened = disk.open(&path, OpenMode::WRITE).await;
        let file = opened.io_context("open", &path)?;
        file.sync().await.io_context("sync", &path)?;
    }
    Ok(())
}

/// Removes a lane's segments, oldest first. A checkpoint must cover them all.
///
/// # Errors
/// `Io`. The remaining segments are still recoverable, and the removal can be retried.
pub async fn remove_lane(disk: &Disk, dir: &str, lane: LaneId) -> Result<(), WalError> {
    let dir = names::lane_dir(dir, lane);
    for name in disk.list(&dir).await.io_context("list", &dir)? {
        let path = format!("{dir}/{name}");
        disk.remove(&path).await.io_context("remove", &path)?;
        disk.sync_dir(&dir)
            .await
            .io_context("sync the directory", &dir)?;
    }
    Ok(())
}

/// A begun segment's file.
pub(super) struct Begun {
    pub path: String,
    pub header: Header,
    pub seed: u32,
    pub file: DiskFile,
}

/// Takes the last valid frame before some damage, and the damage. Returns whether to go on.
type OnDamage<'a> = dyn FnMut(Lsn, WalError) -> Result<(), WalError> + 'a;

/// The numbers of the segment files in a lane's directory, ascending.
pub(super) async fn segment_numbers(disk: &Disk, dir: &str) -> Result<Vec<u64>, WalError> {
    let names = disk.list(dir).await.io_context("list", dir)?;
    let mut numbers = Vec::from_iter(names.iter().filter_map(|name| names::segment_of(name)));
    numbers.sort_unstable();
    Ok(numbers)
}

async fn recover_lane(
    disk: &Disk,
    dir: &str,
    lane: LaneId,
    identity: Identity,
    keep: &mut Keep<'_>,
) -> Result<Option<LaneImage>, WalError> {
    let dir = names::lane_dir(dir, lane);
    let numbers = segment_numbers(disk, &dir).await?;
    let Some(first) = numbers.first() else {
        return Ok(None);
    };
    let mut tail = LaneTail::before(lane, *first);
    let mut begun: Vec<Begun> = Vec::new();
    let mut headless: Option<String> = None;
    for number in numbers {
        let path = names::segment(&dir, number);
        let found = open(disk, path.clone(), number, lane, identity).await?;
        // A gap is an error even if the next file is only a spare. Files are prepared in order, so
        // the missing one existed and may have held the end of the lane.
        let due = begun.last().map_or(number, |last| last.header.number + 1);
        if headless.is_none() && number != due {
            return Err(WalError::LostSegment {
                dir: dir.into(),
                number: due,
            });
        }
        match found {
            None => headless = headless.or(Some(path)),
            Some(found) => {
                if let Some(headless) = headless {
                    return corrupt(&headless, 0, "the header is damaged; later segments follow");
                }
                tail.next_segment = number + 1;
                begun.push(found);
            }
        }
    }
    let mut frames = Vec::new();
    for (at, segment) in begun.iter().enumerate() {
        let next = begun.get(at + 1).map(|next| next.header);
        let stop = &mut |_, damage| Err(damage);
        read_segment(segment, next, &mut tail, &mut frames, keep, stop).await?;
    }
    Ok(Some(LaneImage { lane, tail, frames }))
}

/// Opens a segment's file; `None` if it is not begun.
pub(super) async fn open(
    disk: &Disk,
    path: String,
    number: u64,
    lane: LaneId,
    identity: Identity,
) -> Result<Option<Begun>, WalError> {
    let opened = disk.open(&path, OpenMode::READ).await;
    let file = opened.io_context("open", &path)?;
    let read = file.read(0, HEADER_BYTES + HEAD_BYTES).await;
    let start = read.io_context("read", &path)?;
    let (header, seed) = match Header::parse(&start) {
        Found::Header(header, seed) => (header, seed),
        Found::Newer(found) => {
            return Err(WalError::NewerFormat {
                file: path.into(),
                found,
                known: VERSION,
            });
        }
        Found::Older(found) => {
            return Err(WalError::OlderFormat {
                file: path.into(),
                found,
                oldest: VERSION,
            });
        }
        Found::Nothing => {
            let first = start.get(HEADER_BYTES..).unwrap_or_default();
            if frame::segment_named(first) == number {
                return corrupt(&path, 0, "the header is damaged; frames follow");
            }
            // A segment is renamed into place only after it is fully written.
            if start.len() < HEADER_BYTES + HEAD_BYTES {
                return corrupt(&path, start.len() as u64, "the file is truncated");
            }
            return Ok(None);
        }
    };
    check_owner(&path, &header, identity)?;
    if header.lane != lane {
        return corrupt(&path, 0, "the header names another lane");
    }
    if header.number > number {
        return corrupt(&path, 0, "the header names a later segment");
    }
    if header.number < number {
        let first = start.get(HEADER_BYTES..).unwrap_or_default();
        if frame::segment_named(first) == number {
            return corrupt(
                &path,
                0,
                "stale header of a recycled segment; frames follow",
            );
        }
        return Ok(None);
    }
    let len = file.len().await.io_context("get the file size", &path)?;
    if len < header.bytes {
        return corrupt(&path, len, "the file is shorter than its header says");
    }
    Ok(Some(Begun {
        path,
        header,
        seed,
        file,
    }))
}

/// Rejects a segment written for another cluster, member or store.
fn check_owner(path: &str, header: &Header, identity: Identity) -> Result<(), WalError> {
    let (found, own) = (header.identity.cluster.0, identity.cluster.0);
    if found != own {
        return Err(WalError::OtherCluster {
            file: path.into(),
            found,
            own,
        });
    }
    let (found, own) = (header.identity.member.0, identity.member.0);
    if found != own {
        return Err(WalError::OtherMember {
            file: path.into(),
            found,
            own,
        });
    }
    match header.identity.is_other_store(&identity) {
        true => Err(WalError::OtherStore { file: path.into() }),
        false => Ok(()),
    }
}

/// Reads one segment's frames. `next` is the header of the segment that follows.
pub(super) async fn read_segment(
    begun: &Begun,
    next: Option<Header>,
    tail: &mut LaneTail,
    frames: &mut Vec<Recovered>,
    keep: &mut Keep<'_>,
    on_damage: &mut OnDamage<'_>,
) -> Result<(), WalError> {
    let Begun {
        path,
        header,
        seed,
        file,
    } = begun;
    // A salvage does not know the era of a segment that has lost its header.
    let era = header.era.max(tail.era);
    if (1..era).contains(&header.era) {
        let older = corrupt(path, 0, "the era is older than the previous segment's");
        older.or_else(|damage| on_damage(tail.last_lsn, damage))?;
    }
    let mut segment = Segment::new(header.number, *seed);
    let mut cursor = Cursor::new(header.first_lsn, header.chain);
    let limit = next.map_or(u64::MAX, |next| next.first_lsn);
    loop {
        // What follows a segment's last frame matters only if it is the log's last.
        let is_due = cursor.lsn < limit;
        let Some((at, frame)) = is_due.then(|| segment.next(&mut cursor)).flatten() else {
            if is_due && segment.end() + SECTOR_BYTES as u64 <= header.bytes {
                let part = read_part(file, segment.end(), header.bytes).await;
                segment.push(&part.io_context("read", path)?, &cursor);
                continue;
            }
            let Err(damage) = check_end(path, &segment, &cursor, next) else {
                break;
            };
            on_damage(Lsn(cursor.lsn.saturating_sub(1)), damage)?;
            match segment.skip_damage(&mut cursor, limit) {
                true => continue,
                false => break,
            }
        };
        let place = FrameLocation {
            lane: header.lane,
            segment: header.number,
            seed: *seed,
            offset: offset_of(at + HEAD_BYTES) as u32,
            len: frame.len as u32,
        };
        if frame.head.kind != frame::CLOSING {
            let kept = keep(&frame.head, frame.len).min(frame.len);
            frames.push(Recovered {
                era,
                lsn: Lsn(frame.lsn),
                head: frame.head,
                place,
                payload: Bytes::copy_from_slice(&segment.payload(at, &frame)[..kept]),
            });
        }
    }
    tail.era = era;
    tail.store = header.identity.store;
    tail.last_lsn = Lsn(cursor.lsn.saturating_sub(1));
    tail.chain = cursor.chain;
    tail.segments.push(TailSegment {
        number: header.number,
        first_lsn: header.first_lsn,
        seed: *seed,
        bytes: header.bytes,
        used: offset_of(cursor.at) - HEADER_BYTES as u64,
    });
    Ok(())
}

/// Checks that no durable frame is missing after the last valid one.
fn check_end(
    path: &str,
    segment: &Segment,
    cursor: &Cursor,
    next: Option<Header>,
) -> Result<(), WalError> {
    let (at, missing) = segment.missing(cursor);
    let offset = offset_of(at);
    match next {
        Some(next) if cursor.lsn != next.first_lsn => {
            let what = "the frame is damaged; a later segment was begun after it was durable";
            corrupt(path, offset, what)
        }
        Some(next) if cursor.chain != next.chain => {
            let what = "the next segment continues another log";
            corrupt(path, offset_of(cursor.at), what)
        }
        Some(_) => Ok(()),
        None if segment.was_durable(cursor) => {
            let what = "the frame is damaged; a later one says it was durable";
            corrupt(path, offset, what)
        }
        None if missing == Missing::Damaged => {
            let what = "the frame is damaged; it is complete, so this is not a torn write";
            corrupt(path, offset, what)
        }
        None => {
            let bytes = segment.bytes_after(at);
            if bytes > 0 {
                tracing::warn!(
                    file = path,
                    offset,
                    bytes,
                    cause = "the server or machine stopped during a write",
                    effect = "no acknowledged write is lost, unless the disk lost synced data",
                    "truncating torn write at the end of the WAL"
                );
            }
            Ok(())
        }
    }
}

async fn read_part(file: &DiskFile, from: u64, end: u64) -> std::io::Result<Bytes> {
    let part = file
        .read(from, WAL_FILL_BYTES.min((end - from) as usize))
        .await?;
    match part.len() < SECTOR_BYTES {
        true => Err(std::io::ErrorKind::UnexpectedEof.into()),
        false => Ok(part),
    }
}

#[cfg(test)]
mod tests;
