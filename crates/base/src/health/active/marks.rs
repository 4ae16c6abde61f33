//! Marks the MySQL servers that were writable beside the active one, or that it replaced as their
//! replica. Such a server probably lacks data, so it is no successor until it has been seen read-only.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::succession::Server;
use crate::health::role::{Role, ServerRole};

/// How long after a promotion a node marks the failed primary. Without a limit, a node that cannot
/// see that server return read-only would restore its mark forever.
const PROMOTION_WINDOW: Duration = Duration::from_secs(30);

/// The mark of each server that has one, by the hash of its name or address.
pub type WriterMarks = HashMap<u64, WriterMark>;

/// How a server came to be writable beside the active one. A greater mark replaces a lesser one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WriterMark {
    /// It was promoted, or has been writable since its first check. A switchover may have begun.
    Concurrent,
    /// It has had an outage. If it is writable, it has probably booted without `read_only`.
    Returned,
}

/// What a node's checks imply for the mark of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MarkChange {
    /// The server needs at least this mark.
    Set(WriterMark),
    /// The server is read-only or active. This takes precedence if several pools list the server.
    Lift,
}

/// When a server was writable, according to one node's checks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WritableHistory {
    /// The current run of writable results.
    period: Option<Period>,
    /// The run of writable results that the current run of failed checks has ended.
    period_before_failure: Option<Period>,
    /// The latest run of read-only results.
    read_only_period: Option<Period>,
    /// The last check found the server read-only.
    is_read_only: bool,
    /// The server has changed from writable to read-only without a failed check.
    was_demoted: bool,
    /// The server has had an outage since it was last read-only or active.
    was_down: bool,
}

/// The time in which consecutive checks prove that a server had one role.
#[derive(Clone, Copy, Debug)]
struct Period {
    /// The end of the first check.
    since: Instant,
    /// The start of the last check.
    until: Instant,
}

impl Period {
    /// Servers are checked at different times, so two single results prove no overlap.
    fn overlaps(self, other: Period) -> bool {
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
    fn has_just_replaced(self, former: WritableHistory) -> bool {
        let (Some(as_primary), Some(as_replica)) = (self.period, self.read_only_period) else {
            return false;
        };
        former.was_down
            && former.period_before_failure.is_some_and(|period| period.overlaps(as_replica))
            && as_primary.until < as_replica.until + PROMOTION_WINDOW
    }
}

impl Server<'_> {
    /// Whether the last check found this server writable and outside Galera.
    pub fn is_writable(self) -> bool {
        self.history.writable.period.is_some()
    }

    /// The change that the mark of this standby needs.
    pub fn mark_change(self, incumbent: Option<Server<'_>>) -> Option<MarkChange> {
        let history = self.history.writable;
        if history.is_read_only {
            return Some(MarkChange::Lift);
        }
        let incumbent = incumbent?.history.writable;
        // The former primary may return while its successor is down, and would show no overlap then.
        if incumbent.has_just_replaced(history) {
            return Some(MarkChange::Set(WriterMark::Returned));
        }
        if !history.period?.overlaps(incumbent.period?) {
            return None;
        }
        let mark = if history.was_down { WriterMark::Returned } else { WriterMark::Concurrent };
        Some(MarkChange::Set(mark))
    }

    /// Whether this standby may replace `incumbent` despite its `mark`, because somebody has made the
    /// incumbent read-only. A primary that restarts with `read_only` in its file was not demoted.
    pub fn completes_switchover(self, mark: WriterMark, incumbent: Server<'_>) -> bool {
        let former = incumbent.history.writable;
        mark == WriterMark::Concurrent
            && former.is_read_only
            && (former.was_demoted || self.history.promoted_at.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::time;

    /// The history after one check per second, each with a `p`rimary, a `r`eplica or an outage (`x`).
    fn replay(results: &str, start: Instant) -> WritableHistory {
        let mut history = WritableHistory::default();
        for (second, code) in (0..).zip(results.chars()) {
            let now = start + Duration::from_secs(second);
            match code {
                'p' => history.record_role(ServerRole::Primary, now, now),
                'r' => history.record_role(ServerRole::Replica, now, now),
                _ => history.record_failure(true),
            }
        }
        history
    }

    #[test]
    fn only_a_recently_promoted_replica_marks_a_failed_primary() {
        let (start, long_ago) = (time::now(), format!("rrrr{}", "p".repeat(30)));
        for (case, former, successor, expected) in [
            ("failover", "pppxxx", "rrrrpp", true),
            ("promotion with a restart", "pppxxx", "rrrxxp", true),
            ("no promotion", "pppxxx", "rrrrrr", false),
            ("demotion before the outage", "pprxxx", "rrrrpp", false),
            ("shared storage", "pppxxx", "xxxxpp", false),
            ("shared storage with a read-only start", "pppxxx", "xxxrrp", false),
            ("old promotion", "pppxxx", long_ago.as_str(), false),
        ] {
            let actual = replay(successor, start).has_just_replaced(replay(former, start));
            assert_eq!(actual, expected, "{case}");
        }
    }
}
