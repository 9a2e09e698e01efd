//! Tests of stamp encoding and classification.
#![allow(clippy::unwrap_used)]

use super::*;

fn stamped(segment: u64, offset: u64) -> Vec<u8> {
    let mut sector = vec![0x55; SECTOR_BYTES];
    stamp(&mut sector, segment, offset);
    sector
}

#[test]
fn stamp_golden_bytes() {
    // Changing these bytes changes the format and requires a new version in the segment header.
    let mut sectors = vec![0; 2 * SECTOR_BYTES];
    stamp(&mut sectors, 0x0000_0001_0000_0203, 4096);
    assert_eq!(
        sectors[504..512],
        [0x03, 0x02, 0x00, 0x00, 0xd8, 0xaa, 0xa6, 0xcf]
    );
    assert_eq!(
        sectors[1016..],
        [0x03, 0x02, 0x00, 0x00, 0x48, 0xf3, 0xa0, 0x1f]
    );
    sectors.truncate(504);
    assert!(
        sectors.iter().all(|byte| *byte == 0),
        "nothing else is touched"
    );
}

#[test]
fn stamp_distinguishes_current_stale_and_damaged() {
    let sector = stamped(9, 8192);
    assert_eq!(written(&sector, 9, 8192), Written::Now);
    assert_eq!(written(&sector, 10, 8192), Written::Before);
    assert_eq!(written(&[0; SECTOR_BYTES], 9, 8192), Written::Before);
    // A stamp from a later segment, one from another offset, and garbage.
    assert_eq!(written(&sector, 8, 8192), Written::Damaged);
    assert_eq!(written(&sector, 9, 8704), Written::Damaged);
    assert_eq!(written(&[0xa5; SECTOR_BYTES], 9, 8192), Written::Damaged);
    for bit in 0..64 {
        let mut bad = sector.clone();
        bad[DATA_BYTES + bit / 8] ^= 1 << (bit % 8);
        for segment in [8, 9, 10, u64::MAX] {
            assert_eq!(written(&bad, segment, 8192), Written::Damaged, "bit {bit}");
        }
    }
}

#[test]
fn data_round_trips_around_stamps() {
    let data: Vec<u8> = (0..3000).map(|n: usize| (n * 7) as u8).collect();
    for at in [0, 1, 440, 503, 504, 1000] {
        let mut sectors = DirectBuf::empty(8 * SECTOR_BYTES);
        append(&mut sectors, &vec![0xff; at]);
        append(&mut sectors, &data);
        sectors.grow(8 * SECTOR_BYTES);
        stamp(&mut sectors, 3, 0);
        assert_eq!(copy_out(&sectors, at, data.len()), data, "from {at}");
        assert_eq!(sectors[offset_of(at)], data[0]);
        assert_eq!(data_before(offset_of(at)), at);
    }
    assert_eq!(
        copy_out(&[1; SECTOR_BYTES], 500, 100),
        [1; 4],
        "no more than is there"
    );
    assert_eq!(
        (blocks_for(1), blocks_for(4032), blocks_for(4033)),
        (4096, 4096, 8192)
    );
}
