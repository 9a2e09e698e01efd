//! The allocator in a process of its own, since its count is global.

use program::allocator::Counting;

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
    check::<u64>();
    check::<u128>();
    check::<Line>();
}
