//! The relay buffer that all connections on a thread share.

use std::cell::RefCell;

use crate::write_size::{DEFAULT_WRITE_SIZE, MAX_WRITE_SIZE};

thread_local! {
    /// Holds no data between polls.
    static SHARED_BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; MAX_WRITE_SIZE].into_boxed_slice());
}

/// Calls `f` with `DEFAULT_WRITE_SIZE` bytes of the thread's buffer. Calls must not be nested.
pub fn with_shared_buffer<T>(f: impl FnOnce(&mut [u8]) -> T) -> T {
    with_sized_buffer(DEFAULT_WRITE_SIZE, f)
}

/// Like [`with_shared_buffer`], with `size` bytes. `size` must not exceed [`MAX_WRITE_SIZE`].
pub(super) fn with_sized_buffer<T>(size: usize, f: impl FnOnce(&mut [u8]) -> T) -> T {
    SHARED_BUFFER.with_borrow_mut(|buffer| f(&mut buffer[..size]))
}
