//! Takes the page cache's segments from the kernel. They alone get huge pages: the cache fills what
//! it takes, whereas a heap in huge pages doubles in size.
//!
//! The kernel clears huge pages faster, and frees them faster after a crash, before it closes the
//! sockets. For the heap they would save about 5% of a saturated member's CPU, and none at a steady
//! load.

use std::ops::Range;
use std::ptr::{self, NonNull};
use std::time::{Duration, Instant};

use engine::memory::Mapping;
use engine::memory::segments::SEGMENT_BYTES_MAX;

/// A flag of `PR_SET_THP_DISABLE`, since Linux 6.18.
const EXCEPT_ADVISED: libc::c_ulong = 1 << 1;

/// The huge segments that wait for an executor, beside the one in the thread's hands.
const READY_SEGMENTS: usize = 2;

/// Without a CPU of its own, the thread rests so many times as long as its last huge page took.
const REST_TIMES: u32 = 32;
const REST_MAX: Duration = Duration::from_secs(1);

/// Small pages are made resident in steps of this size, which is cheaper than a fault for each.
const POPULATE_BYTES: usize = 128 << 10;

const HOST_SETTING: &str = "/sys/kernel/mm/transparent_hugepage/enabled";

/// Lets this process have huge pages only where it asks for them. If the host gives them unasked,
/// and its kernel cannot make that exception, the process gets none.
pub fn refuse_unasked_huge_pages() {
    let (on, unused): (libc::c_ulong, libc::c_ulong) = (1, 0);
    // SAFETY: this option takes only numbers.
    if unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, on, EXCEPT_ADVISED, unused, unused) } == 0 {
        return;
    }
    // mimalloc has turned all of them off by now, so they are turned on again if that is safe. A
    // sandbox may forbid either, and the ledger then counts what huge pages cost.
    let must_ask = std::fs::read_to_string(HOST_SETTING).is_ok_and(|it| it.contains("[madvise]"));
    let _ = rustix::thread::disable_transparent_huge_pages(!must_ask);
}

/// Hands out segments. To find a huge page the kernel may compact memory for a long time, so a
/// thread of its own waits for those, and an executor takes small pages if none is ready.
#[derive(Debug)]
pub(super) struct Supply {
    /// Starts the thread's work, so that a small cache costs no huge page.
    begin: flume::Sender<()>,
    ready: flume::Receiver<Segment>,
}

impl Supply {
    /// Unless it `has_spare_cpu`, the thread displaces an executor for as long as a huge page
    /// takes. That is milliseconds in a virtual machine whose host has yet to back the page.
    pub fn start(has_spare_cpu: bool) -> Self {
        let ((begin, begun), (offer, ready)) = (flume::bounded(1), flume::bounded(READY_SEGMENTS));
        let prepare = move || {
            let _ = begun.recv();
            drop(begun);
            loop {
                let began = Instant::now();
                let Some(segment) = Segment::huge() else {
                    return;
                };
                let took = began.elapsed();
                if offer.send(segment).is_err() {
                    return;
                }
                if !has_spare_cpu {
                    std::thread::sleep((REST_TIMES * took).min(REST_MAX));
                }
            }
        };
        let thread = std::thread::Builder::new().name("stoa-segments".to_owned());
        if let Err(error) = thread.spawn(prepare) {
            tracing::warn!(%error, "the page cache will get no huge pages");
        }
        Self { begin, ready }
    }

    /// `None` if the kernel refuses, as when the process has too many mappings.
    pub fn take(&self, len: usize) -> Option<Segment> {
        let huge = || {
            let _ = self.begin.try_send(());
            self.ready.try_recv().ok()
        };
        let huge = (len == SEGMENT_BYTES_MAX).then(huge).flatten();
        huge.or_else(|| Segment::map(len.next_multiple_of(rustix::param::page_size())))
    }
}

/// Anonymous memory. Small pages of it become resident as they are written.
#[derive(Debug)]
pub(super) struct Segment {
    start: NonNull<u8>,
    /// A multiple of the kernel's page size.
    len: usize,
    /// So many bytes from the start on have been made resident.
    populated: usize,
    asks_for_huge_pages: bool,
}

// SAFETY: the segment owns its mapping, which any thread may use or unmap.
unsafe impl Send for Segment {}

impl Segment {
    /// One of the largest size, in a huge page if the kernel has any.
    fn huge() -> Option<Self> {
        const LEN: usize = SEGMENT_BYTES_MAX;
        // A huge page needs an aligned address. The highest one joins the mapping above it.
        let mut segment = Self::map(2 * LEN)?;
        let offset = LEN - segment.start.addr().get() % LEN;
        segment.keep_only(offset..offset + LEN);
        segment.asks_for_huge_pages = segment.advise(0..LEN, libc::MADV_HUGEPAGE);
        // SAFETY: the mapping is writable, and nothing else refers to it.
        unsafe { segment.start.write_volatile(0) };
        // An executor then has nothing to populate, whether or not the kernel had a huge page.
        segment.prepare(LEN);
        Some(segment)
    }

    fn map(len: usize) -> Option<Self> {
        let (access, kind) = (
            libc::PROT_READ | libc::PROT_WRITE,
            libc::MAP_PRIVATE | libc::MAP_ANONYMOUS,
        );
        // SAFETY: a new anonymous mapping at an address of the kernel's choice replaces nothing.
        let start = unsafe { libc::mmap(ptr::null_mut(), len, access, kind, -1, 0) };
        Some(Self {
            start: NonNull::new(start.cast()).filter(|_| start != libc::MAP_FAILED)?,
            len,
            populated: 0,
            asks_for_huge_pages: false,
        })
    }

    fn keep_only(&mut self, kept: Range<usize>) {
        self.unmap(kept.end..self.len);
        self.unmap(0..kept.start);
        // SAFETY: `kept` lies within the mapping.
        (self.start, self.len) = (unsafe { self.start.add(kept.start) }, kept.len());
    }

    /// Only for a range that is not used again.
    fn unmap(&mut self, range: Range<usize>) {
        assert!(range.end <= self.len, "a segment unmaps only itself");
        // SAFETY: the range lies within the mapping, and nothing refers to it.
        if !range.is_empty() && unsafe { libc::munmap(self.at(range.start), range.len()) } != 0 {
            // Splitting a mapping fails if the process has too many. Its memory can still go back.
            self.advise(range, libc::MADV_DONTNEED);
        }
    }

    /// `MADV_DONTNEED` is only for a range to which nothing refers. Returns whether it was taken.
    fn advise(&mut self, range: Range<usize>, advice: libc::c_int) -> bool {
        assert!(range.end <= self.len, "a segment advises only on itself");
        // SAFETY: the range lies within the mapping, and no other advice changes its content.
        unsafe { libc::madvise(self.at(range.start), range.len(), advice) == 0 }
    }

    fn at(&self, offset: usize) -> *mut libc::c_void {
        self.start.as_ptr().wrapping_add(offset).cast()
    }
}

// SAFETY: the mapping is aligned to a page, has at least the length, and lasts until the drop.
unsafe impl Mapping for Segment {
    fn start(&mut self) -> NonNull<u8> {
        self.start
    }

    fn prepare(&mut self, len: usize) {
        if len > self.populated {
            let end = len.next_multiple_of(POPULATE_BYTES).min(self.len);
            // Before Linux 5.14 this fails, and the pages come by faults.
            self.advise(self.populated..end, libc::MADV_POPULATE_WRITE);
            self.populated = end;
        }
    }

    // SAFETY: as in the trait.
    unsafe fn discard(&mut self, range: Range<usize>) -> usize {
        let page = rustix::param::page_size();
        let whole = range.start.next_multiple_of(page)..range.end / page * page;
        if whole.is_empty() {
            return 0;
        }
        if std::mem::take(&mut self.asks_for_huge_pages) {
            // A huge page stays charged until it is split, which advice on a part of it does. And
            // the kernel must not join the parts again.
            self.advise(0..self.len, libc::MADV_NOHUGEPAGE);
            self.advise(whole.start..whole.start + page, libc::MADV_COLD);
        }
        if self.advise(whole.clone(), libc::MADV_DONTNEED) {
            whole.len()
        } else {
            0
        }
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        self.unmap(0..self.len);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn discarding_spares_the_pages_that_have_other_bytes() {
        let page = rustix::param::page_size();
        for mut segment in [Segment::map(8 * page).unwrap(), Segment::huge().unwrap()] {
            let (start, len) = (segment.start(), segment.len);
            assert!(len < SEGMENT_BYTES_MAX || start.addr().get().is_multiple_of(len));
            // SAFETY: the segment has this length, and is used only here.
            let bytes = unsafe {
                start.write_bytes(7, len);
                assert_eq!(segment.discard(10..page + 10), 0);
                assert_eq!(segment.discard(page + 10..4 * page + 10), 2 * page);
                std::slice::from_raw_parts(start.as_ptr(), len)
            };
            let is_right = |(at, byte): (usize, &u8)| (*byte == 0) == (2..4).contains(&(at / page));
            assert!(bytes.iter().enumerate().all(is_right));
        }
    }
}
