//! The relay buffer that all connections on a thread share.

use std::cell::RefCell;

/// Maximum size of one read.
const BUFFER_SIZE: usize = 64 * 1024;

thread_local! {
    /// Holds no data between polls.
    static SHARED_BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; BUFFER_SIZE].into_boxed_slice());
}

/// Calls `f` with the thread's buffer. Calls must not be nested.
pub(in crate::net) fn with_shared_buffer<T>(f: impl FnOnce(&mut [u8]) -> T) -> T {
    SHARED_BUFFER.with_borrow_mut(|buffer| f(buffer))
}
