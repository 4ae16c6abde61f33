//! A limiter allocates memory for new clients up to its bound. After that, its decisions do not
//! allocate, so a flood cannot grow the process further.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::net::IpAddr;
use std::time::Duration;

use tidegate::base::time;
use tidegate::traffic::{Limiter, MAX_KEYS};

use crate::flood::plan;

/// Wraps the system allocator and counts allocations per thread.
struct Counting;

thread_local! {
    /// Number of allocations and total bytes.
    static ASKED: Cell<(u64, usize)> = const { Cell::new((0, 0)) };
}

fn count(bytes: usize) {
    // The thread-local counter is unavailable while a thread exits.
    let _ = ASKED.try_with(|asked| {
        let (times, sum) = asked.get();
        asked.set((times + 1, sum + bytes));
    });
}

/// Returns the number of allocations and bytes that `work` requests.
fn asked(work: impl FnOnce()) -> (u64, usize) {
    let before = ASKED.get();
    work();
    let after = ASKED.get();
    (after.0 - before.0, after.1 - before.1)
}

// SAFETY: everything is handed on to the system's allocator as it came.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        // SAFETY: the caller's promise is the system allocator's demand.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        // SAFETY: as above.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size);
        // SAFETY: as above.
        unsafe { System.realloc(at, layout, size) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe { System.dealloc(at, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

#[test]
fn a_flood_of_decisions_asks_for_no_memory_once_the_table_has_grown() {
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
    let (times, bytes) = asked(|| flood(0));
    assert!(times <= 64 * 8 + 1, "{times} allocations while the table grows");
    assert!(bytes <= 2 * 57 * 65_536, "{bytes} B while the table grows");
    let grown = limiter.bytes();
    assert_eq!(asked(|| flood(500_000)), (0, 0), "allocations once it has grown");
    assert_eq!((limiter.bytes(), grown / 65_536), (grown, 56));
    assert_eq!(asked(|| drop(vec![1u8])), (1, 1), "allocations are counted");
}

#[test]
fn a_limit_that_nobody_has_come_to_costs_some_kilobytes() {
    let start = time::now();
    let mut limiter = None;
    let (_, bytes) = asked(|| {
        limiter = Some(Limiter::new(plan(10.0, 5.0, MAX_KEYS), 1, 7, start));
    });
    assert!(bytes <= 20 << 10, "{bytes} B");
    let (_, bytes) = asked(|| drop(limiter.unwrap().succeed(plan(10.0, 6.0, MAX_KEYS), start)));
    assert!(bytes <= 1 << 10, "{bytes} B for another plan");
}
