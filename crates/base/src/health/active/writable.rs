//! Records when a server was writable, and when it was read-only.

use std::time::{Duration, Instant};

use crate::health::role::{Role, ServerRole};

/// How long after a promotion a node marks the failed primary. Without a limit, a node that cannot
/// see that server return read-only would restore its mark forever.
const PROMOTION_WINDOW: Duration = Duration::from_secs(30);

/// When a server was writable, according to one node's checks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WritableHistory {
    last: LastCheck,
    /// The latest run of read-only results.
    read_only_period: Option<Period>,
    /// The server has had an outage since it was last read-only or active.
    pub(super) was_down: bool,
}

/// The result of the last check.
#[derive(Clone, Copy, Debug, Default)]
enum LastCheck {
    /// The server belongs to Galera, has failed while it was not writable, or has not been checked.
    #[default]
    Other,
    /// The server has been writable for this run of results.
    Writable(Period),
    /// The server is read-only, and was not writable at the preceding check.
    ReadOnly,
    /// The server has changed from writable to read-only without a failed check.
    Demoted,
    /// A run of failed checks has ended this run of writable results.
    FailedWhileWritable(Period),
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
    /// The current run of writable results.
    pub(super) fn period(self) -> Option<Period> {
        match self.last {
            LastCheck::Writable(period) => Some(period),
            _ => None,
        }
    }

    pub(super) fn is_read_only(self) -> bool {
        matches!(self.last, LastCheck::ReadOnly | LastCheck::Demoted)
    }

    pub(super) fn was_demoted(self) -> bool {
        matches!(self.last, LastCheck::Demoted)
    }

    pub(super) fn record_role(&mut self, role: ServerRole, started_at: Instant, now: Instant) {
        let extend = |earlier: Option<Period>| Period {
            since: earlier.map_or(now, |period| period.since),
            until: started_at,
        };
        if role == ServerRole::Primary {
            self.last = LastCheck::Writable(extend(self.period()));
        } else if role.rank(Role::Primary).is_some() {
            self.last = LastCheck::Other;
        } else {
            let current_period = if self.is_read_only() { self.read_only_period } else { None };
            self.read_only_period = Some(extend(current_period));
            self.was_down = false;
            self.last = match self.last {
                LastCheck::Writable(_) | LastCheck::Demoted => LastCheck::Demoted,
                _ => LastCheck::ReadOnly,
            };
        }
    }

    pub(super) fn record_failure(&mut self, is_down: bool) {
        self.was_down |= is_down;
        self.last = match self.last {
            LastCheck::Writable(period) | LastCheck::FailedWhileWritable(period) => {
                LastCheck::FailedWhileWritable(period)
            }
            _ => LastCheck::Other,
        };
    }

    pub(super) fn record_active(&mut self) {
        self.was_down = false;
    }

    /// Whether this server was a replica while `former` was writable, and has just been promoted in
    /// its absence. Servers with shared storage never run together, so they do not qualify.
    pub(super) fn has_just_replaced(self, former: WritableHistory) -> bool {
        let (Some(as_primary), Some(as_replica)) = (self.period(), self.read_only_period) else {
            return false;
        };
        former.was_down
            && matches!(former.last, LastCheck::FailedWhileWritable(period) if period.overlaps(as_replica))
            && as_primary.until < as_replica.until + PROMOTION_WINDOW
    }
}
