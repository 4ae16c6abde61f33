//! File descriptors that are reserved for a listener. A node that has run out must still respond to
//! probes and commands, or it would be restarted for being busy.

use std::fs::File;
use std::io;
use std::task::Poll;

use tidegate_net::is_resource_exhaustion;

/// Open descriptors of `/dev/null`, which are closed one at a time when accept runs out of
/// descriptors.
pub(crate) struct SpareDescriptors {
    files: Vec<File>,
    count: usize,
}

impl SpareDescriptors {
    /// Reserves `count` descriptors, starting with the first accept.
    pub(crate) fn new(count: usize) -> Self {
        SpareDescriptors { files: Vec::new(), count }
    }

    /// Polls `accept`, with a spare descriptor if no other is left.
    pub(crate) fn poll_accept<T>(
        &mut self,
        mut accept: impl FnMut() -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        self.refill();
        let mut accepted = accept();
        if matches!(&accepted, Poll::Ready(Err(error)) if is_resource_exhaustion(error))
            && self.release()
        {
            accepted = accept();
            // accept(2) reports EMFILE even if no client is waiting. Take the descriptor back before a
            // worker does.
            self.refill();
        }
        accepted
    }

    /// Reopens released descriptors, as far as the limit allows.
    fn refill(&mut self) {
        while self.files.len() < self.count {
            let Ok(file) = File::open("/dev/null") else { return };
            self.files.push(file);
        }
    }

    /// Frees a descriptor; `false` when none is left.
    fn release(&mut self) -> bool {
        self.files.pop().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spare_descriptors_are_released_and_refilled() {
        let mut spare = SpareDescriptors::new(8);
        assert!(!spare.release());
        spare.refill();
        assert!((0..8).all(|_| spare.release()) && !spare.release());
        spare.refill();
        assert!(spare.release());
    }
}
