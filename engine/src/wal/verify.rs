//! Reads a running lane's segments back, for the scrubber. Otherwise only the next start would find
//! damage in them, when the member no longer has their content.

use super::error::{IoContext, corrupt};
use super::reader::{Cursor, Segment, offset_of};
use super::{Lane, WalError, names};
use crate::env::OpenMode;
use crate::format::sector::SECTOR_BYTES;
use crate::format::segment::{Found, HEADER_BYTES, Header};
use crate::limits::{BATCH_BYTES_MAX, PAGE_RUN_BYTES};

/// A frame that does not parse with this much behind its start is damaged.
const FRAME_SPAN_MAX: u64 = 2 * BATCH_BYTES_MAX as u64;

/// What the lane knows of a segment.
struct Expected {
    number: u64,
    seed: u32,
    bytes: u64,
    /// The LSN after its last durable frame.
    end_lsn: u64,
}

/// Checks every durable frame that `lane` retains. Awaits `pause` with the size of each read.
///
/// # Errors
/// The first damage, or a failed read.
pub async fn verify(lane: &Lane, pause: impl AsyncFn(usize)) -> Result<(), WalError> {
    for expected in retained(lane) {
        let verified = verify_segment(lane, &expected, &pause).await;
        // A segment that was released meanwhile may be gone, or hold other frames.
        if retained(lane).iter().any(|it| it.number == expected.number) {
            verified?;
        }
    }
    Ok(())
}

fn retained(lane: &Lane) -> Vec<Expected> {
    let state = lane.current();
    let nexts = state.segments.iter().skip(1).map(|it| it.first_lsn);
    let segments = state.segments.iter().zip(nexts.chain([u64::MAX]));
    let expected = segments
        .filter(|(it, _)| it.begun)
        .map(|(it, next)| Expected {
            number: it.number,
            seed: it.seed,
            bytes: it.bytes,
            end_lsn: next.min(state.durable + 1),
        });
    expected.collect()
}

async fn verify_segment(
    lane: &Lane,
    expected: &Expected,
    pause: &impl AsyncFn(usize),
) -> Result<(), WalError> {
    let path = names::segment(&lane.0.dir, expected.number);
    let opened = lane.0.disk.open(&path, OpenMode::READ).await;
    let file = opened.io_context("open", &path)?;
    let start = file.read(0, HEADER_BYTES).await.io_context("read", &path)?;
    let header = match Header::parse(&start) {
        Found::Header(header, seed) if seed == expected.seed => header,
        _ => return corrupt(&path, 0, "the header is damaged"),
    };
    let len = file.len().await.io_context("get the file size", &path)?;
    if len < expected.bytes {
        return corrupt(&path, len, "the file is shorter than its header says");
    }
    let mut segment = Segment::new(expected.number, expected.seed);
    let mut cursor = Cursor::new(header.first_lsn, header.chain);
    while cursor.lsn < expected.end_lsn {
        if segment.next(&mut cursor).is_some() {
            continue;
        }
        let (from, offset) = (segment.end(), offset_of(cursor.at));
        let part = file
            .read(from, PAGE_RUN_BYTES)
            .await
            .io_context("read", &path)?;
        if part.len() < SECTOR_BYTES || from > offset + FRAME_SPAN_MAX {
            return corrupt(&path, offset, "the frame is damaged");
        }
        segment.push(&part, &cursor);
        pause(part.len()).await;
    }
    Ok(())
}
