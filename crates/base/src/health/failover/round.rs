//! Counts the failed connection attempts of one pass over a pool's backends.

use std::io::ErrorKind;

use super::FailoverPlan;

/// Maximum number of refusals in one round. It bounds the work per client while a large pool is
/// down.
const MAX_REFUSALS: u8 = 32;

/// How a connection attempt failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectFailure {
    /// No process listens at the address, or no route leads to it.
    Refused,
    /// The backend did not respond within `connect_timeout`.
    TimedOut,
    /// Any other failure, such as a failed handshake. Waiting would not help.
    Other,
}

impl From<ErrorKind> for ConnectFailure {
    fn from(kind: ErrorKind) -> Self {
        match kind {
            // A server removes its Unix socket while it restarts, which gives `NotFound`. A
            // listener that closes resets the connections in its queue.
            ErrorKind::ConnectionRefused
            | ErrorKind::ConnectionReset
            | ErrorKind::HostUnreachable
            | ErrorKind::NetworkUnreachable
            | ErrorKind::NotFound => ConnectFailure::Refused,
            ErrorKind::TimedOut => ConnectFailure::TimedOut,
            _ => ConnectFailure::Other,
        }
    }
}

/// The failures of one client's pass over the backends, in which each is tried at most once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Round {
    pub(super) refusals: u8,
    pub(super) timeouts: u8,
    others: u8,
    pub(super) has_busy_backend: bool,
}

impl Round {
    /// Counts a failed attempt.
    pub fn record(&mut self, failure: ConnectFailure) {
        let count = match failure {
            ConnectFailure::Refused => &mut self.refusals,
            ConnectFailure::TimedOut => &mut self.timeouts,
            ConnectFailure::Other => &mut self.others,
        };
        *count = count.saturating_add(1);
    }

    /// Records that a backend has accepted other connections while the client's attempt timed out.
    /// The backend's listen queue is full only at times, so another attempt may succeed.
    pub fn record_busy_backend(&mut self) {
        self.has_busy_backend = true;
    }

    /// Takes back the refusal of a backend that the client tries again.
    pub fn forget_refusal(&mut self) {
        self.refusals = self.refusals.saturating_sub(1);
    }

    /// Whether any backend has refused the client.
    pub fn has_refusals(self) -> bool {
        self.refusals > 0
    }

    /// Whether the client may try another backend.
    pub fn may_continue(self, plan: &FailoverPlan, connect_attempts: u32) -> bool {
        let mut used = u32::from(self.timeouts) + u32::from(self.others);
        if !plan.refusals_are_free {
            used += u32::from(self.refusals);
        } else if self.refusals >= MAX_REFUSALS {
            return false;
        }
        used < connect_attempts.max(1)
    }
}

impl FailoverPlan {
    /// Maximum number of backends that one client tries if they all refuse.
    pub fn max_refusals(&self, connect_attempts: u32) -> u32 {
        if self.refusals_are_free { MAX_REFUSALS.into() } else { connect_attempts.max(1) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of backends that a client tries if each fails with `failure`.
    fn backends_tried(plan: FailoverPlan, failure: ConnectFailure) -> u32 {
        let (mut round, mut tried) = (Round::default(), 0);
        while round.may_continue(&plan, 3) {
            round.record(failure);
            tried += 1;
        }
        tried
    }

    #[test]
    fn only_refusals_are_free_and_only_up_to_a_bound() {
        assert_eq!(backends_tried(FailoverPlan::NODE, ConnectFailure::Refused), 32);
        assert_eq!(backends_tried(FailoverPlan::NODE, ConnectFailure::TimedOut), 3);
        assert_eq!(backends_tried(FailoverPlan::NODE, ConnectFailure::Other), 3);
        assert_eq!(backends_tried(FailoverPlan::default(), ConnectFailure::Refused), 3);
    }
}
