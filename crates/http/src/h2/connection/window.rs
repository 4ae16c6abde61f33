//! The flow control window that we grant to the peer (RFC 9113, section 6.9).

/// The receive window of a stream or a connection. Its `size` is split into the bytes that the peer
/// may still send, the bytes in our buffers, and the bytes that were consumed but not announced yet.
#[derive(Debug)]
pub(super) struct ReceiveWindow {
    size: u32,
    available: u32,
    released: u32,
}

impl ReceiveWindow {
    pub(super) fn new(size: u32) -> Self {
        ReceiveWindow { size, available: size, released: 0 }
    }

    pub(super) fn size(&self) -> u32 {
        self.size
    }

    /// Accounts for `length` received bytes. Returns `false` if they exceed the window.
    pub(super) fn receive(&mut self, length: usize) -> bool {
        let Some(rest) = self.available.checked_sub(length as u32) else { return false };
        self.available = rest;
        true
    }

    /// Accounts for `length` consumed bytes. Returns the increment for a WINDOW_UPDATE once it is
    /// worth a frame: it is a quarter of the window, or at least doubles what the peer may send.
    pub(super) fn release(&mut self, length: usize) -> Option<u32> {
        self.released += length as u32;
        if self.released == 0 || self.released < self.available.min(self.size / 4) {
            return None;
        }
        self.available += self.released;
        Some(std::mem::take(&mut self.released))
    }

    /// Lowers the size toward `size` by withholding some of `length` consumed bytes, because a window
    /// cannot be revoked. Returns the other bytes, which must be released.
    pub(super) fn shrink(&mut self, size: u32, length: usize) -> usize {
        let withheld = self.size.saturating_sub(size).min(length as u32);
        self.size -= withheld;
        length - withheld as usize
    }

    /// Raises the size to `size`, and returns the increment to announce.
    pub(super) fn grow(&mut self, size: u32) -> u32 {
        let increment = size - std::mem::replace(&mut self.size, size);
        self.available += increment;
        increment
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_releases_are_batched_unless_the_peer_is_almost_blocked() {
        let mut window = ReceiveWindow::new(1000);
        assert!(window.receive(300));
        assert_eq!([window.release(249), window.release(1)], [None, Some(250)]);
        assert!(window.receive(940) && !window.receive(11));
        assert_eq!([window.release(9), window.release(1)], [None, Some(10)]);
        assert!(window.receive(20));
        assert_eq!(window.release(0), None);
    }
}
