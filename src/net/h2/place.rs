//! Tracks the number of streams on a backend connection and whether it accepts more.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};

/// Is notified when a connection may have capacity for another stream, or has closed.
pub(crate) trait RoomObserver: fmt::Debug + Send + Sync {
    /// Called when a stream ends or the connection closes.
    fn room_changed(self: Arc<Self>);
}

/// The streams of one connection.
#[derive(Debug)]
pub(super) struct Streams {
    live: AtomicUsize,
    /// A temporary stream limit learned from refusals, which may be below the advertised limit.
    most: AtomicUsize,
    /// Whether any response has been received.
    answered: AtomicBool,
    /// Whether anything was received since the last check.
    heard: AtomicBool,
    /// Whether the connection accepts no new streams.
    closed: AtomicBool,
    observer: Weak<dyn RoomObserver>,
}

impl Streams {
    pub(super) fn new(observer: Weak<dyn RoomObserver>) -> Self {
        Streams {
            live: AtomicUsize::new(0),
            most: AtomicUsize::new(usize::MAX),
            answered: AtomicBool::new(false),
            heard: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            observer,
        }
    }

    pub(super) fn live(&self) -> usize {
        self.live.load(Relaxed)
    }

    pub(super) fn has_answered(&self) -> bool {
        self.answered.load(Relaxed)
    }

    /// Whether any stream has received something since the last call.
    pub(super) fn take_heard(&self) -> bool {
        self.heard.swap(false, Relaxed)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.load(Relaxed)
    }

    /// Stops accepting new streams and notifies the observer.
    pub(super) fn close(&self) {
        self.mark_closed();
        self.tell();
    }

    /// Like [`Streams::close`], but without notification, for calls from the observer itself.
    pub(super) fn mark_closed(&self) {
        self.closed.store(true, Relaxed);
    }

    /// Reserves a slot if there are fewer than `allowed` streams.
    pub(super) fn take(self: &Arc<Self>, allowed: usize) -> Option<StreamPlace> {
        if self.live() >= allowed.min(self.most.load(Relaxed)) {
            return None;
        }
        self.live.fetch_add(1, Relaxed);
        Some(StreamPlace(Arc::clone(self)))
    }

    fn tell(&self) {
        if let Some(observer) = self.observer.upgrade() {
            observer.room_changed();
        }
    }
}

/// The slot of one stream, released on drop.
#[derive(Debug)]
pub(super) struct StreamPlace(Arc<Streams>);

impl StreamPlace {
    /// Records that something was received on the stream.
    pub(super) fn heard(&self) {
        if !self.0.heard.load(Relaxed) {
            self.0.heard.store(true, Relaxed);
        }
    }

    /// Records a response on the stream, which raises a learned stream limit by one.
    pub(super) fn answered(&self) {
        let streams = &self.0;
        if !streams.has_answered() {
            streams.answered.store(true, Relaxed);
        }
        let most = streams.most.load(Relaxed);
        if most < usize::MAX {
            streams.most.store(most + 1, Relaxed);
        }
    }

    /// Records a refused stream. Caps the connection at its other live streams until responses
    /// arrive.
    pub(super) fn refused(&self) {
        let others = self.0.live().saturating_sub(1);
        self.0.most.store(others.max(1), Relaxed);
    }

    /// Takes another slot, for a stream that lingers after its request has ended.
    pub(super) fn again(&self) -> StreamPlace {
        self.0.live.fetch_add(1, Relaxed);
        StreamPlace(Arc::clone(&self.0))
    }

    /// Closes the connection to new streams.
    pub(super) fn close_connection(&self) {
        self.0.close();
    }
}

impl Drop for StreamPlace {
    fn drop(&mut self) {
        self.0.live.fetch_sub(1, Relaxed);
        self.0.tell();
    }
}
