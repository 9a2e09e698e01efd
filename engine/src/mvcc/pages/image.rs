//! Puts the bytes of a page file together from the cache, so that a member which copies the file
//! costs this one no reads.

use std::ops::Range;

use bytes::Bytes;

use super::Pages;
use crate::limits::BLOCK_BYTES;
use crate::mvcc::version::PageId;

/// The sealed part of `range` in `file`, in pieces. Empty unless all of it is cached.
pub fn cached_image(pages: &Pages, file: u32, range: Range<u64>) -> Vec<Bytes> {
    let (files, cache) = (pages.inner.files.borrow(), pages.inner.cache.borrow());
    let gather = || {
        let (known, mut at, mut pieces) = (files.get(&file)?, range.start, Vec::new());
        let offset_of = |block: u32| u64::from(block) * BLOCK_BYTES as u64;
        let end = range.end.min(offset_of(known.image.blocks));
        while at < end {
            let block = (0..=(at / BLOCK_BYTES as u64) as u32).rfind(|it| known.starts.has(*it))?;
            let (image, start) = (
                cache.peek_whole(PageId { file, block })?.image(),
                offset_of(block),
            );
            // It ends too early if the next page is garbage, whose start is unknown.
            let next = Some(end.min(start + image.len() as u64)).filter(|next| *next > at)?;
            pieces.push(image.slice((at - start) as usize..(next - start) as usize));
            at = next;
        }
        Some(pieces)
    };
    gather().unwrap_or_default()
}
