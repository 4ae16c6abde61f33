//! A limiter allocates memory for new clients up to its bound. After that, its decisions do not
//! allocate, so a flood cannot grow the process further.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::net::IpAddr;
use std::time::Duration;

use tidegate_base::common::time;
use tidegate_limits::{Limiter, MAX_KEYS};

use crate::flood::plan;

/// Wraps the system allocator and counts allocations per thread.
struct CountingAllocator;

thread_local! {
    /// Number of allocations and total bytes.
    static ALLOCATIONS: Cell<(u64, usize)> = const { Cell::new((0, 0)) };
}

fn record_allocation(bytes: usize) {
    // The thread-local counter is unavailable while a thread exits.
    let _ = ALLOCATIONS.try_with(|counter| {
        let (allocations, total_bytes) = counter.get();
        counter.set((allocations + 1, total_bytes + bytes));
    });
}

/// Returns the number of allocations and bytes that `work` requests.
fn measure_allocations(work: impl FnOnce()) -> (u64, usize) {
    let before = ALLOCATIONS.get();
    work();
    let after = ALLOCATIONS.get();
    (after.0 - before.0, after.1 - before.1)
}

// SAFETY: every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record_allocation(layout.size());
        // SAFETY: the caller upholds the same contract that the system allocator requires.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        record_allocation(layout.size());
        // SAFETY: as above.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, ptr: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        record_allocation(size);
        // SAFETY: as above.
        unsafe { System.realloc(ptr, layout, size) }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe { System.dealloc(ptr, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

#[test]
#[ignore = "slow without optimization"]
fn decisions_do_not_allocate_once_table_is_full() {
    let start = time::now();
    let limiter = Limiter::new(plan(10.0, 5.0, 65_536), 1, 7, start);
    let client = |n: u32| IpAddr::V4((0x0a00_0000 + n).into());
    let flood = |from: u32| {
        for n in from..from + 500_000 {
            let now = start + Duration::from_micros(2) * n;
            // A new client, a known client that is admitted, and a client that is rejected.
            for n in [n, n / 2, 3] {
                limiter.admit(client(n), now);
            }
        }
    };
    // Each of the 64 shards doubles its sets from 1 to 128, so half of the allocated bytes stay in
    // use. One more allocation reports evicted keys.
    let (allocations, bytes) = measure_allocations(|| flood(0));
    assert!(allocations <= 64 * 8 + 1, "{allocations} allocations while the table grows");
    assert!(bytes <= 2 * 57 * 65_536, "{bytes} B while the table grows");
    let full_size = limiter.bytes();
    assert_eq!(measure_allocations(|| flood(500_000)), (0, 0), "allocations once it has grown");
    assert_eq!((limiter.bytes(), full_size / 65_536), (full_size, 56));
    assert_eq!(measure_allocations(|| drop(vec![1u8])), (1, 1), "allocations are counted");
}

#[test]
fn unused_limiter_allocates_only_a_few_kilobytes() {
    let start = time::now();
    let mut limiter = None;
    let (_, bytes) = measure_allocations(|| {
        limiter = Some(Limiter::new(plan(10.0, 5.0, MAX_KEYS), 1, 7, start));
    });
    assert!(bytes <= 20 << 10, "{bytes} B");
    let (_, bytes) =
        measure_allocations(|| drop(limiter.unwrap().succeed(plan(10.0, 6.0, MAX_KEYS), start)));
    assert!(bytes <= 1 << 10, "{bytes} B for another plan");
}
