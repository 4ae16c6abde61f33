//! Measures the memory of each session, and closes sessions to free it.
//!
//! Unlike a survey, this does not poll the sessions, so it works while the worker is overloaded.

use std::collections::HashMap;
use std::os::fd::RawFd;

use tidegate_base::common::memory::MemoryAccount;
use tidegate_net::socket_memory::{SocketMemory, discard_on_close};

use super::{CloseReason, ConnectionRegistry, MAX_SCAN_SLOTS, SlotStatus};

/// The socket of a free slot.
const NO_SOCKET: RawFd = -1;
/// The maximum heap buffer of a stalled HTTP/1 or TCP transfer. It is estimated instead of charged,
/// to keep accounting off the fast path.
const STALLED_TRANSFER_BYTES: usize = 64 * 1024;

/// The memory that one session holds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SessionMemory {
    /// The sum of its account.
    charged: usize,
    /// The buffers of the client's socket.
    pub(crate) socket: SocketMemory,
}

impl SessionMemory {
    /// The estimated bytes on the heap, plus the socket's buffers if `with_socket` is set.
    pub(crate) fn estimate(&self, with_socket: bool) -> usize {
        let is_stalled =
            self.socket.is_write_blocked() || self.socket.received >= STALLED_TRANSFER_BYTES;
        let transfer = if is_stalled { STALLED_TRANSFER_BYTES } else { 0 };
        self.charged + transfer + if with_socket { self.socket.total() } else { 0 }
    }
}

/// The memory state of a worker's sessions, by slot.
#[derive(Debug, Default)]
pub(super) struct MemorySlots {
    /// The clients' sockets. A socket closes shortly before its slot is freed, so other threads may
    /// only query it.
    sockets: Vec<RawFd>,
    /// Most sessions have no account.
    accounts: HashMap<u32, MemoryAccount>,
    /// The sessions that must close, with the bytes that they hold.
    closing: HashMap<u32, usize>,
}

impl MemorySlots {
    pub(super) fn insert(&mut self, slot: u32, socket: RawFd) {
        match self.sockets.get_mut(slot as usize) {
            Some(free) => *free = socket,
            None => self.sockets.push(socket),
        }
    }

    pub(super) fn remove(&mut self, slot: u32) {
        self.sockets[slot as usize] = NO_SOCKET;
        // The checks avoid hashing.
        if !self.accounts.is_empty() {
            self.accounts.remove(&slot);
        }
        if !self.closing.is_empty() {
            self.closing.remove(&slot);
        }
    }

    /// Returns `Cut` for a session that must close and `Yield` for the others, so that they allocate
    /// nothing until it has closed. Returns `None` if no session is closing.
    pub(super) fn status(&self, slot: u32) -> Option<SlotStatus> {
        if self.closing.is_empty() {
            return None;
        }
        if !self.closing.contains_key(&slot) {
            return Some(SlotStatus::Yield);
        }
        discard_on_close(self.sockets[slot as usize]);
        Some(SlotStatus::Cut(CloseReason::Memory))
    }

    /// The socket and the charged bytes of a session that is open and not closing.
    fn get(&self, slot: u32) -> Option<(RawFd, usize)> {
        let socket = *self.sockets.get(slot as usize)?;
        if socket == NO_SOCKET || self.closing.contains_key(&slot) {
            return None;
        }
        let charged = self.accounts.get(&slot).map_or(0, MemoryAccount::used);
        Some((socket, charged))
    }
}

impl ConnectionRegistry {
    /// Creates the account of the session in `slot`.
    pub(crate) fn open_account(&self, slot: u32) -> MemoryAccount {
        self.slots.lock().memory.accounts.entry(slot).or_default().clone()
    }

    /// Stops measuring the session in `slot`. Call this if its socket closes long before it ends,
    /// because the descriptor is then reused for another socket.
    pub(crate) fn forget_socket(&self, slot: u32) {
        self.slots.lock().memory.sockets[slot as usize] = NO_SOCKET;
    }

    /// Calls `visit` with the slot and the memory of each session that is not closing. The lock is
    /// not held during system calls.
    pub(crate) fn for_each_memory(&self, mut visit: impl FnMut(u32, SessionMemory)) {
        let count = self.slots.lock().sessions.len();
        for start in (0..count).step_by(MAX_SCAN_SLOTS) {
            let batch = start as u32..count.min(start + MAX_SCAN_SLOTS) as u32;
            let slots = self.slots.lock();
            let sessions: Vec<_> =
                batch.filter_map(|slot| Some((slot, slots.memory.get(slot)?))).collect();
            drop(slots);
            sessions.into_iter().for_each(|(slot, session)| visit(slot, measure(session)));
        }
    }

    /// Closes the session in `slot` if `confirm` returns the bytes that this frees. The slot may have
    /// been reused since it was measured. Returns whether the session will close.
    pub(crate) fn close_for_memory(
        &self,
        slot: u32,
        confirm: impl FnOnce(SessionMemory) -> Option<usize>,
    ) -> bool {
        let mut slots = self.slots.lock();
        let Some(bytes) = slots.memory.get(slot).map(measure).and_then(confirm) else {
            return false;
        };
        slots.memory.closing.insert(slot, bytes);
        // Under the lock, so that a session that stores its waker later sees the new generation.
        self.advance_generation();
        let waker = slots.sessions[slot as usize].waker.clone();
        drop(slots);
        if let Some(waker) = waker {
            waker.wake();
        }
        true
    }

    /// The bytes held by sessions that must close and are still open.
    pub(crate) fn closing_bytes(&self) -> usize {
        self.slots.lock().memory.closing.values().sum()
    }
}

fn measure((socket, charged): (RawFd, usize)) -> SessionMemory {
    SessionMemory { charged, socket: SocketMemory::of(socket) }
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::pin::pin;
    use std::sync::Arc;

    use futures_util::FutureExt as _;

    use super::*;

    /// A descriptor that is never open.
    const SOCKET: RawFd = RawFd::MAX;

    #[test]
    fn stalled_transfer_and_socket_buffers_are_estimated() {
        let estimates = |received, queued| {
            let socket = SocketMemory { received, queued, send_buffer: 300_000 };
            [false, true]
                .map(|with_socket| SessionMemory { charged: 5, socket }.estimate(with_socket))
        };
        assert_eq!(estimates(0, 0), [5, 5]);
        assert_eq!(estimates(100, 150_000), [5, 150_105]);
        assert_eq!(estimates(0, 250_000), [65_541, 315_541]);
        assert_eq!(estimates(100_000, 0), [65_541, 165_541]);
    }

    #[test]
    fn other_sessions_wait_until_the_selected_one_has_closed() {
        let registry = Arc::new(ConnectionRegistry::default());
        let [mut large, mut small] =
            [(); 2].map(|()| registry.register_socket([10, 0, 0, 1].into(), SOCKET));
        let _charge = registry.open_account(large.index()).charge(1000);
        let mut sizes = Vec::new();
        registry.for_each_memory(|slot, memory| sizes.push((slot, memory.estimate(true))));
        assert_eq!(sizes, [(large.index(), 1000), (small.index(), 0)]);

        assert!(!registry.close_for_memory(small.index(), |_| None));
        assert!(registry.close_for_memory(large.index(), |memory| Some(memory.estimate(true))));
        assert!(!registry.close_for_memory(large.index(), |_| Some(1)), "it is closed only once");
        assert_eq!(registry.closing_bytes(), 1000);
        assert_eq!(small.run_until_closed(pin!(ready(1))).now_or_never(), None);
        let result = large.run_until_closed(pin!(ready(1))).now_or_never();
        assert_eq!(result, Some(Err(CloseReason::Memory)));

        drop(large);
        assert_eq!(registry.closing_bytes(), 0);
        assert_eq!(small.run_until_closed(pin!(ready(1))).now_or_never(), Some(Ok(1)));
        let next = registry.register_socket([10, 0, 0, 2].into(), SOCKET);
        assert_eq!(registry.open_account(next.index()).used(), 0, "the account is not reused");
    }
}
