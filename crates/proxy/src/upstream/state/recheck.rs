//! A health check that a command has requested ahead of its interval.

use std::time::Instant;

/// A check whose result a command is waiting for.
#[derive(Clone, Copy, Debug)]
pub(in crate::upstream) struct Recheck {
    /// A check that started earlier does not count.
    pub(in crate::upstream) since: Instant,
    pub(in crate::upstream) effect: RecheckEffect,
}

/// The results that change a backend's verdict without waiting for `rise` or `fall`. Those
/// thresholds protect the traffic that a pool is serving, so they apply only while it serves some.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::upstream) enum RecheckEffect {
    /// The pool is serving clients.
    None,
    /// The pool has clients, but no available backend.
    Recovery,
    /// The pool is idle.
    Any,
}

impl RecheckEffect {
    pub(in crate::upstream) fn is_decisive(self, has_passed: bool) -> bool {
        self == RecheckEffect::Any || (has_passed && self == RecheckEffect::Recovery)
    }
}
