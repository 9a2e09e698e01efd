//! The hash of a page's id.

use std::hash::Hasher;

/// An unseeded hasher for page ids. Clients do not control them, and a seed would break
/// determinism.
#[derive(Default)]
pub(crate) struct PageHasher(u64);

impl Hasher for PageHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.write_u32(u32::from(byte));
        }
    }

    fn write_u32(&mut self, number: u32) {
        // Multiplying by a large odd number mixes the low bits upward. The rotation moves the mixed
        // bits back down to those that select the bucket.
        let mixed = (self.0 ^ u64::from(number)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = mixed.rotate_left(26);
    }
}
