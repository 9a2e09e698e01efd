//! Aligned buffers for direct I/O. Each thread pools freed buffers by size, because fresh
//! memory costs a page fault per 4 KiB.

use std::alloc::{self, Layout};
use std::cell::RefCell;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;
use std::slice;

use bytes::Bytes;

/// Address and length alignment that every disk accepts for direct I/O.
pub const ALIGN_BYTES: usize = 4096;

/// Larger buffers are not pooled.
const POOLED_BUFFER_MAX_BYTES: usize = 256 << 10;

/// Maximum total size of one thread's pool.
const POOL_MAX_BYTES: usize = 512 << 10;

thread_local! {
    static POOL: RefCell<BufferPool> =
        const { RefCell::new(BufferPool { bytes: 0, by_size: Vec::new() }) };
}

/// The pool of free buffers, indexed by size in blocks.
struct BufferPool {
    bytes: usize,
    by_size: Vec<Vec<NonNull<u8>>>,
}

/// A buffer whose address and capacity are multiples of [`ALIGN_BYTES`].
#[derive(Debug)]
pub struct DirectBuf {
    start: NonNull<u8>,
    capacity: usize,
    len: usize,
}

impl DirectBuf {
    /// A zeroed buffer of `len` bytes.
    pub fn zeroed(len: usize) -> Self {
        let capacity = capacity(len);
        if let Some(start) = take(capacity) {
            // SAFETY: we own this allocation, and it is `capacity` bytes long.
            unsafe { start.write_bytes(0, capacity) };
            return Self {
                start,
                capacity,
                len,
            };
        }
        // SAFETY: the layout's size is non-zero.
        let start = unsafe { alloc::alloc_zeroed(layout(capacity)) };
        Self::of(start, capacity, len)
    }

    /// An empty buffer with uninitialised capacity for at least `wanted` bytes.
    pub fn empty(wanted: usize) -> Self {
        let capacity = capacity(wanted);
        let start = take(capacity).map_or_else(
            // SAFETY: the layout's size is non-zero.
            || unsafe { alloc::alloc(layout(capacity)) },
            NonNull::as_ptr,
        );
        Self::of(start, capacity, 0)
    }

    fn of(start: *mut u8, capacity: usize, len: usize) -> Self {
        let Some(start) = NonNull::new(start) else {
            alloc::handle_alloc_error(layout(capacity))
        };
        Self {
            start,
            capacity,
            len,
        }
    }

    /// A pointer valid for writes of the whole capacity.
    pub fn as_mut_ptr(&mut self) -> *mut u8 {
        self.start.as_ptr()
    }

    /// Sets the number of initialised bytes.
    ///
    /// # Safety
    /// `len` must not exceed the capacity, and the first `len` bytes must be initialised.
    pub unsafe fn set_len(&mut self, len: usize) {
        debug_assert!(len <= self.capacity);
        self.len = len;
    }

    pub fn concat(pieces: &[Bytes]) -> Self {
        let mut buf = Self::empty(pieces.iter().map(Bytes::len).sum());
        pieces.iter().for_each(|piece| buf.extend(piece));
        buf
    }

    #[inline]
    pub fn extend(&mut self, bytes: &[u8]) {
        assert!(
            bytes.len() <= self.capacity - self.len,
            "a buffer grows within its capacity"
        );
        // SAFETY: the range is within the allocation, which `self` owns.
        unsafe {
            self.as_mut_ptr()
                .add(self.len)
                .copy_from_nonoverlapping(bytes.as_ptr(), bytes.len())
        };
        self.len += bytes.len();
    }

    /// Appends zeros until the buffer has `len` bytes.
    pub fn grow(&mut self, len: usize) {
        assert!(
            (self.len..=self.capacity).contains(&len),
            "a buffer grows within its capacity"
        );
        // SAFETY: the range is within the allocation, which `self` owns.
        unsafe { self.start.add(self.len).write_bytes(0, len - self.len) };
        self.len = len;
    }
}

impl Drop for DirectBuf {
    fn drop(&mut self) {
        if keep(self.start, self.capacity) {
            return;
        }
        // SAFETY: it was allocated with this layout.
        unsafe { alloc::dealloc(self.start.as_ptr(), layout(self.capacity)) };
    }
}

impl Deref for DirectBuf {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: `self` owns the memory, and its first `len` bytes are initialised.
        unsafe { slice::from_raw_parts(self.start.as_ptr(), self.len) }
    }
}

impl DerefMut for DirectBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: the first `len` bytes are initialised, and `&mut self` gives exclusive access.
        unsafe { slice::from_raw_parts_mut(self.start.as_ptr(), self.len) }
    }
}

impl AsRef<[u8]> for DirectBuf {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl AsMut<[u8]> for DirectBuf {
    fn as_mut(&mut self) -> &mut [u8] {
        self
    }
}

// SAFETY: the buffer owns its allocation, which any thread may use or free.
unsafe impl Send for DirectBuf {}

// SAFETY: a shared reference allows only reads.
unsafe impl Sync for DirectBuf {}

fn capacity(len: usize) -> usize {
    len.max(1).next_multiple_of(ALIGN_BYTES)
}

fn layout(capacity: usize) -> Layout {
    Layout::from_size_align(capacity, ALIGN_BYTES).expect("a buffer fits the address space")
}

fn take(capacity: usize) -> Option<NonNull<u8>> {
    let taken = POOL.try_with(|kept| {
        let mut kept = kept.borrow_mut();
        let start = kept.by_size.get_mut(capacity / ALIGN_BYTES)?.pop()?;
        kept.bytes -= capacity;
        Some(start)
    });
    taken.ok().flatten()
}

fn keep(start: NonNull<u8>, capacity: usize) -> bool {
    let kept = POOL.try_with(|kept| {
        let mut kept = kept.borrow_mut();
        if capacity > POOLED_BUFFER_MAX_BYTES || kept.bytes + capacity > POOL_MAX_BYTES {
            return false;
        }
        let size = capacity / ALIGN_BYTES;
        if kept.by_size.len() <= size {
            kept.by_size.resize_with(size + 1, Vec::new);
        }
        kept.by_size[size].push(start);
        kept.bytes += capacity;
        true
    });
    kept.unwrap_or(false)
}

impl Drop for BufferPool {
    fn drop(&mut self) {
        for (size, starts) in self.by_size.iter_mut().enumerate() {
            for start in starts.drain(..) {
                // SAFETY: every buffer in `by_size[size]` was allocated with this layout.
                unsafe { alloc::dealloc(start.as_ptr(), layout(size * ALIGN_BYTES)) };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reused_buffer_is_zeroed_and_aligned() {
        for _ in 0..3 {
            let mut buf = DirectBuf::zeroed(10_000);
            assert_eq!(buf.len(), 10_000);
            assert_eq!(buf.as_mut_ptr() as usize % ALIGN_BYTES, 0);
            assert!(buf.iter().all(|byte| *byte == 0));
            buf.fill(0xff);
            buf.grow(12_000);
            assert_eq!(buf[9_999..], [&[0xff][..], &[0; 2000]].concat());
            buf.fill(0xff);
        }
    }

    #[test]
    fn per_thread_pool_is_bounded() {
        let many: Vec<_> = (0..64).map(|_| DirectBuf::zeroed(1 << 17)).collect();
        drop(many);
        drop(DirectBuf::zeroed(POOLED_BUFFER_MAX_BYTES + 1));
        POOL.with_borrow(|kept| assert_eq!(kept.bytes, POOL_MAX_BYTES));
    }
}
