//! Tests of incremental CRC32C and out-of-bounds fields.

use super::{bytes_at, crc, u32_at};

#[test]
fn crc32c_check_value_and_continuation() {
    assert_eq!(crc(0, b"123456789"), 0xe306_9283);
    assert_eq!(crc(crc(0, b"1234"), b"56789"), 0xe306_9283);
}

#[test]
fn out_of_bounds_reads_return_zero() {
    assert_eq!(u32_at(&[1, 0, 0, 0, 9], 0), 1);
    assert_eq!(u32_at(&[1, 2, 3], 0), 0);
    assert_eq!(bytes_at::<4>(&[1, 2, 3], 7), [0; 4]);
}
