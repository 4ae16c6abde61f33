//! Counts the streams of a backend connection, and reports them to the connection's pool.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Instant;

use tidegate_base::common::time;
use tokio::sync::oneshot;

/// The client that a stream belongs to. Streams with different keys never share a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientKey {
    /// Unique among the open client connections.
    pub connection: usize,
    /// A trusted proxy may send the requests of several clients over one connection.
    pub address: IpAddr,
}

/// Receives the events of streams that matter to the pool of their connections.
pub trait StreamObserver: fmt::Debug + Send + Sync {
    /// Called after a stream of `client` was dropped.
    fn on_stream_end(self: Arc<Self>, client: ClientKey);

    /// Called when the backend requires HTTP/1.1 for a request.
    fn on_http1_required(&self);

    /// Called when a request fails because its connection ended without a GOAWAY.
    fn on_connection_lost(&self);
}

/// The counters that a connection shares with its streams.
#[derive(Debug)]
pub(super) struct Usage {
    pub(super) scheme: &'static str,
    pub(super) opened_at: Instant,
    pub(super) carries_grpc: Arc<AtomicBool>,
    /// Streams that we reset before their end. Each later response offsets one.
    pub(super) cancellations: AtomicUsize,
    /// The number of existing [`StreamSlot`]s.
    pub(super) streams: AtomicUsize,
    /// The number of those that have not sent their request yet.
    reserved: AtomicUsize,
    /// A temporary stream limit learned from refusals, which may be below the advertised limit.
    learned_limit: AtomicUsize,
    pub(super) has_response: AtomicBool,
    /// The driver closes the connection after this is dropped.
    _in_use: oneshot::Sender<()>,
}

/// The share of one stream in its connection, released on drop.
#[derive(Debug)]
pub(super) struct StreamSlot {
    pub(super) usage: Arc<Usage>,
    pub(super) observer: Option<(Arc<dyn StreamObserver>, ClientKey)>,
    is_reserved: bool,
}

impl Usage {
    pub(super) fn new(
        scheme: &'static str,
        carries_grpc: Arc<AtomicBool>,
        in_use: oneshot::Sender<()>,
    ) -> Self {
        Usage {
            scheme,
            opened_at: time::now(),
            carries_grpc,
            cancellations: AtomicUsize::new(0),
            streams: AtomicUsize::new(0),
            reserved: AtomicUsize::new(0),
            learned_limit: AtomicUsize::new(usize::MAX),
            has_response: AtomicBool::new(false),
            _in_use: in_use,
        }
    }

    /// Reserves a slot if the `open_streams` and the earlier reservations leave room under both the
    /// `advertised_limit` and the learned limit.
    pub(super) fn try_reserve(
        self: &Arc<Self>,
        open_streams: usize,
        advertised_limit: usize,
    ) -> Option<StreamSlot> {
        let limit = advertised_limit.min(self.learned_limit.load(Relaxed));
        if open_streams + self.reserved.load(Relaxed) >= limit {
            return None;
        }
        self.streams.fetch_add(1, Relaxed);
        self.reserved.fetch_add(1, Relaxed);
        Some(StreamSlot { usage: Arc::clone(self), observer: None, is_reserved: true })
    }
}

impl StreamSlot {
    /// Ends the reservation, because the stream is opened or dropped. Returns whether it had one.
    pub(super) fn take_reservation(&mut self) -> bool {
        let was_reserved = std::mem::take(&mut self.is_reserved);
        if was_reserved {
            self.usage.reserved.fetch_sub(1, Relaxed);
        }
        was_reserved
    }

    /// Records a response on the stream. If refused streams have lowered the connection's stream
    /// limit, each response raises that limit by one.
    pub(super) fn record_response(&self) {
        let Usage { has_response, learned_limit, cancellations, .. } = &*self.usage;
        cancellations.store(cancellations.load(Relaxed).saturating_sub(1), Relaxed);
        has_response.store(true, Relaxed);
        learned_limit.store(learned_limit.load(Relaxed).saturating_add(1), Relaxed);
    }

    /// Records that the backend refused this stream (REFUSED_STREAM), and lowers the connection's
    /// stream limit to the number of its other streams, but at least 1.
    pub(super) fn record_refusal(&self) {
        let other_streams = self.usage.streams.load(Relaxed).saturating_sub(1);
        self.usage.learned_limit.store(other_streams.max(1), Relaxed);
    }
}

impl Drop for StreamSlot {
    fn drop(&mut self) {
        self.take_reservation();
        self.usage.streams.fetch_sub(1, Relaxed);
        if let Some((observer, client)) = self.observer.take() {
            observer.on_stream_end(client);
        }
    }
}
