//! The node's memory pressure as one worker sees it, and the counters of its effects.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU64};

use tidegate_base::common::memory::MemoryAccount;

/// The memory that a connection may hold in addition to one full response buffer. Without this
/// limit, an HTTP/2 client could fill a buffer for each of its streams.
const MAX_EXTRA_CONNECTION_BYTES: usize = 32 << 20;

/// The steps that keep the node within its memory limit. Each step includes the earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemoryPressure {
    /// Nothing.
    #[default]
    Normal,
    /// New responses are not compressed.
    StopCompressing,
    /// Idle HTTP connections are closed, and then the connections that hold the most memory.
    CloseConnections,
    /// New HTTP requests and new connections of TCP rules are rejected.
    RejectRequests,
}

impl MemoryPressure {
    /// The name in logs and metrics.
    pub fn label(self) -> &'static str {
        match self {
            MemoryPressure::Normal => "normal",
            MemoryPressure::StopCompressing => "stop_compressing",
            MemoryPressure::CloseConnections => "close_connections",
            MemoryPressure::RejectRequests => "reject_requests",
        }
    }
}

/// The memory state of one worker.
#[derive(Debug, Default)]
pub(crate) struct WorkerMemory {
    pressure: AtomicU8,
    /// The node's limit in bytes, or 0 if it has none.
    limit: AtomicU64,
    /// Responses that were not compressed because of the node's memory pressure.
    pub(super) uncompressed_for_node: AtomicU64,
    /// Responses that were not compressed because their connection holds too much memory.
    pub(crate) uncompressed_for_connection: AtomicU64,
    pub(super) closed_connections: AtomicU64,
    pub(crate) closed_idle_connections: AtomicU64,
    /// Rejected HTTP requests and TCP connections.
    pub(crate) rejected: AtomicU64,
}

impl WorkerMemory {
    pub(crate) fn set_limit(&self, limit: Option<u64>) {
        self.limit.store(limit.unwrap_or(0), Relaxed);
    }

    pub(crate) fn limit(&self) -> Option<u64> {
        Some(self.limit.load(Relaxed)).filter(|limit| *limit > 0)
    }

    pub(super) fn set_pressure(&self, pressure: MemoryPressure) {
        self.pressure.store(pressure as u8, Relaxed);
    }

    /// Whether a new request or TCP connection may be served. A rejection is counted.
    #[inline]
    pub(crate) fn admit(&self) -> bool {
        self.is_below(MemoryPressure::RejectRequests, &self.rejected)
    }

    /// Whether the node is short of memory, at any level of pressure.
    #[inline]
    pub(crate) fn is_under_pressure(&self) -> bool {
        self.pressure.load(Relaxed) != MemoryPressure::Normal as u8
    }

    /// How far a response may now be read ahead of `client`, given an `http.response_buffer` of `size`.
    pub(crate) fn read_ahead_limit(&self, size: usize, client: &MemoryAccount) -> usize {
        let is_short =
            self.is_under_pressure() || client.used() >= size + MAX_EXTRA_CONNECTION_BYTES;
        if is_short { 0 } else { size }
    }

    /// Whether a new response may be compressed. A denial is counted.
    pub(crate) fn admit_encoder(&self) -> bool {
        self.is_below(MemoryPressure::StopCompressing, &self.uncompressed_for_node)
    }

    /// Whether the memory pressure is below the level `step`. If it is not, `denials` is
    /// incremented.
    #[inline]
    fn is_below(&self, step: MemoryPressure, denials: &AtomicU64) -> bool {
        let is_below = self.pressure.load(Relaxed) < step as u8;
        if !is_below {
            denials.fetch_add(1, Relaxed);
        }
        is_below
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_includes_the_earlier_ones() {
        let memory = WorkerMemory::default();
        for (pressure, expected) in [
            (MemoryPressure::StopCompressing, (false, true)),
            (MemoryPressure::CloseConnections, (false, true)),
            (MemoryPressure::RejectRequests, (false, false)),
            (MemoryPressure::Normal, (true, true)),
        ] {
            memory.set_pressure(pressure);
            assert_eq!((memory.admit_encoder(), memory.admit()), expected, "{pressure:?}");
        }
        assert_eq!(memory.uncompressed_for_node.load(Relaxed), 3);
        assert_eq!(memory.rejected.load(Relaxed), 1);
    }
}
