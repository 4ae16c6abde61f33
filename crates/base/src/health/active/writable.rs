//! Records when a server was writable, and when it was read-only.

use std::time::{Duration, Instant};

use crate::health::role::{Role, ServerRole};

/// How long after a promotion a node marks the failed primary. Without a limit, a node that cannot
/// see that server return read-only would restore its mark forever.
const PROMOTION_WINDOW: Duration = Duration::from_secs(30);

/// When a server was writable, according to one node's checks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WritableHistory {
    /// The current run of writable results.
    pub(super) period: Option<Period>,
    /// The run of writable results that the current run of failed checks has ended.
    period_before_failure: Option<Period>,
    /// The latest run of read-only results.
    read_only_period: Option<Period>,
    /// The last check found the server read-only.
    pub(super) is_read_only: bool,
    /// The server has changed from writable to read-only without a failed check.
    pub(super) was_demoted: bool,
    /// The server has had an outage since it was last read-only or active.
    pub(super) was_down: bool,
}

/// The time in which consecutive checks prove that a server had one role.
#[derive(Clone, Copy, Debug)]
pub(super) struct Period {
    /// The end of the first check.
    since: Instant,
    /// The start of the last check.
    until: Instant,
}

impl Period {
    /// Servers are checked at different times, so two single results prove no overlap.
    pub(super) fn overlaps(self, other: Period) -> bool {
        self.since.max(other.since) < self.until.min(other.until)
    }
}

impl WritableHistory {
    pub(super) fn record_role(&mut self, role: ServerRole, started_at: Instant, now: Instant) {
        let extend = |earlier: Option<Period>| Period {
            since: earlier.map_or(now, |period| period.since),
            until: started_at,
        };
        let current_read_only_period = if self.is_read_only { self.read_only_period } else { None };
        self.is_read_only = role.rank(Role::Primary).is_none();
        self.was_demoted = self.is_read_only && (self.was_demoted || self.period.is_some());
        self.was_down &= !self.is_read_only;
        self.period = (role == ServerRole::Primary).then_some(extend(self.period));
        self.period_before_failure = None;
        if self.is_read_only {
            self.read_only_period = Some(extend(current_read_only_period));
        }
    }

    pub(super) fn record_failure(&mut self, is_down: bool) {
        *self = WritableHistory {
            period_before_failure: self.period.or(self.period_before_failure),
            read_only_period: self.read_only_period,
            was_down: self.was_down || is_down,
            ..Default::default()
        };
    }

    pub(super) fn record_active(&mut self) {
        self.was_down = false;
    }

    /// Whether this server was a replica while `former` was writable, and has just been promoted in
    /// its absence. Servers with shared storage never run together, so they do not qualify.
    pub(super) fn has_just_replaced(self, former: WritableHistory) -> bool {
        let (Some(as_primary), Some(as_replica)) = (self.period, self.read_only_period) else {
            return false;
        };
        former.was_down
            && former.period_before_failure.is_some_and(|period| period.overlaps(as_replica))
            && as_primary.until < as_replica.until + PROMOTION_WINDOW
    }
}
