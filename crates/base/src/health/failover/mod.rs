//! Decides how a pool hides backend trouble from its clients. The logic is pure: it takes `now`, and
//! the pool applies its results.
//!
//! | Question | Decided by |
//! | --- | --- |
//! | Which backend does a client try next? | [`Preference`], from each backend's [`Standing`] |
//! | Does a client try another backend? | [`Round`] |
//! | Does a client wait after all backends have refused? | [`RestartWait`] |
//! | Does a backend do far worse than its peers? | [`Comparison`] |
//! | May a failing backend leave the rotation? | [`Exclusions`] and [`EjectionSlot`] |
//! | Does it also lose its sessions, or yield to a backup? | [`FailureRun`] and [`RefusalRun`] |
//! | When does an ejected backend get its share back? | [`Suspension`] |
//! | When is a down backend checked again, and may it be tried meanwhile? | [`CheckHistory`] |

mod check_history;
mod comparison;
mod ejection_slot;
mod evidence;
mod exclusions;
mod preference;
mod restart_wait;
mod round;
mod streaks;
mod suspension;

use std::time::Duration;

pub use check_history::{CheckHistory, CheckResponse, CheckScope};
pub use comparison::{Anomaly, Cause, Comparison, Grade, RequestResult, Ticket, sample_spacing};
pub use ejection_slot::EjectionSlot;
pub use evidence::{FailureRun, RefusalRun, replacement_rank};
pub use exclusions::{EjectionRuling, Exclusions, FAILURE_MEMORY};
pub use preference::{Affinity, Candidate, Preference, PreferenceTier, Standing};
pub use restart_wait::{MAX_WAITERS, ROUND_SPACING, RestartWait};
pub use round::{ConnectFailure, Round};
pub use streaks::Origin;
pub use suspension::Suspension;

/// The failover settings of a pool. The default is the behavior that the library promises, in which
/// every failure counts and no client waits. [`FailoverPlan::NODE`] has the defaults of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct FailoverPlan {
    /// A refused connection does not count toward `connect_attempts`.
    pub refusals_are_free: bool,
    /// `outlier.failures` is not set, so the evidence for a move depends on its cost. One refusal
    /// shifts stateless requests and new UDP flows, and only lasting trouble moves sessions or
    /// activates a backup.
    pub has_default_ejection: bool,
    /// How long a client keeps trying after all backends have refused.
    pub retry_for: Duration,
    /// A backend whose HTTP or gRPC check has stopped responding may be a last resort.
    pub fails_open: bool,
    /// No TCP or UDP rule uses the pool.
    pub serves_only_http: bool,
    /// The time between the checks of a backend whose recovery is urgent, if it is configured.
    pub fast_interval: Option<Duration>,
}

impl FailoverPlan {
    /// The settings of a rule whose configuration sets none of them.
    pub const NODE: FailoverPlan = FailoverPlan {
        refusals_are_free: true,
        has_default_ejection: true,
        retry_for: Duration::from_secs(3),
        fails_open: true,
        serves_only_http: false,
        fast_interval: None,
    };

    /// The time between urgent checks, given the normal `interval`.
    pub fn fast_interval(&self, interval: Duration) -> Duration {
        self.fast_interval.unwrap_or(interval / 3)
    }
}

#[cfg(test)]
mod incidents;
