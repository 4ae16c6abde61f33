//! The invariants, as pure functions of a history.

mod authentication;
mod commands;
mod connections;
mod examples;
mod features;
pub(super) mod floating_ip;
mod flows;
mod lifecycle;
mod quotas;
pub(super) mod recovery;

use std::fmt;

use super::history::History;

/// Numbered as in `docs/internals/fault-test.md`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Invariant {
    Durability = 1,
    Recovery,
    FloatingIp,
    Limits,
    Resources,
    Authentication,
    Flows,
    Features,
    Isolation,
    Credentials,
    Rotation,
    Membership,
    Maintenance,
    Overrides,
    Backups,
    Webhooks,
    ActiveBackend,
}

#[derive(Debug, PartialEq)]
pub(super) struct Violation(Invariant, String);

impl fmt::Display for Violation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "invariant {} ({:?}): {}", self.0 as u8, self.0, self.1)
    }
}

/// Checks a finished round. [`recovery::progress`] checks the deadlines while it runs.
pub(super) fn round(history: &History) -> Vec<Violation> {
    let checks = [
        commands::check,
        recovery::check_backends,
        floating_ip::check,
        connections::check,
        authentication::check,
        flows::check,
        features::check_availability,
        features::check_isolation,
    ];
    let violations = checks.iter().filter_map(|check| check(history));
    violations.chain(quotas::check(history)).chain(lifecycle::check(history)).collect()
}
