//! The allocator in a process of its own, since its count is global.

use program::allocator::{Counting, open_credit, release_spares};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

#[derive(Clone, Copy, Default)]
#[repr(align(64))]
struct Line(#[expect(dead_code, reason = "it gives the type a size")] u8);

fn check<T: Copy + Default>() {
    let is_aligned = |it: &Vec<T>| std::hint::black_box(it.as_ptr()).is_aligned();
    for len in 1..600 {
        let mut all = [(); 4].map(|()| vec![T::default(); len]);
        assert!(all.iter().all(is_aligned), "{len}");
        all.iter_mut().for_each(|it| it.reserve_exact(1));
        assert!(all.iter().all(is_aligned), "{len} and one more");
    }
}

#[test]
fn new_and_grown_blocks_are_aligned() {
    for _ in ["as any thread", "as an executor"] {
        check::<u64>();
        check::<u128>();
        check::<Line>();
        open_credit();
    }
}

#[test]
fn spare_block_has_room_for_each_size_that_it_serves() {
    open_credit();
    let mut held = Vec::new();
    for step in 0..20_000_usize {
        let mut block = vec![step as u8; step * 7919 % 4200];
        if step % 3 == 0 {
            block.truncate(block.len() / 2);
            block.shrink_to_fit();
        }
        held.push((step as u8, block));
        if held.len() > 200 {
            let (byte, block) = held.swap_remove(step * 31 % 200);
            assert!(block.iter().all(|it| *it == byte), "{step}");
        }
        if step % 5000 == 0 {
            release_spares();
        }
    }
}
