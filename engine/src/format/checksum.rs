//! CRC32C for frames, stamps and pages, by the routine that is fastest for their length.
//!
//! Short inputs have a routine of their own on x86-64, because `crc32c` takes 117 instructions for
//! a few bytes, and `crc-fast` takes as long.

use crc_fast::{CrcAlgorithm, Digest};

/// From here on, carry-less multiplication repays its set-up.
const LONG_BYTES: usize = 1 << 10;

/// The CRC32C of `bytes` continued from `seed`, which is 0 or a CRC32C itself.
#[inline]
pub fn crc(seed: u32, bytes: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if bytes.len() < LONG_BYTES && is_x86_feature_detected!("sse4.2") {
        // SAFETY: the CPU has the instruction.
        return unsafe { by_words(seed, bytes) };
    }
    by_blocks(seed, bytes)
}

/// The seed from which [`crc`] of `bytes` is `sum`. It runs the division backwards, bit by bit.
pub fn seed_for(sum: u32, bytes: &[u8]) -> u32 {
    const POLYNOMIAL: u32 = 0x82f6_3b78;
    let undo_bit = |state: u32, _| match state >> 31 {
        1 => (state ^ POLYNOMIAL) << 1 | 1,
        _ => state << 1,
    };
    let undo_byte = |state, byte: &u8| (0..8).fold(state, undo_bit) ^ u32::from(*byte);
    !bytes.iter().rev().fold(!sum, undo_byte)
}

fn by_blocks(seed: u32, bytes: &[u8]) -> u32 {
    if bytes.len() < LONG_BYTES {
        return crc32c::crc32c_append(seed, bytes);
    }
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(!seed));
    digest.update(bytes);
    digest.finalize() as u32
}

/// Both crates take over a hundred instructions to begin, and a lone put has ninety short inputs.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "sse4.2")]
fn by_words(seed: u32, bytes: &[u8]) -> u32 {
    use std::arch::x86_64::{_mm_crc32_u8, _mm_crc32_u32, _mm_crc32_u64};

    let (words, mut rest) = bytes.as_chunks();
    let add = |sum, word: &[u8; 8]| _mm_crc32_u64(sum, u64::from_le_bytes(*word));
    let mut sum = words.iter().fold(u64::from(!seed), add) as u32;
    if let Some((half, after)) = rest.split_first_chunk() {
        (sum, rest) = (_mm_crc32_u32(sum, u32::from_le_bytes(*half)), after);
    }
    !rest.iter().fold(sum, |sum, byte| _mm_crc32_u8(sum, *byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_follows_from_the_sum() {
        for seed in [0, 1, 0x8000_0000, 0xdead_beef] {
            assert_eq!(seed_for(crc(seed, b"123456789"), b"123456789"), seed);
        }
    }

    #[test]
    fn has_the_standard_check_value() {
        assert_eq!(crc(0, b"123456789"), 0xe306_9283);
        assert_eq!(crc(crc(0, b"1234"), b"56789"), 0xe306_9283);
    }

    #[test]
    fn every_length_and_alignment_gets_the_sum_of_earlier_releases() {
        let bytes = Vec::from_iter((0..70_000_u64).map(|it| (it.pow(3) >> 5) as u8));
        for len in (0..3 * LONG_BYTES).chain([8192, 65_537]) {
            let (seed, piece) = (len as u32 * 65_521, &bytes[len % 61..][..len]);
            assert_eq!(
                crc(seed, piece),
                crc32c::crc32c_append(seed, piece),
                "{len}"
            );
        }
    }
}
