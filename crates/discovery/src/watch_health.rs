//! Tracks whether watches (in Consul, blocking queries) work. They can fail while lists succeed.
//!
//! An idle watch looks like a stalled one until the server ends it on time, so only a completed
//! watch counts as a success. Watches are short until one completes.

use std::time::Duration;

const PROBE_DURATION: Duration = Duration::from_secs(2);
const FULL_DURATION: Duration = Duration::from_secs(30);

pub(crate) enum WatchOutcome {
    Completed,
    /// The server ended the watch early, which a healthy server does occasionally.
    Ended(&'static str),
    Failed(String),
}

pub(crate) enum WatchHealth {
    Unverified,
    Working,
    Failing(String),
}

impl WatchHealth {
    pub(crate) fn record(&mut self, outcome: WatchOutcome) {
        let failing = |cause: &str| Self::Failing(format!("cannot watch for changes: {cause}"));
        *self = match outcome {
            WatchOutcome::Completed => Self::Working,
            // A healthy server occasionally ends a watch early, so only a repeat counts as a
            // failure.
            WatchOutcome::Ended(_) if matches!(self, Self::Working) => Self::Unverified,
            WatchOutcome::Ended(cause) => failing(cause),
            WatchOutcome::Failed(cause) => failing(&cause),
        };
    }

    /// The time after which the server must end the next watch.
    pub(crate) fn next_duration(&self) -> Duration {
        match self {
            Self::Working => FULL_DURATION,
            Self::Unverified | Self::Failing(_) => PROBE_DURATION,
        }
    }

    pub(crate) fn error(&self) -> Option<&str> {
        match self {
            Self::Failing(error) => Some(error),
            Self::Unverified | Self::Working => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_end_is_an_error_only_if_it_repeats() {
        let mut health = WatchHealth::Working;
        for (outcome, is_error, duration) in [
            (WatchOutcome::Ended("expired"), false, PROBE_DURATION),
            (WatchOutcome::Ended("expired"), true, PROBE_DURATION),
            (WatchOutcome::Ended("closed"), true, PROBE_DURATION),
            (WatchOutcome::Completed, false, FULL_DURATION),
            (WatchOutcome::Failed("stalled".to_owned()), true, PROBE_DURATION),
        ] {
            health.record(outcome);
            assert_eq!((health.error().is_some(), health.next_duration()), (is_error, duration));
        }
    }
}
