//! Reports the results of connections and requests to a backend's statistics, its outlier ejection
//! and its circuit breaker.

use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tidegate_base::common::time;
use tidegate_base::health::failover::RequestResult;

use super::{Lease, PoolBackend};

impl PoolBackend {
    /// Extends or ends the backend's run of failures.
    #[inline]
    pub(in crate::upstream) fn track_result(&self, result: RequestResult, now: Instant) {
        match result {
            RequestResult::Failed => self.track_failure(now),
            RequestResult::Served | RequestResult::Rejected => {
                self.counters.trouble.record_success()
            }
        }
    }

    #[cold]
    fn track_failure(&self, now: Instant) {
        if let Some(failures) = self.counters.trouble.record_failure(now)
            && let Some(pool) = self.pool.upgrade()
        {
            pool.failures_lasted(&self.counters, failures, now);
        }
    }
}

impl Lease {
    /// Reports the result of the connection, or of one request on it. `Err` describes a failure of
    /// the backend. Consecutive failures eject it, as failed connects do; those are reported by the
    /// connect itself. A success normally only reads atomics.
    pub(crate) fn report(&self, result: Result<(), &dyn fmt::Display>) {
        let counters = self.counters();
        if let Some(probe) = &self.0.probe {
            probe.probe_ended(result.is_ok());
        }
        match result {
            Ok(()) => counters.record_success(),
            Err(reason) => {
                let consecutive_failures = counters.record_failure();
                if let Some(pool) = self.0.pool.upgrade() {
                    pool.request_failed(counters, reason, consecutive_failures);
                }
                self.0.track_failure(time::now());
            }
        }
    }

    /// Like [`Lease::report`], for a request that `worker` sent at `started_at`. `response` is the
    /// status and time to first byte, or the reason why there was none. Returns whether the request
    /// counts as a failure; with a circuit breaker, a response can be one too.
    pub(crate) fn report_request(
        &self,
        (worker, started_at): (usize, Instant),
        response: Result<(u16, Duration), &dyn fmt::Display>,
    ) -> bool {
        self.record_request_stats((worker, started_at), response.unwrap_or_default());
        self.evaluate_request(started_at, response)
    }

    /// Reports a response to a request that was sent at `sent_at`, on a connection that was opened at
    /// `opened_at`. A connection cannot pass to another container. If it reached the right container
    /// when it was opened, the address therefore still belonged to that container at `sent_at`.
    #[inline]
    pub(crate) fn report_working_connection(&self, opened_at: Instant, sent_at: Instant) {
        let counters = self.counters();
        if let Some(confirmed_at) = counters.activity.owner_confirmed_at()
            && counters.age(opened_at) < confirmed_at
        {
            counters.activity.confirm_owner(counters.age(sent_at));
        }
    }

    /// Whether a timeout of a request that began at `started_at` only means overload.
    pub(crate) fn is_merely_busy(&self, started_at: Instant) -> bool {
        self.0.is_merely_busy(started_at)
    }

    /// Like [`Lease::report_request`], for a failure that does not count toward an ejection. Status 0
    /// means no response.
    pub(crate) fn report_excused_failure(
        &self,
        stamp: (usize, Instant),
        response: (u16, Duration),
    ) {
        self.record_request_stats(stamp, response);
        self.counters().record_balancer_failure();
    }

    /// Records a request in the statistics. Status 0 means no response, and a zero duration means
    /// that the time to first byte was not measured.
    fn record_request_stats(
        &self,
        (worker, started_at): (usize, Instant),
        (status, elapsed): (u16, Duration),
    ) {
        let elapsed =
            if elapsed.is_zero() { time::now().duration_since(started_at) } else { elapsed };
        self.counters().request_stats.observe(worker, status, elapsed);
    }

    /// Reports the result to the circuit breaker, or to outlier ejection if there is no breaker.
    /// Returns whether the request counts as a failure.
    fn evaluate_request(
        &self,
        started_at: Instant,
        response: Result<(u16, Duration), &dyn fmt::Display>,
    ) -> bool {
        let Some(breaker) = &self.0.breaker else {
            self.report(response.map(drop));
            return response.is_err();
        };
        let counters = self.counters();
        counters.requests.fetch_add(1, Ordering::Relaxed);
        let failure = response.map(|(status, elapsed)| breaker.fault(status, elapsed));
        if let Ok(None) = failure {
            self.report(Ok(()));
            return false;
        }
        // A request sent before the circuit closed can fail much later, and must not reopen it.
        if counters.last_circuit_close.reason_since(|| started_at).is_some() {
            return true;
        }
        counters.request_failures.fetch_add(1, Ordering::Relaxed);
        match failure {
            Ok(Some(failure)) if breaker.failures > 0 => self.report(Err(&failure)),
            // The response counts toward the error rate only. Here, only requests without any
            // response count as consecutive failures.
            Ok(_) => {
                self.0.probe_failed();
                self.report(Ok(()));
            }
            Err(reason) => self.report(Err(reason)),
        }
        true
    }

    /// Like [`Lease::report_request`], for a response that the retry policy treats as a failure. A
    /// circuit breaker applies its own rules instead, under which a 429 is not a failure.
    pub(crate) fn report_failed_response(
        &self,
        (worker, started_at): (usize, Instant),
        status: u16,
        elapsed: Duration,
    ) -> bool {
        self.record_request_stats((worker, started_at), (status, elapsed));
        match &self.0.breaker {
            Some(_) => self.evaluate_request(started_at, Ok((status, elapsed))),
            None => self.evaluate_request(started_at, Err(&format_args!("status {status}"))),
        }
    }

    /// Reports that a response was truncated after its `status` had been reported. The earlier
    /// success becomes a failure, unless the response was already `counted_as_failure`, or the
    /// request started before the backend's circuit last closed.
    pub(crate) fn report_truncated_response(
        &self,
        (worker, started_at): (usize, Instant),
        (status, counted_as_failure): (u16, bool),
        reason: &dyn fmt::Display,
    ) {
        let counters = self.counters();
        counters.request_stats.observe_truncated(worker, status);
        if !counted_as_failure && counters.last_circuit_close.reason_since(|| started_at).is_none()
        {
            counters.request_failures.fetch_add(1, Ordering::Relaxed);
            counters.revert_success();
            self.report(Err(reason));
        }
    }

    /// Reports that the backend closed a reused connection instead of responding.
    pub(crate) fn report_early_close(&self) {
        let counters = self.counters();
        counters.activity.record_early_close(counters.age(time::now()));
    }

    /// Reports that the backend closed a connection without a response, as it does when it stops.
    pub(crate) fn report_dropped_connection(&self) {
        let counters = self.counters();
        counters.activity.record_drop(counters.age(time::now()));
    }

    /// Counts a request whose client disconnected before the response, as status 499.
    pub(crate) fn record_client_abort(&self, (worker, started_at): (usize, Instant)) {
        self.record_request_stats((worker, started_at), (499, Duration::ZERO));
    }

    /// Reports that the backend has sent data on a TCP session. Only the first data of a session
    /// counts as a success: a backend can keep serving old sessions while it drops all new ones.
    pub fn report_data_received(&self, is_first: bool) {
        let counters = self.counters();
        if counters.silent_closes.clear() {
            counters.trouble.record_success();
        }
        if is_first {
            counters.load.failures.succeeded(|| counters.age(time::now()));
        }
    }

    /// Reports that the backend closed a session of `client` immediately, before the client did and
    /// without sending data. If this happens to several clients while no other gets a response,
    /// each counts as a failed connect. Load balancing counts every such session, even from a
    /// single client.
    pub fn report_silent_close(&self, client: IpAddr) {
        let counters = self.counters();
        counters.record_balancer_failure();
        self.report_dropped_connection();
        self.0.track_failure(time::now());
        let Some(client_count) = counters.silent_closes.add(client) else { return };
        if let Some(pool) = self.0.pool.upgrade() {
            pool.sessions_closed_silently(counters, client_count);
        }
    }
}
