//! Tests of incremental CRC32C and out-of-bounds fields.

use super::{bytes_at, u32_at};

#[test]
fn out_of_bounds_reads_return_zero() {
    assert_eq!(u32_at(&[1, 0, 0, 0, 9], 0), 1);
    assert_eq!(u32_at(&[1, 2, 3], 0), 0);
    assert_eq!(bytes_at::<4>(&[1, 2, 3], 7), [0; 4]);
}
