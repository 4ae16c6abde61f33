//! Decides which steps keep the node within its file descriptor limit.

use std::time::{Duration, Instant};

use tidegate_net::descriptor_budget::DescriptorPressure::{self, *};
use tidegate_net::descriptor_budget::Thresholds;

/// A connection that has waited less than this for a request is likely to receive one, so it is closed
/// only if new clients have to wait.
pub(super) const MIN_IDLE_TIME: Duration = Duration::from_secs(2);
/// Even then, a client gets this long to complete a handshake. A burst would otherwise evict itself.
pub(super) const MIN_URGENT_IDLE_TIME: Duration = Duration::from_millis(500);
/// Closing busier backend connections would use up the local ports.
const MIN_URGENT_BACKEND_IDLE_TIME: Duration = Duration::from_millis(100);
/// The newest idle connections keep [`MIN_IDLE_TIME`] in any case, in percent of the limit. Closing
/// so few would lock out their clients for almost no room.
const SPARED_IDLE_PERCENT: u64 = 5;
/// How long usage must stay low before the node stops tracking idle connections.
const RECOVERY_DELAY: Duration = Duration::from_secs(5);

/// The number of open descriptors, and their limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Budget {
    pub(super) used: u32,
    pub(super) limit: u32,
}

impl Budget {
    /// The budget once `count` descriptors are closed.
    pub(super) fn without(self, count: u32) -> Budget {
        Budget { used: self.used.saturating_sub(count), ..self }
    }

    /// The step that the current usage calls for.
    pub(super) fn pressure(self) -> DescriptorPressure {
        let thresholds = Thresholds::of(self.limit);
        match self.used {
            used if used >= thresholds.clients => PauseAccepting,
            used if used >= thresholds.close_idle => CloseIdle,
            used if used >= thresholds.near_limit => NearLimit,
            _ => Normal,
        }
    }

    /// How many connections to close among those that have been idle for [`MIN_IDLE_TIME`].
    pub(super) fn excess(self) -> u32 {
        let Thresholds { near_limit, close_idle, .. } = Thresholds::of(self.limit);
        self.used.saturating_sub(near_limit.midpoint(close_idle))
    }

    /// How many of `idle` connections to close without waiting for [`MIN_IDLE_TIME`].
    pub(super) fn urgent_excess(self, idle: u32) -> u32 {
        if self.pressure() < PauseAccepting {
            return 0;
        }
        let spared = (u64::from(self.limit) * SPARED_IDLE_PERCENT / 100) as u32;
        let excess = self.used - Thresholds::of(self.limit).close_idle;
        excess.min(idle.saturating_sub(spared))
    }

    /// How long a pooled backend connection may stay idle while connections are being closed.
    pub(super) fn backend_idle_time(self) -> Duration {
        match self.pressure() {
            PauseAccepting => MIN_URGENT_BACKEND_IDLE_TIME,
            Normal | NearLimit | CloseIdle => MIN_IDLE_TIME,
        }
    }
}

/// The step that is in force, and the shortage that the node reports.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PressureState {
    pub(super) pressure: DescriptorPressure,
    /// The last sample at which connections had to be closed, unless usage has been normal since.
    pub(super) shortage: Option<Budget>,
    last_near_limit: Option<Instant>,
}

impl PressureState {
    pub(super) fn update(&mut self, budget: Budget, now: Instant) {
        self.pressure = budget.pressure();
        if self.pressure >= CloseIdle {
            self.shortage = Some(budget);
        }
        if self.pressure > Normal {
            self.last_near_limit = Some(now);
        } else if self.last_near_limit.is_some_and(|last| now < last + RECOVERY_DELAY) {
            // Every start of the tracking wakes all connections, so it must not flap.
            self.pressure = NearLimit;
        } else {
            self.shortage = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;

    fn budget(used: u32) -> Budget {
        Budget { used, limit: 1024 }
    }

    #[test]
    fn shortage_lasts_until_usage_has_stayed_low() {
        let (mut state, start) = (PressureState::default(), time::now());
        for (seconds, used, pressure, is_short) in [
            (0, 767, Normal, false),
            (1, 768, NearLimit, false),
            (2, 896, PauseAccepting, true),
            (3, 832, CloseIdle, true),
            (60, 800, NearLimit, true),
            (64, 100, NearLimit, true),
            (65, 100, Normal, false),
        ] {
            state.update(budget(used), start + Duration::from_secs(seconds));
            assert_eq!(
                (state.pressure, state.shortage.is_some()),
                (pressure, is_short),
                "{seconds} s"
            );
        }
    }

    #[test]
    fn recently_used_connections_are_closed_only_if_they_keep_new_clients_out() {
        assert_eq!(budget(832).excess(), 32);
        assert_eq!(budget(895).urgent_excess(800), 0);
        assert_eq!(budget(896).urgent_excess(800), 64);
        assert_eq!(budget(896).urgent_excess(60), 9);
        assert_eq!(budget(960).urgent_excess(51), 0);
    }
}
