//! Tracks the number of streams on a backend connection and whether it accepts more.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};

/// Receives a notification when a connection may have capacity for another stream, or has closed.
pub(crate) trait CapacityObserver: fmt::Debug + Send + Sync {
    /// Called when a stream ends or the connection closes.
    fn on_capacity_changed(self: Arc<Self>);
}

/// The stream slots of one connection.
#[derive(Debug)]
pub(super) struct StreamSlots {
    active: AtomicUsize,
    /// A temporary stream limit learned from refusals, which may be below the advertised limit.
    learned_limit: AtomicUsize,
    /// Whether any response has been received.
    received_response: AtomicBool,
    /// Whether anything was received since the last check.
    received_frame: AtomicBool,
    /// Whether the connection accepts no new streams.
    closed: AtomicBool,
    observer: Weak<dyn CapacityObserver>,
}

impl StreamSlots {
    pub(super) fn new(observer: Weak<dyn CapacityObserver>) -> Self {
        StreamSlots {
            active: AtomicUsize::new(0),
            learned_limit: AtomicUsize::new(usize::MAX),
            received_response: AtomicBool::new(false),
            received_frame: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            observer,
        }
    }

    pub(super) fn active_count(&self) -> usize {
        self.active.load(Relaxed)
    }

    pub(super) fn has_received_response(&self) -> bool {
        self.received_response.load(Relaxed)
    }

    /// Whether any stream has received something since the last call.
    pub(super) fn take_received_frame(&self) -> bool {
        self.received_frame.swap(false, Relaxed)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.load(Relaxed)
    }

    /// Stops accepting new streams and notifies the observer.
    pub(super) fn close(&self) {
        self.mark_closed();
        self.notify_observer();
    }

    /// Like [`StreamSlots::close`], but without notification, for calls from the observer itself.
    pub(super) fn mark_closed(&self) {
        self.closed.store(true, Relaxed);
    }

    /// Reserves a slot if the stream count is below both `max_streams` and the learned limit.
    pub(super) fn try_acquire(self: &Arc<Self>, max_streams: usize) -> Option<StreamSlot> {
        if self.active_count() >= max_streams.min(self.learned_limit.load(Relaxed)) {
            return None;
        }
        self.active.fetch_add(1, Relaxed);
        Some(StreamSlot(Arc::clone(self)))
    }

    fn notify_observer(&self) {
        if let Some(observer) = self.observer.upgrade() {
            observer.on_capacity_changed();
        }
    }
}

/// The slot of one stream, released on drop.
#[derive(Debug)]
pub(super) struct StreamSlot(Arc<StreamSlots>);

impl StreamSlot {
    /// Records that something was received on the stream.
    pub(super) fn record_frame(&self) {
        if !self.0.received_frame.load(Relaxed) {
            self.0.received_frame.store(true, Relaxed);
        }
    }

    /// Records a response on the stream. If refused streams have lowered the connection's stream
    /// limit, each response raises that limit by one.
    pub(super) fn record_response(&self) {
        let slots = &self.0;
        if !slots.has_received_response() {
            slots.received_response.store(true, Relaxed);
        }
        let learned_limit = slots.learned_limit.load(Relaxed);
        if learned_limit < usize::MAX {
            slots.learned_limit.store(learned_limit + 1, Relaxed);
        }
    }

    /// Records that the backend refused this stream (REFUSED_STREAM), and lowers the connection's
    /// stream limit to the number of its other open streams, but at least 1.
    pub(super) fn record_refusal(&self) {
        let other_streams = self.0.active_count().saturating_sub(1);
        self.0.learned_limit.store(other_streams.max(1), Relaxed);
    }

    /// Takes another slot, for a stream that lingers after its request has ended.
    pub(super) fn acquire_extra(&self) -> StreamSlot {
        self.0.active.fetch_add(1, Relaxed);
        StreamSlot(Arc::clone(&self.0))
    }

    /// Closes the connection to new streams.
    pub(super) fn close_connection(&self) {
        self.0.close();
    }
}

impl Drop for StreamSlot {
    fn drop(&mut self) {
        self.0.active.fetch_sub(1, Relaxed);
        self.0.notify_observer();
    }
}
