//! Tests of how segments are filled, reused and given back.
#![allow(clippy::unwrap_used)]

use testkit::random::Random;

use super::*;

const SEGMENT: usize = 64 << 10;
const PAGE: usize = 8 << 10;

fn segments() -> (Segments<u8>, Arc<Ledger>) {
    let ledger = Arc::<Ledger>::default();
    (Segments::new(&ledger), ledger)
}

fn copy(segments: &Segments<u8>, tag: u8, len: usize) -> Bytes {
    segments.copy(&vec![tag; len], tag, |_| SEGMENT)
}

#[test]
fn neighbouring_holes_take_a_larger_page() {
    let (segments, _) = segments();
    let mut pages = Vec::from_iter((0..8).map(|tag| Some(copy(&segments, tag, PAGE))));
    (pages[2], pages[4]) = (None, None);
    assert!(segments.has_hole_for(PAGE) && !segments.has_hole_for(PAGE + 1));
    pages[3] = None;
    let _large = copy(&segments, 9, 3 * PAGE);
    assert_eq!(
        segments.usage(),
        Usage {
            resident: SEGMENT,
            free: 0
        }
    );
}

#[test]
fn slice_keeps_only_its_page_of_a_closed_segment() {
    let (segments, ledger) = segments();
    let pages = Vec::from_iter((0..8).map(|tag| copy(&segments, tag, PAGE)));
    assert!(segments.close().is_none(), "nothing was freed");
    let value = pages[5].slice(100..200);
    drop(pages);
    assert_eq!(segments.close().unwrap().tags, [5]);
    segments.discard_unpinned();
    assert_eq!(ledger.balance(Purpose::Segments), PAGE as u64);
    assert!(!segments.has_hole_for(1));
    drop(segments);
    assert_eq!(value, [5; 100][..]);
    std::thread::scope(|threads| drop(threads.spawn(|| drop(value))));
    assert_eq!(ledger.balance(Purpose::Segments), 0);
}

#[test]
fn pages_of_any_size_keep_their_bytes_and_all_memory_goes_back() {
    let (segments, ledger) = segments();
    let (mut random, mut pages) = (Random(1), Vec::<Bytes>::new());
    for step in 0..20_000 {
        match random.below(100) {
            0 => drop(segments.close()),
            1 => segments.discard_unpinned(),
            2..50 if !pages.is_empty() => {
                let page = pages.swap_remove(random.below(pages.len() as u64) as usize);
                assert!(page[1..] == page[..page.len() - 1]);
            }
            _ => {
                let most = 1 << (6 + random.below(12));
                pages.push(copy(&segments, step as u8, 1 + random.below(most) as usize));
            }
        }
        if step % 100 == 0 {
            let held = pages.iter().map(|it| extent_bytes(it.len())).sum::<usize>();
            assert!(segments.usage().occupied() >= held);
        }
    }
    drop(pages);
    while segments.close().is_some() {}
    assert_eq!(segments.usage(), Usage::default());
    assert_eq!(ledger.balance(Purpose::Segments), 0);
}
