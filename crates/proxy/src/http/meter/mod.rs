//! Settles a request's reservations in metered rate limits with the cost that its response reports.
//!
//! ```text
//!   admission ─▶ Meter ─┬─ on_head, on_frame: the backend's response ─▶ the reported cost
//!                       ├─ refund: a local response or a cache hit ───▶ 0
//!                       └─ last handle dropped: an interruption ──────▶ the reservation
//! ```
//!
//! A 4xx or 5xx response without a cost is refunded too.
//!
//! The meter sees each frame before the client does, so the client's next request finds the cost
//! already charged.

mod charge;

use std::sync::Arc;
use std::time::Instant;

use charge::Charge;
use parking_lot::Mutex;
use tidegate_base::common::time;
use tidegate_http::message::ResponseHead;
use tidegate_http::message::body::Frame;
use tidegate_limits::request_limits::Reservation;

/// A handle to the charges of one request. A cache fill may keep it after the request has ended.
#[derive(Clone, Default)]
pub(super) struct Meter(Arc<Mutex<MeterState>>);

#[derive(Default)]
struct MeterState {
    charges: Vec<Charge>,
    has_reached_backend: bool,
    /// Set once the response is read only for its cost.
    drain_deadline: Option<Instant>,
}

impl Meter {
    pub(super) fn add(&self, reservation: Reservation) {
        self.0.lock().charges.extend(Charge::new(reservation));
    }

    /// Records that a backend receives the request. From now on, a disconnect refunds nothing.
    #[cold]
    pub(super) fn on_connected(&self) {
        self.0.lock().has_reached_backend = true;
    }

    /// Reads the head of the final response.
    #[cold]
    pub(super) fn on_head(&self, head: &ResponseHead<'_>, body: BodyKind) {
        self.0.lock().charges.iter_mut().for_each(|charge| charge.on_head(head, body));
    }

    /// Reads the next frame of the response body.
    #[cold]
    pub(super) fn on_frame(&self, frame: Frame<'_>) {
        self.0.lock().charges.iter_mut().for_each(|charge| charge.on_frame(frame));
    }

    /// Settles a request for which the backend has confirmed a stored response.
    pub(super) fn on_revalidated(&self, head: &ResponseHead<'_>) {
        self.0.lock().charges.iter_mut().for_each(|charge| charge.on_revalidated(head));
    }

    /// Returns the reservations that are not settled yet.
    pub(super) fn refund(&self) {
        self.0.lock().charges.iter_mut().for_each(Charge::refund);
    }

    /// Like [`Meter::refund`], unless a backend has received the request.
    pub(super) fn refund_if_unsent(&self) {
        let has_reached_backend = self.0.lock().has_reached_backend;
        if !has_reached_backend {
            self.refund();
        }
    }

    /// Whether a cost is still unknown.
    pub(super) fn is_pending(&self) -> bool {
        self.0.lock().charges.iter().any(Charge::is_pending)
    }

    /// Records that the client no longer receives the response. Returns the deadline for reading
    /// it anyway, which later calls do not extend, or `None` if all costs are known.
    #[cold]
    pub(super) fn start_draining(&self) -> Option<Instant> {
        let mut state = self.0.lock();
        let pending = state.charges.iter().filter(|charge| charge.is_pending());
        let timeout = pending.map(Charge::drain_timeout).max()?;
        Some(*state.drain_deadline.get_or_insert_with(|| time::now() + timeout))
    }

    pub(super) fn is_draining(&self) -> bool {
        self.0.lock().drain_deadline.is_some()
    }

    /// Ends the request, and returns its largest charge. A cache fill that is still running settles
    /// later, so its reservation is reported.
    pub(super) fn finish(mut self) -> Option<u32> {
        if let Some(state) = Arc::get_mut(&mut self.0) {
            state.get_mut().interrupt();
        }
        self.0.lock().charges.iter().map(Charge::tokens).max()
    }
}

impl std::fmt::Debug for Meter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Meter").finish_non_exhaustive()
    }
}

impl MeterState {
    /// Settles all charges that are still pending. They are refunded if no backend received the
    /// request.
    fn interrupt(&mut self) {
        for charge in &mut self.charges {
            match self.has_reached_backend {
                true => charge.interrupt(self.drain_deadline.is_some()),
                false => charge.refund(),
            }
        }
    }
}

impl Drop for MeterState {
    fn drop(&mut self) {
        self.interrupt();
    }
}

/// The frames that can follow a response head.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BodyKind {
    Empty,
    Data,
    DataAndTrailers,
}
