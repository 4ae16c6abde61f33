//! The deadlines of one request.

use std::time::{Duration, Instant};

use crate::proxy::outcome::Reason;

use super::error::RequestReason;

/// Stands in for "no timeout", so that callers always have a deadline.
const NO_TIMEOUT: Duration = Duration::from_secs(365 * 86_400);

/// Minimum silence allowed in a gRPC call that has a deadline. Its client may be waiting for an
/// event, but a deadline of years must not keep an abandoned call open.
const MIN_GRPC_SILENCE: Duration = Duration::from_secs(3600);

/// The timeouts that apply to a request. Zero disables one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    pub(super) started: Instant,
    /// For the whole request, including the response body.
    pub(super) request: Duration,
    /// The client's `grpc-timeout`.
    pub(super) grpc: Option<Duration>,
    pub(super) first_byte: Duration,
    pub(super) idle: Duration,
}

impl Timeouts {
    /// No timeouts, for a caller that enforces its own.
    pub(super) fn none(started: Instant) -> Self {
        let zero = Duration::ZERO;
        Timeouts { started, request: zero, grpc: None, first_byte: zero, idle: zero }
    }

    /// When the whole request must end.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let request = Some(self.request).filter(|timeout| !timeout.is_zero());
        let timeout = request.into_iter().chain(self.grpc).min()?;
        Some(self.started + timeout.min(NO_TIMEOUT))
    }

    /// Which deadline of the whole request has passed at `now`, if any.
    pub(super) fn expiry(&self, now: Instant) -> Option<Reason> {
        self.deadline().filter(|deadline| *deadline <= now)?;
        Some(match self.grpc {
            Some(timeout) if self.started + timeout.min(NO_TIMEOUT) <= now => Reason::GrpcTimeout,
            _ => Reason::RequestTimeout,
        })
    }

    /// The reason for a timeout at `now`: the expired deadline of the request, or else `other`.
    pub(super) fn reason(&self, now: Instant, other: impl Into<RequestReason>) -> RequestReason {
        self.expiry(now).map_or(other.into(), RequestReason::from)
    }

    /// How long to wait for the head of the response.
    pub(super) fn first_byte(&self) -> Duration {
        self.extend_for_grpc(self.first_byte)
    }

    /// How long both bodies may be silent after the head of the response.
    pub(super) fn idle(&self) -> Duration {
        self.extend_for_grpc(self.idle)
    }

    /// When a wait of at most `timeout` that starts at `from` ends.
    pub(super) fn due(&self, from: Instant, timeout: Duration) -> Instant {
        let due = from + if timeout.is_zero() { NO_TIMEOUT } else { timeout.min(NO_TIMEOUT) };
        self.deadline().map_or(due, |deadline| deadline.min(due))
    }

    fn extend_for_grpc(&self, timeout: Duration) -> Duration {
        match self.grpc {
            Some(_) if !timeout.is_zero() => timeout.max(MIN_GRPC_SILENCE),
            _ => timeout,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_earlier_deadline_ends_the_request_and_names_the_reason() {
        let (started, seconds) = (Instant::now(), Duration::from_secs);
        let plain = Timeouts { request: seconds(5), idle: seconds(1), ..Timeouts::none(started) };
        let call = Timeouts { grpc: Some(seconds(2)), ..plain };
        assert_eq!(plain.expiry(started + seconds(2)), None);
        assert_eq!(plain.expiry(started + seconds(5)), Some(Reason::RequestTimeout));
        assert_eq!(call.expiry(started + seconds(2)), Some(Reason::GrpcTimeout));
        assert_eq!((plain.idle(), call.idle()), (seconds(1), MIN_GRPC_SILENCE));
        assert_eq!(call.due(started, Duration::ZERO), started + seconds(2));
    }
}
