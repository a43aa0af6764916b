//! A counting allocator that measures the peak memory of a decoder. It detects decoders that allocate for a length
//! prefix before they check that the input has that many bytes. It is the global allocator of every binary that links
//! this crate.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    /// Bytes that this thread has allocated: the current amount, and the peak since the last measurement began.
    /// Signed, because a thread can free memory that another thread allocated.
    static ALLOCATED: Cell<(isize, isize)> = const { Cell::new((0, 0)) };
    /// Number of times that this thread has allocated memory or enlarged an allocation.
    static ALLOCATIONS: Cell<usize> = const { Cell::new(0) };
}

fn count(bytes: isize) {
    // The thread-locals may already be destroyed while a thread exits.
    let _ = ALLOCATIONS.try_with(|allocations| allocations.set(allocations.get() + usize::from(bytes > 0)));
    let _ = ALLOCATED.try_with(|counters| {
        let (current, peak) = counters.get();
        let current = current.saturating_add(bytes);
        counters.set((current, peak.max(current)));
    });
}

fn signed(bytes: usize) -> isize {
    isize::try_from(bytes).unwrap_or(isize::MAX)
}

/// Wraps the system allocator and counts the allocated bytes per thread.
struct CountingAllocator;

#[global_allocator]
static COUNTING: CountingAllocator = CountingAllocator;

#[expect(unsafe_code, reason = "only a global allocator can observe allocations")]
// SAFETY: all calls are forwarded to the system allocator, and the counter neither allocates nor unwinds.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(signed(layout.size()));
        // SAFETY: the caller upholds the contract of this method.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(signed(layout.size()));
        // SAFETY: the caller upholds the contract of this method.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        count(-signed(layout.size()));
        // SAFETY: the caller upholds the contract of this method.
        unsafe { System.dealloc(ptr, layout) }
    }

    unsafe fn realloc(&self, ptr: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(signed(size).saturating_sub(signed(layout.size())));
        // SAFETY: the caller upholds the contract of this method.
        unsafe { System.realloc(ptr, layout, size) }
    }
}

/// Runs `work` and returns its result and the peak number of additional bytes that it allocated on this thread.
pub fn peak_bytes<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let (baseline, _) = ALLOCATED.get();
    ALLOCATED.set((baseline, baseline));
    let result = work();
    let (_, peak) = ALLOCATED.get();
    (result, usize::try_from(peak.saturating_sub(baseline)).unwrap_or_default())
}

/// Drops a value and returns the number of bytes that this frees.
pub fn freed_bytes<T>(value: T) -> usize {
    let (before, _) = ALLOCATED.get();
    drop(value);
    let (after, _) = ALLOCATED.get();

    usize::try_from(before.saturating_sub(after)).unwrap_or_default()
}

/// Runs `work` and returns how often it allocated memory or enlarged an allocation on this thread.
pub fn count_allocations(work: impl FnOnce()) -> usize {
    let before = ALLOCATIONS.get();
    work();
    ALLOCATIONS.get() - before
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peak_includes_temporary_but_not_earlier_allocations() {
        let existing = vec![1_u8; 1 << 20];
        let (len, peak) = peak_bytes(|| {
            drop(std::hint::black_box(vec![0_u8; 5_000]));
            std::hint::black_box(vec![0_u8; 3_000]).len()
        });
        assert_eq!((len, existing.len()), (3_000, 1 << 20));
        assert!((5_000..8_000).contains(&peak), "{peak}");
    }
}
