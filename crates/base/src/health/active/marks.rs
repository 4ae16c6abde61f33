//! Marks the MySQL servers that were writable beside the active one, or that it replaced as their
//! replica. Such a server probably lacks data, so it is no successor until it has been seen read-only.

use std::collections::HashMap;

use super::succession::Server;

/// The mark of each server that has one, by the hash of its name or address.
pub type WriterMarks = HashMap<u64, WriterMark>;

/// How a server came to be writable beside the active one. A greater mark replaces a lesser one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WriterMark {
    /// The server was promoted, has been writable since its first check, or was replaced while it
    /// was down. A switchover to it may follow.
    Concurrent,
    /// The server was writable after an outage, so it has probably booted without `read_only`.
    Returned,
}

/// The change to a server's mark that a node's checks imply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MarkChange {
    /// The server needs at least this mark.
    Set(WriterMark),
    /// The server is read-only or active. This takes precedence if several pools list the server.
    Lift,
}

impl Server<'_> {
    /// Whether the last check found this server writable and outside Galera.
    pub fn is_writable(self) -> bool {
        self.history.writable.period().is_some()
    }

    /// The change that the mark of this standby needs.
    pub fn mark_change(self, incumbent: Option<Server<'_>>) -> Option<MarkChange> {
        let history = self.history.writable;
        if history.is_read_only() {
            return Some(MarkChange::Lift);
        }
        let incumbent = incumbent?.history.writable;
        // The former primary may return while its successor is down, and would show no overlap then.
        // The lesser mark allows a failback that is too quick for a check to see it read-only.
        if incumbent.has_just_replaced(history) {
            return Some(MarkChange::Set(WriterMark::Concurrent));
        }
        if !history.period()?.overlaps(incumbent.period()?) {
            return None;
        }
        let mark = if history.was_down { WriterMark::Returned } else { WriterMark::Concurrent };
        Some(MarkChange::Set(mark))
    }

    /// Whether this standby may replace `incumbent` despite its `mark`, because the incumbent was
    /// made read-only. A primary that restarts with `read_only` in its file was not demoted.
    pub fn completes_switchover(self, mark: WriterMark, incumbent: Server<'_>) -> bool {
        let former = incumbent.history.writable;
        mark == WriterMark::Concurrent
            && former.is_read_only()
            && (former.was_demoted() || self.history.promoted_at.is_some())
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use crate::common::time;
    use crate::health::active::writable::WritableHistory;
    use crate::health::role::ServerRole;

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
