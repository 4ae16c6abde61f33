//! The binary's allocator, and the return of freed heap memory to the kernel.

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::c_void;

use mimalloc::MiMalloc;

/// mimalloc aligns every block to at least one word.
const NATURAL_ALIGNMENT: usize = align_of::<usize>();

unsafe extern "C" {
    /// Thread-safe, and takes no pointers.
    safe fn mi_collect(force: bool);
    /// Thread-safe, and takes no pointers.
    safe fn mi_malloc(size: usize) -> *mut c_void;
}

/// mimalloc, which suits the many short-lived allocations of connections.
///
/// [`MiMalloc`] always calls `mi_malloc_aligned`. Unless the size class is a power of two or has a
/// free block, that function takes a slow path and pads the size, often into the next class.
#[derive(Debug)]
pub struct Allocator;

// SAFETY: every block comes from mimalloc with at least the requested size and alignment, and mimalloc
// frees and resizes a block regardless of the function that allocated it.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.align() <= NATURAL_ALIGNMENT {
            return mi_malloc(layout.size()).cast();
        }
        // SAFETY: the caller has the same obligations.
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller has the same obligations.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller has the same obligations.
        unsafe { MiMalloc.realloc(block, layout, size) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller has the same obligations.
        unsafe { MiMalloc.dealloc(block, layout) }
    }
}

/// Returns free pages to the kernel now. Otherwise mimalloc keeps them for at least a second, and
/// glibc, from which zstd allocates, may keep them indefinitely.
pub fn release_free_memory() {
    mi_collect(true);
    // SAFETY: `malloc_trim` is thread-safe and takes no pointers.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    unsafe extern "C" {
        fn mi_usable_size(block: *const c_void) -> usize;
    }

    /// Allocates and frees a block, and returns its address and usable size.
    fn allocate(size: usize, alignment: usize) -> (usize, usize) {
        let layout = Layout::from_size_align(size, alignment).unwrap();
        // SAFETY: the size is not zero, and the block is freed once, after its last use.
        unsafe {
            let block = Allocator.alloc(layout);
            assert!(!block.is_null());
            let usable = mi_usable_size(block.cast());
            Allocator.dealloc(block, layout);
            (block.addr(), usable)
        }
    }

    #[test]
    fn block_that_fills_its_size_class_is_not_padded() {
        for size in [96, 896, 1280, 20_480] {
            assert_eq!(allocate(size, NATURAL_ALIGNMENT).1, size);
        }
    }

    #[test]
    fn every_block_has_its_size_and_alignment() {
        for alignment in [1, 2, 4, 8, 16, 64, 4096] {
            for size in (1..300).chain([1000, 70_001, 5_000_001]) {
                let (address, usable) = allocate(size, alignment);
                assert!(address % alignment == 0 && usable >= size, "{size}, {alignment}");
            }
        }
    }
}
