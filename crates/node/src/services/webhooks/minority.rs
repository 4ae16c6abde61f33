//! Keeps a disconnected node from announcing outages that only it has seen.
//!
//! A node without a majority is either a survivor or has lost its own network. A survivor can still
//! connect to the receiver, so the node queues a message only after such a probe has succeeded, and
//! its peers have stayed away nevertheless.

use std::time::{Duration, Instant};

/// The time that peers need to return if a probe has succeeded because the network is back.
const REJOIN_TIME: Duration = Duration::from_secs(3);
/// How long the result of a probe applies.
const PROBE_TTL: Duration = Duration::from_secs(15);
/// The time that the health checks of a reconnected node need to recover.
const RECOVERY_TIME: Duration = Duration::from_secs(10);

/// Decides whether the sender can trust its own observations.
#[derive(Default)]
pub(super) struct MinorityGuard {
    is_minority: bool,
    recovered_at: Option<Instant>,
    probe: Probe,
}

#[derive(Default)]
enum Probe {
    #[default]
    Idle,
    Due,
    InFlight,
    Finished {
        at: Instant,
        error: Option<String>,
    },
}

impl MinorityGuard {
    pub(super) fn update(&mut self, is_minority: bool, now: Instant) {
        if self.is_minority && !is_minority {
            self.recovered_at = Some(now + RECOVERY_TIME);
        }
        self.is_minority = is_minority;
    }

    pub(super) fn is_minority(&self) -> bool {
        self.is_minority
    }

    /// Whether the majority has just returned, so that problems may be left over from the partition.
    pub(super) fn is_recovering(&self, now: Instant) -> bool {
        !self.is_minority && self.recovered_at.is_some_and(|time| now < time)
    }

    /// Whether a message may be queued now. Schedules a probe if the decision needs one.
    pub(super) fn admit(&mut self, now: Instant) -> bool {
        if !self.is_minority {
            return true;
        }
        match &self.probe {
            Probe::Finished { at, error } if now < *at + PROBE_TTL => {
                error.is_none() && now >= *at + REJOIN_TIME
            }
            Probe::InFlight => false,
            _ => {
                self.probe = Probe::Due;
                false
            }
        }
    }

    /// Returns whether a probe is due. The caller must then call [`MinorityGuard::finish_probe`].
    pub(super) fn start_probe(&mut self) -> bool {
        let is_due = matches!(self.probe, Probe::Due);
        if is_due {
            self.probe = Probe::InFlight;
        }
        is_due
    }

    pub(super) fn finish_probe(&mut self, error: Option<String>, now: Instant) {
        self.probe = Probe::Finished { at: now, error };
    }

    /// The error of the probe that currently holds messages back.
    pub(super) fn error(&self) -> Option<&str> {
        match &self.probe {
            Probe::Finished { error, .. } if self.is_minority => error.as_deref(),
            _ => None,
        }
    }
}
