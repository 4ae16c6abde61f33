//! Keeps requests from waiting for refreshes while a provider fails.

use std::time::{Duration, Instant};

use tidegate_proxy::sessions::SessionId;

/// How long a request waits for its refresh.
pub(super) const MAX_WAIT: Duration = Duration::from_secs(5);
/// While the breaker is open, one refresh starts per interval, and its requests wait less.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);
const PROBE_WAIT: Duration = Duration::from_secs(1);
/// The number of sessions whose consecutive failures open the breaker. A provider can fail for a
/// single user, who must not delay the refreshes of the others.
const FAILED_SESSIONS: usize = 3;

/// The failures of one client since its last successful refresh.
#[derive(Default)]
pub(super) struct Breaker {
    failed: Vec<SessionId>,
    /// Set while the breaker is open.
    next_probe: Option<Instant>,
}

impl Breaker {
    /// Returns how long requests may wait for a new refresh, or `None` if it must not start.
    pub(super) fn admit(&mut self, now: Instant) -> Option<Duration> {
        let Some(next_probe) = &mut self.next_probe else { return Some(MAX_WAIT) };
        if now < *next_probe {
            return None;
        }
        *next_probe = now + PROBE_INTERVAL;
        Some(PROBE_WAIT)
    }

    pub(super) fn record_failure(&mut self, id: SessionId, now: Instant) {
        if self.failed.len() < FAILED_SESSIONS && !self.failed.contains(&id) {
            self.failed.push(id);
        }
        if self.failed.len() == FAILED_SESSIONS {
            self.open(now);
        }
    }

    pub(super) fn open(&mut self, now: Instant) {
        self.next_probe.get_or_insert(now + PROBE_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;

    #[test]
    fn failures_of_several_sessions_leave_one_probe_per_interval() {
        let (mut breaker, start) = (Breaker::default(), time::now());
        for id in [1, 1, 1, 2] {
            breaker.record_failure([id; 16], start);
            assert_eq!(breaker.admit(start), Some(MAX_WAIT));
        }
        breaker.record_failure([3; 16], start);
        let times = (0..100).map(|tenths| start + Duration::from_millis(100 * tenths));
        assert_eq!(Vec::from_iter(times.filter_map(|now| breaker.admit(now))), [PROBE_WAIT; 3]);
    }
}
