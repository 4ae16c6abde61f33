//! Marks the MySQL servers that were writable beside the active one. Such a server probably does not
//! replicate, so it is no successor until it has been seen read-only.

use std::collections::HashMap;
use std::time::Instant;

use super::succession::Server;
use crate::health::role::{Role, ServerRole};

/// The mark of each server that has one, by the hash of its name or address.
pub type WriterMarks = HashMap<u64, WriterMark>;

/// How a server came to be writable beside the active one. A greater mark replaces a lesser one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WriterMark {
    /// It was promoted, or has been writable since its first check. A switchover may have begun.
    Concurrent,
    /// It was writable after an outage, as a former primary is that boots without `read_only`.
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
    /// The end of the first and the start of the last of the current run of writable results.
    period: Option<(Instant, Instant)>,
    /// The last check found the server read-only.
    is_read_only: bool,
    /// The server has changed from writable to read-only without a failed check.
    was_demoted: bool,
    /// The server has had an outage since it was last read-only or active.
    was_down: bool,
}

impl WritableHistory {
    pub(super) fn record_role(&mut self, role: ServerRole, started_at: Instant, now: Instant) {
        self.is_read_only = role.rank(Role::Primary).is_none();
        self.was_demoted = self.is_read_only && (self.was_demoted || self.period.is_some());
        self.was_down &= !self.is_read_only;
        if role == ServerRole::Primary {
            self.period.get_or_insert((now, started_at)).1 = started_at;
        } else {
            self.period = None;
        }
    }

    pub(super) fn record_failure(&mut self, is_down: bool) {
        *self = WritableHistory { was_down: self.was_down || is_down, ..Default::default() };
    }

    pub(super) fn record_active(&mut self) {
        self.was_down = false;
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
        let (since, until) = history.period?;
        let (incumbent_since, incumbent_until) = incumbent?.history.writable.period?;
        // The servers are checked at different times, so two last results prove no overlap.
        if since.max(incumbent_since) >= until.min(incumbent_until) {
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
