//! Reusable buffers for encoding, so that sending a message allocates nothing.

use std::cell::RefCell;
use std::ops::{Deref, DerefMut};

/// Maximum capacity that a buffer retains between uses.
const MAX_CAPACITY: usize = 128 * 1024;

thread_local! {
    /// Holds as many buffers as were ever in use at the same time, which is at most three.
    static FREE: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// An initially empty buffer that returns to its thread on drop. Do not hold it across an `await`.
pub(in crate::proxy::http) struct Scratch(Vec<u8>);

impl Scratch {
    pub(super) fn take() -> Self {
        Scratch(FREE.with_borrow_mut(Vec::pop).unwrap_or_default())
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let mut buffer = std::mem::take(&mut self.0);
        buffer.clear();
        buffer.shrink_to(MAX_CAPACITY);
        FREE.with_borrow_mut(|free| free.push(buffer));
    }
}

impl Deref for Scratch {
    type Target = Vec<u8>;

    fn deref(&self) -> &Vec<u8> {
        &self.0
    }
}

impl DerefMut for Scratch {
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        &mut self.0
    }
}
