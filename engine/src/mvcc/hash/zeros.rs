//! Shifts a CRC-32C by a number of zero bytes. This gives the CRC of a concatenation from the CRCs
//! of its pieces, much faster than the `crc32c` crate's combine function.

/// A 32x32 matrix over GF(2). Element `i` is the image of CRC bit `i`.
type Effect = [u32; 32];

/// The CRC-32C polynomial, bit-reversed.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Element `n` is the matrix for 2^n zero bytes.
static POWERS: [Effect; 32] = powers();

const fn powers() -> [Effect; 32] {
    // Start with the matrix for one zero bit.
    let mut effect = [POLYNOMIAL; 32];
    let mut bit = 1;
    while bit < 32 {
        effect[bit] = 1 << (bit - 1);
        bit += 1;
    }
    effect = twice(&twice(&twice(&effect)));
    let mut powers = [effect; 32];
    let mut power = 1;
    while power < 32 {
        powers[power] = twice(&powers[power - 1]);
        power += 1;
    }
    powers
}

const fn twice(effect: &Effect) -> Effect {
    let mut both = [0; 32];
    let mut bit = 0;
    while bit < 32 {
        both[bit] = times(effect, effect[bit]);
        bit += 1;
    }
    both
}

pub const fn times(effect: &Effect, mut crc: u32) -> u32 {
    let mut sum = 0;
    while crc != 0 {
        sum ^= effect[crc.trailing_zeros() as usize];
        crc &= crc - 1;
    }
    sum
}

/// Shifts `crc` by `bytes` zero bytes.
pub fn append(mut crc: u32, mut bytes: u32) -> u32 {
    while bytes != 0 {
        crc = times(&POWERS[bytes.trailing_zeros() as usize], crc);
        bytes &= bytes - 1;
    }
    crc
}

#[cfg(test)]
mod tests {
    use super::append;

    #[test]
    fn combined_crc_matches_concatenation() {
        let bytes: Vec<u8> = (0..=u8::MAX).cycle().take(5000).collect();
        for cut in [0, 1, 2, 3, 255, 256, 4099, 5000] {
            let (first, second) = bytes.split_at(cut);
            let second_len = second.len() as u32;
            let joined = append(crc32c::crc32c(first), second_len) ^ crc32c::crc32c(second);
            assert_eq!(joined, crc32c::crc32c(&bytes), "cut at {cut}");
        }
        assert_eq!(
            append(7, u32::MAX),
            crc32c::crc32c_combine(7, 0, u32::MAX as usize)
        );
    }
}
