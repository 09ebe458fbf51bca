//! An allocator that measures the memory of each thread. libFuzzer's own limit on allocations needs a sanitizer, and
//! its limit on resident memory misses an allocation that is never written.

#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

thread_local! {
    /// The bytes that this thread has allocated and not freed since the measurement began, and their maximum. The cell
    /// has no destructor, so an access never allocates or fails.
    static BYTES: Cell<(isize, isize)> = const { Cell::new((0, 0)) };
}

fn count(change_bytes: isize) {
    let (current, peak) = BYTES.get();
    let current = current.saturating_add(change_bytes);
    BYTES.set((current, peak.max(current)));
}

// SAFETY: Each method passes its arguments to the system's allocator, and returns that allocator's result.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size().cast_signed());
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size().cast_signed());
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_bytes: usize) -> *mut u8 {
        count(new_bytes.cast_signed() - layout.size().cast_signed());
        unsafe { System.realloc(pointer, layout, new_bytes) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(-layout.size().cast_signed());
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// Runs `work`, and returns its result with the maximum number of bytes that it had allocated on this thread at a time.
pub(crate) fn with_peak_bytes<R>(work: impl FnOnce() -> R) -> (R, usize) {
    BYTES.set((0, 0));
    let result = work();
    (result, BYTES.get().1.cast_unsigned())
}
