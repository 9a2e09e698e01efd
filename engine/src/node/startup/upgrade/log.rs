//! Finds, reads and removes the segments of a format 1 log.

use bytes::Bytes;

use crate::env::{Disk, OpenMode, none_if_missing};
use crate::format::fault::{Fault, IoContext, join};
use crate::format::frame::{self, FrameHead, HEAD_BYTES};
use crate::format::identity::Identity;
use crate::format::manifest::LogEnd;
use crate::format::segment::{Found, HEADER_BYTES, Header};
use crate::format::v1::{self, Frames};
use crate::ids::LaneId;
use crate::limits::WAL_FILL_BYTES;
use crate::node::options::WAL_DIR;
use crate::node::startup::BootError;
use crate::wal::{self, WalError};

/// The frames of one lane.
pub(super) struct Lane {
    pub id: LaneId,
    dir: String,
    /// The header of the first segment that was begun.
    first: Option<Header>,
    last_lsn: u64,
    /// Each with the era that it was written in.
    pub frames: Vec<(u64, FrameHead, Bytes)>,
}

/// A lane's directory and its segment files in order.
struct Listing {
    id: LaneId,
    dir: String,
    segments: Vec<(u64, String)>,
}

async fn list(disk: &Disk) -> Result<Vec<Listing>, Fault> {
    let names = none_if_missing(disk.list(WAL_DIR).await).io_context("list", WAL_DIR)?;
    let mut lanes = Vec::new();
    for name in names.unwrap_or_default() {
        let Some(Ok(id)) = name.strip_prefix("lane-").map(str::parse) else {
            continue;
        };
        let dir = join(WAL_DIR, &name);
        let names = disk.list(&dir).await.io_context("list", &dir)?;
        let segment = |name: &String| {
            let number = name.strip_suffix(".seg")?.parse().ok()?;
            Some((number, join(&dir, name)))
        };
        let segments = names.iter().filter_map(segment).collect();
        let id = LaneId(id);
        lanes.push(Listing { id, dir, segments });
    }
    Ok(lanes)
}

/// Reads a segment's header block and the header of its first frame.
async fn read_start(disk: &Disk, path: &str) -> Result<Bytes, Fault> {
    let opened = disk.open(path, OpenMode::READ).await;
    let read = opened
        .io_context("open", path)?
        .read(0, HEADER_BYTES + HEAD_BYTES);
    read.await.io_context("read", path)
}

/// Whether the log has segments of format 1 and of no other.
pub(super) async fn is_format_1(disk: &Disk) -> Result<bool, Fault> {
    let mut found = false;
    for (_, path) in list(disk).await?.iter().flat_map(|lane| &lane.segments) {
        match Header::parse(&read_start(disk, path).await?) {
            Found::Older(v1::VERSION) => found = true,
            Found::Nothing => {}
            _ => return Ok(false),
        }
    }
    Ok(found)
}

/// Reads all lanes without modifying anything.
pub(super) async fn read(disk: &Disk, identity: Identity) -> Result<Vec<Lane>, BootError> {
    let mut lanes = Vec::new();
    for listing in list(disk).await? {
        let begun = begun_segments(disk, &listing, identity).await?;
        let mut lane = Lane {
            id: listing.id,
            dir: listing.dir,
            first: begun.first().map(|segment| segment.header),
            last_lsn: 0,
            frames: Vec::new(),
        };
        for (at, segment) in begun.iter().enumerate() {
            let file = read_whole(disk, segment).await?;
            let next = begun.get(at + 1).map(|next| &next.header);
            lane.add(segment, &file, next)?;
        }
        lanes.push(lane);
    }
    Ok(lanes)
}

struct Segment {
    path: String,
    header: Header,
    seed: u32,
}

/// Returns the segments that were begun, and checks that only spares follow them.
async fn begun_segments(
    disk: &Disk,
    lane: &Listing,
    identity: Identity,
) -> Result<Vec<Segment>, BootError> {
    let mut begun: Vec<Segment> = Vec::new();
    let mut spare: Option<&str> = None;
    for (number, path) in &lane.segments {
        let bad = |path: &str, what: &str| Err(Fault::corrupt(path, 0, what).into());
        let due = begun.last().map_or(*number, |last| last.header.number + 1);
        if spare.is_none() && *number != due {
            return Err(lost(&lane.dir, due));
        }
        let start = read_start(disk, path).await?;
        if start.len() < HEADER_BYTES + HEAD_BYTES {
            return bad(path, "the file is truncated");
        }
        match Header::parse_version(&start, v1::VERSION) {
            Found::Header(header, seed) if header.number >= *number => {
                header.identity.check(&identity, path)?;
                if (header.lane, header.number) != (lane.id, *number) {
                    return bad(path, "the header names another lane or segment");
                }
                if let Some(spare) = spare {
                    return bad(spare, "the header is damaged; later segments follow");
                }
                let path = path.clone();
                begun.push(Segment { path, header, seed });
            }
            _ if frame::segment_named(&start[HEADER_BYTES..]) == *number => {
                return bad(path, "the header is damaged; frames follow");
            }
            _ => spare = spare.or(Some(path)),
        }
    }
    Ok(begun)
}

fn lost(dir: &str, number: u64) -> BootError {
    let dir = dir.into();
    WalError::LostSegment { dir, number }.into()
}

async fn read_whole(disk: &Disk, segment: &Segment) -> Result<Vec<u8>, Fault> {
    let (path, len) = (&segment.path, segment.header.bytes as usize);
    let file = disk.open(path, OpenMode::READ).await;
    let file = file.io_context("open", path)?;
    let mut all = Vec::new();
    while all.len() < len {
        let at = all.len() as u64;
        let part = file.read(at, (len - all.len()).min(WAL_FILL_BYTES)).await;
        let part = part.io_context("read", path)?;
        if part.is_empty() {
            let what = "the file is shorter than its header says";
            return Err(Fault::corrupt(path, at, what));
        }
        all.extend_from_slice(&part);
    }
    Ok(all)
}

impl Lane {
    /// Adds a segment's frames. They may end early only where none after them was durable.
    fn add(&mut self, segment: &Segment, file: &[u8], next: Option<&Header>) -> Result<(), Fault> {
        let Segment { path, header, seed } = segment;
        let mut frames = Frames::new(file, header, *seed);
        // An earlier recovery may have cut frames off. The next header tells where.
        while next.is_none_or(|next| frames.lsn < next.first_lsn)
            && let Some((frame, payload)) = frames.next()
        {
            let payload = Bytes::copy_from_slice(payload);
            self.frames.push((header.era, frame.head, payload));
        }
        self.last_lsn = frames.lsn.saturating_sub(1);
        let offset = frames.at as u64;
        // Only released segments are used again, and the first to go is number 1.
        let may_be_recycled = self.first.is_none_or(|first| first.number > 1);
        let bad = |what: &str| Err(Fault::corrupt(path, offset, what));
        match next {
            Some(next) if frames.lsn != next.first_lsn => {
                bad("the frame is damaged; a later segment was begun after it was durable")
            }
            Some(next) if frames.chain != next.chain || next.era < header.era => {
                bad("the next segment continues another log")
            }
            None if frames.next_was_durable() => {
                bad("the frame is damaged; a later one says it was durable")
            }
            None if frames.is_next_damaged(may_be_recycled) => {
                bad("the frame is damaged; it is complete, so this is not a torn write")
            }
            None if frames.has_remains() => {
                tracing::warn!(
                    file = path,
                    offset,
                    "truncating torn write at the end of the WAL"
                );
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

/// Checks that every lane reaches the end that the checkpoint recorded.
pub(super) fn check_ends(lanes: &[Lane], ends: &[LogEnd]) -> Result<(), BootError> {
    for end in ends {
        let lane = lanes.iter().find(|lane| lane.id.0 == end.lane);
        let found = lane.map_or(0, |lane| lane.last_lsn);
        if found < end.lsn {
            return Err(BootError::Broken(format!(
                "{WAL_DIR}/lane-{:05}/{:020}.seg: missing or truncated: the log ends \
                 with frame {found}, but the checkpoint records frame {} as durable",
                end.lane, end.segment, end.lsn
            )));
        }
    }
    Ok(())
}

/// As [`wal::check_begins`].
pub(super) fn check_begins(lanes: &[Lane], ends: Option<&[LogEnd]>) -> Result<(), BootError> {
    for lane in lanes {
        let end_in = |ends: &[LogEnd]| Some(ends.iter().find(|end| end.lane == lane.id.0)?.lsn);
        if let (Some(known), Some(first)) = (ends.map_or(Some(0), end_in), lane.first)
            && first.first_lsn > known + 1
        {
            return Err(lost(&lane.dir, first.number.saturating_sub(1)));
        }
    }
    Ok(())
}

/// Removes all segments of either format, unless one of them belongs to another member.
pub(super) async fn remove(disk: &Disk, identity: Identity) -> Result<(), BootError> {
    let lanes = list(disk).await?;
    for (_, path) in lanes.iter().flat_map(|lane| &lane.segments) {
        let start = read_start(disk, path).await?;
        let versions = [
            Header::parse(&start),
            Header::parse_version(&start, v1::VERSION),
        ];
        for found in versions {
            if let Found::Header(header, _) = found {
                header.identity.check(&identity, path)?;
            }
        }
    }
    for lane in lanes {
        wal::remove_lane(disk, WAL_DIR, lane.id).await?;
    }
    Ok(())
}
