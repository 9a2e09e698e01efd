//! The input buffered per core is bounded and is released.

use super::*;

#[test]
fn reads_shrink_when_core_buffers_are_full() {
    let all = BufferedInput::default();
    let mut many: Vec<_> = (0..300).map(|_| Pace::new(&all)).collect();
    for pace in &mut many {
        let n = all.read_len(64 << 10);
        pace.keep(&vec![0; n]);
    }
    assert!(all.unread.bytes() <= UNREAD_BYTES_MAX + 300 * READ_LITTLE_BYTES);
    assert_eq!(many[7].take().len(), 64 << 10);
    assert!(!many[7].is_behind() && many[8].is_behind());
    drop(many);
    assert_eq!(all.unread.bytes(), 0);
}

#[test]
fn large_header_blocks_are_limited_under_pressure() {
    let all = BufferedInput::default();
    let mut many: Vec<_> = (0..32).map(|_| Pace::new(&all)).collect();
    for pace in &mut many {
        assert!(!pace.is_block_too_much(1 << 20));
    }
    let (mut large, mut small) = (Pace::new(&all), Pace::new(&all));
    assert!(!small.is_block_too_much(SMALL_BLOCK_BYTES));
    assert!(large.is_block_too_much(1 << 20));
    assert!(!large.is_block_too_much(0));
    drop((many, large, small));
    assert_eq!(all.blocks.bytes(), 0);
}
