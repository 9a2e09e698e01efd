//! Checks the recovered lanes against the ends recorded in the checkpoint and the witness. The log
//! alone cannot detect a lost last segment, and a lost first segment looks like a released one.
//!
//! A lane never legitimately ends before its recorded end: a new era continues after the last
//! recovered frame, the current segment is never released, and a lane is removed only once
//! neither record lists it.

use super::{Lane, LaneImage, WalError, names};
use crate::format::manifest::LogEnd;
use crate::format::segment::HEADER_BYTES;
use crate::ids::{LaneId, StoreId};

impl Lane {
    /// Where the lane's durable part ends now.
    pub fn end(&self) -> LogEnd {
        let state = self.current();
        let holds = |first_lsn: u64| first_lsn <= state.durable;
        let mut segments = state.segments.iter().rev();
        let last = segments.find(|segment| holds(segment.first_lsn));
        let segment = last.or(state.segments.back());
        LogEnd {
            lane: state.lane.0,
            segment: segment.map_or(0, |segment| segment.number),
            lsn: state.durable,
        }
    }
}

/// Checks that every lane under `dir` reaches its recorded end in `ends`.
///
/// # Errors
/// `EndsEarly`, with the segment that held the missing frame.
pub fn check_ends(dir: &str, images: &[LaneImage], ends: &[LogEnd]) -> Result<(), WalError> {
    for end in ends {
        let tail = images
            .iter()
            .map(|image| &image.tail)
            .find(|tail| tail.lane.0 == end.lane);
        let found = tail.map_or(0, |tail| tail.last_lsn.0);
        if found >= end.lsn {
            continue;
        }
        let segments = tail.map_or(&[][..], |tail| &tail.segments);
        let cut = segments.iter().find(|known| known.number == end.segment);
        let lane_dir = names::lane_dir(dir, LaneId(end.lane));
        return Err(WalError::EndsEarly {
            file: names::segment(&lane_dir, end.segment).into(),
            offset: cut.map_or(0, |segment| HEADER_BYTES as u64 + segment.used),
            found,
            known: end.lsn,
        });
    }
    Ok(())
}

/// Checks that the last segment of each lane in `ends` names `store`. Every start begins a segment,
/// so a lane that a witness lists cannot end in a segment of an earlier format.
///
/// # Errors
/// `OtherStore`.
pub fn check_store(
    dir: &str,
    images: &[LaneImage],
    ends: &[LogEnd],
    store: StoreId,
) -> Result<(), WalError> {
    for tail in images.iter().map(|image| &image.tail) {
        if let Some(last) = tail.segments.last().filter(|_| tail.store != store)
            && ends.iter().any(|end| end.lane == tail.lane.0)
        {
            let file = names::segment(&names::lane_dir(dir, tail.lane), last.number).into();
            return Err(WalError::OtherStore { file });
        }
    }
    Ok(())
}

/// Checks that no lane under `dir` has a gap between its recorded end in `ends` and its first
/// frame. Without a checkpoint, every lane must start at LSN 1. Lanes missing from `ends` are
/// skipped, since they may be partly removed.
///
/// # Errors
/// `LostSegment`, with the segment before the first one present. It may still have been released
/// legitimately, if the log has the state that the groups rewrote after the checkpoint.
pub fn check_begins(
    dir: &str,
    images: &[LaneImage],
    ends: Option<&[LogEnd]>,
) -> Result<(), WalError> {
    let nothing = LogEnd::default();
    for tail in images.iter().map(|image| &image.tail) {
        let known = match ends {
            Some(ends) => ends.iter().find(|end| end.lane == tail.lane.0),
            None => Some(&nothing),
        };
        if let (Some(known), Some(first)) = (known, tail.segments.first())
            && first.first_lsn > known.lsn + 1
        {
            return Err(WalError::LostSegment {
                dir: names::lane_dir(dir, tail.lane).into(),
                number: first.number - 1,
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
