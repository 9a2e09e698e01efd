//! Recovery of a randomly corrupted lane must either fail or return a prefix of the appended
//! frames.
#![allow(clippy::unwrap_used)]

use testkit::random::Random;

use super::*;
use crate::wal::Recovered;

/// Corrupts one block of a segment, runs recovery, and restores the block.
async fn scribbled(
    disk: &MemoryDisk,
    random: &mut Random,
    last: u64,
) -> Result<LaneImage, WalError> {
    let path = path(1 + random.index(last as usize) as u64);
    let block = random.index(8) as u64 * 4096;
    let mut before = Vec::new();
    patch(disk, &path, block, |bytes| {
        before = bytes.to_vec();
        let changed = match random.index(3) {
            // Target the first frame header in the block.
            0 => [&random.scribble(&bytes[..64])[..], &bytes[64..]].concat(),
            1 => random.scribble(bytes),
            _ => {
                let mut other = random.noise(4096);
                other.resize(4096, 0);
                other
            }
        };
        bytes.copy_from_slice(&changed);
    })
    .await;
    let found = found(disk).await;
    patch(disk, &path, block, |bytes| bytes.copy_from_slice(&before)).await;
    found
}

#[test]
fn corrupted_lane_fails_or_yields_a_prefix() {
    test(1, async |disk| {
        era(&disk, 1, 12).await;
        killed(&disk, 13, 20);
        let whole: Vec<Recovered> = found(&disk).await.unwrap().frames;
        let last = whole.last().unwrap().place.segment;
        let mut random = Random(17);
        let (mut refused, mut cut) = (0, 0);
        for case in 0..2_000 {
            match scribbled(&disk, &mut random, last).await {
                Ok(image) => {
                    let frames = image.frames.len();
                    assert_eq!(image.frames[..], whole[..frames], "case {case}");
                    cut += usize::from(frames < whole.len());
                }
                Err(WalError::Corrupt { .. } | WalError::LostSegment { .. }) => refused += 1,
                Err(error) => panic!("case {case}: {error}"),
            }
        }
        assert_eq!(found(&disk).await.unwrap().frames, whole);
        assert!(refused > 100 && cut > 10, "{refused} refused, {cut} cut");
    });
}
