//! Which backend a request reached, and how long that took.

use std::time::{Duration, Instant};

use tidegate_base::common::{BackendSocket, time};

use crate::upstream::{AcquiredConnection, DialError};

/// The connection attempts of one request, for the access log and the metrics.
#[derive(Clone, Debug)]
pub(in crate::http) struct BackendTimings {
    /// The last backend that was tried.
    pub(in crate::http) backend: Option<BackendSocket>,
    pub(in crate::http) attempts: u32,
    /// Whether any attempt got a connection, so that a backend may have received the request.
    pub(in crate::http) has_connected: bool,
    pub(in crate::http) wait: Duration,
    pub(in crate::http) connect: Duration,
    /// When the current wait for a backend started. A failed attempt does not count as waiting.
    waiting_since: Instant,
}

impl BackendTimings {
    pub(in crate::http) fn new(started_at: Instant) -> Self {
        let (wait, connect) = (Duration::ZERO, Duration::ZERO);
        BackendTimings {
            backend: None,
            attempts: 0,
            has_connected: false,
            wait,
            connect,
            waiting_since: started_at,
        }
    }

    /// Records the backend of an `acquired` connection, its connect attempts, and the time spent
    /// waiting and connecting.
    #[inline(always)]
    pub(in crate::http) fn record_connect(&mut self, acquired: &AcquiredConnection) {
        self.backend = Some(acquired.lease.address());
        self.has_connected = true;
        self.attempts += acquired.attempts;
        self.connect += acquired.connect_time;
        self.wait += acquired
            .acquired_at
            .duration_since(self.waiting_since)
            .saturating_sub(acquired.connect_time);
    }

    /// Records the last backend tried, the connect attempts, and the time spent waiting and
    /// connecting before `error`.
    pub(in crate::http) fn record_connect_failure(&mut self, error: &DialError) {
        if let DialError::Connect { address, .. } | DialError::Timeout { address, .. } = error {
            self.backend = Some(address.clone());
        }
        self.attempts += error.attempts();
        let wait_start = self.waiting_since;
        self.record_attempt_end();
        self.connect += error.connect_time();
        self.wait +=
            self.waiting_since.duration_since(wait_start).saturating_sub(error.connect_time());
    }

    /// Marks the end of an attempt or backoff. Wait time for the next attempt is measured from now.
    pub(in crate::http) fn record_attempt_end(&mut self) {
        self.waiting_since = time::now();
    }
}
