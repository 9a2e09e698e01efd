//! Reads what is left of a damaged log, for a salvage. Recovery stops at the first damage. This
//! uses the same readers, notes each damage and goes on behind it.

use super::error::IoContext;
use super::recover::{self, Begun, Keep, LaneImage, LaneTail};
use super::{Identity, Lsn, WalError, check_begins, check_ends, names};
use crate::env::{Disk, OpenMode};
use crate::format::frame;
use crate::format::manifest::LogEnd;
use crate::format::segment::{Found, HEADER_BYTES, Header};
use crate::ids::LaneId;
use crate::limits::{BLOCK_BYTES, WAL_FILL_BYTES};

/// Frames of a lane that were durable and cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    pub lane: LaneId,
    /// The last sound frame before the gap.
    pub after: Lsn,
    pub cause: WalError,
}

/// The sound frames of all lanes, and the gaps among them.
#[derive(Debug, Default)]
pub struct Remains {
    pub images: Vec<LaneImage>,
    pub gaps: Vec<Gap>,
}

impl Remains {
    /// Reads every lane under `dir`. `keep` is as for [`super::recover_keeping`].
    ///
    /// # Errors
    /// A directory or file may not be read, or the log has an older format.
    pub async fn read(
        disk: &Disk,
        dir: &str,
        identity: Identity,
        keep: &mut Keep<'_>,
    ) -> Result<Self, WalError> {
        let mut remains = Self::default();
        for lane in recover::lanes(disk, dir).await? {
            remains.read_lane(disk, dir, lane, identity, keep).await?;
        }
        Ok(remains)
    }

    /// Adds a gap for each lane that ends before its end in a checkpoint.
    pub fn check_ends(&mut self, dir: &str, ends: &[LogEnd]) {
        for end in ends {
            if let Err(cause) = check_ends(dir, &self.images, &[*end]) {
                let lane = LaneId(end.lane);
                let image = self.images.iter().find(|it| it.lane == lane);
                let after = image.map_or(Lsn(0), |it| it.tail.last_lsn);
                self.gaps.push(Gap { lane, after, cause });
            }
        }
    }

    /// Adds a gap for each lane that begins after its end in a checkpoint. See [`check_begins`].
    pub fn check_begins(&mut self, dir: &str, ends: Option<&[LogEnd]>) {
        for image in &self.images {
            if let Err(cause) = check_begins(dir, std::slice::from_ref(image), ends) {
                let (lane, after) = (image.lane, Lsn(0));
                self.gaps.push(Gap { lane, after, cause });
            }
        }
    }

    async fn read_lane(
        &mut self,
        disk: &Disk,
        dir: &str,
        lane: LaneId,
        identity: Identity,
        keep: &mut Keep<'_>,
    ) -> Result<(), WalError> {
        let dir = names::lane_dir(dir, lane);
        let mut files = Vec::new();
        for number in recover::segment_numbers(disk, &dir).await? {
            let path = names::segment(&dir, number);
            files.push((
                number,
                SegmentFile::open(disk, path, number, lane, identity).await?,
            ));
        }
        let (mut tail, mut frames) = (LaneTail::before(lane, 0), Vec::new());
        let mut note = |after, cause| self.gaps.push(Gap { lane, after, cause });
        let last_begun = files.iter().rposition(|it| it.1.begun.is_some());
        for (at, (number, file)) in files.iter().enumerate() {
            let damage = file.damage.iter().cloned();
            damage
                .filter(|_| !file.is_cut)
                .for_each(|it| note(tail.last_lsn, it));
            let lost = |number| WalError::LostSegment {
                dir: dir.as_str().into(),
                number,
            };
            let Some(begun) = &file.begun else {
                if Some(at) < last_begun && file.damage.is_none() {
                    note(tail.last_lsn, lost(*number));
                }
                continue;
            };
            let following = files.get(at + 1);
            let next = following.filter(|it| it.0 == number + 1);
            let header = next.and_then(|it| it.1.begun.as_ref()).map(|it| it.header);
            let mut skip = |after, cause| {
                note(after, cause);
                Ok(())
            };
            recover::read_segment(begun, header, &mut tail, &mut frames, keep, &mut skip).await?;
            let damage = file.damage.iter().cloned();
            damage
                .filter(|_| file.is_cut)
                .for_each(|it| note(tail.last_lsn, it));
            if following.is_some() && next.is_none() {
                note(tail.last_lsn, lost(number + 1));
            }
        }
        if last_begun.is_some() {
            self.images.push(LaneImage { lane, tail, frames });
        }
        Ok(())
    }
}

/// The member that the first sound segment header under `dir` names.
pub async fn owner(disk: &Disk, dir: &str) -> Option<Identity> {
    for lane in recover::lanes(disk, dir).await.ok()? {
        let dir = names::lane_dir(dir, lane);
        for number in recover::segment_numbers(disk, &dir).await.ok()? {
            if let Ok(file) = disk
                .open(&names::segment(&dir, number), OpenMode::READ)
                .await
                && let Ok(start) = file.read(0, HEADER_BYTES).await
                && let Found::Header(header, _) = Header::parse(&start)
            {
                return Some(header.identity);
            }
        }
    }
    None
}

#[derive(Default)]
struct SegmentFile {
    /// `None` for a spare, and for a file in which no frame can be found.
    begun: Option<Begun>,
    /// What is wrong with the header or the size of the file.
    damage: Option<WalError>,
    /// The damage follows the frames: the file is shorter than its header says.
    is_cut: bool,
}

impl SegmentFile {
    async fn open(
        disk: &Disk,
        path: String,
        number: u64,
        lane: LaneId,
        identity: Identity,
    ) -> Result<Self, WalError> {
        let damage = match recover::open(disk, path.clone(), number, lane, identity).await {
            Ok(begun @ Some(_)) => {
                return Ok(Self {
                    begun,
                    ..Self::default()
                });
            }
            Ok(None) => None,
            Err(error @ WalError::OlderFormat { .. }) => return Err(error),
            Err(WalError::Io(failure)) if !failure.is_damage() => {
                return Err(WalError::Io(failure));
            }
            Err(error @ WalError::Corrupt { .. }) => Some(error),
            Err(error) => {
                let damage = Some(error);
                return Ok(Self {
                    damage,
                    ..Self::default()
                });
            }
        };
        let file = disk.open(&path, OpenMode::READ).await;
        let file = file.io_context("open", &path)?;
        let len = file.len().await.io_context("get the file size", &path)?;
        let start = file
            .read(0, WAL_FILL_BYTES)
            .await
            .io_context("read", &path)?;
        let found = match Header::parse(&start) {
            Found::Header(header, seed) if (header.lane, header.number) == (lane, number) => {
                Some((header, seed))
            }
            _ => guess_header(&start, number, lane, identity),
        };
        let headless = WalError::Corrupt {
            file: path.as_str().into(),
            offset: 0,
            what: "the header is damaged; frames follow",
        };
        let damage = damage.or(found.is_some().then_some(headless));
        let is_cut = found.is_some_and(|(header, _)| len < header.bytes);
        let begun = found.map(|(header, seed)| Begun {
            path,
            header: Header {
                bytes: len,
                ..header
            },
            seed,
            file,
        });
        Ok(Self {
            begun,
            damage,
            is_cut,
        })
    }
}

/// Makes up for the lost header of a segment, by the first frame that begins a block of `start`.
/// The era is unknown, and given as 0.
fn guess_header(
    start: &[u8],
    number: u64,
    lane: LaneId,
    identity: Identity,
) -> Option<(Header, u32)> {
    let (blocks, _) = start.as_chunks::<BLOCK_BYTES>();
    blocks.iter().skip(1).find_map(|block| {
        let seed = frame::seed_of(block, number)?;
        let first = frame::parse_head(block, number, seed)?;
        let header = Header {
            identity,
            lane,
            number,
            era: 0,
            first_lsn: first.lsn,
            chain: first.chain,
            bytes: 0,
        };
        Some((header, seed))
    })
}
