//! Decides when a draining backend releases the clients whose sticky cookie never expires. A backend
//! is draining if it is drained or has weight 0.
//!
//! An operator's command has a start time, which is replicated with the command. If the command is
//! repeated, a running node keeps the first time, but a node that starts later knows only the last.
//!
//! A weight of 0 in the configuration and a drain by service discovery have no start time, so the
//! cookie's issue time stands in for it, unless a command also drains the backend. That time precedes
//! the start, because the cookies of a draining backend are not renewed.

/// How long a draining backend keeps such clients, in seconds.
pub const STICKY_DRAIN_TIMEOUT_SECS: u32 = 3600;

/// A start time that is further in the future than this comes from a wrong clock.
const MAX_CLOCK_SKEW_SECS: u32 = 60;

/// Whether the drain timeout applies to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DrainTimeout {
    /// The client stays for as long as it is tied to the backend.
    Disabled,
    /// The client's cookie is younger than the timeout.
    RecentCookie,
    /// The client's cookie is at least as old as the timeout.
    OldCookie,
}

impl DrainTimeout {
    /// Applies the timeout to a client whose cookie is `age` seconds old.
    pub(crate) fn for_cookie(age: u32) -> DrainTimeout {
        if age < STICKY_DRAIN_TIMEOUT_SECS { Self::RecentCookie } else { Self::OldCookie }
    }

    /// Whether the client must leave a backend that has been draining since `started_at`, if that
    /// time is known. Both times are in Unix seconds.
    pub(super) fn has_passed(self, started_at: Option<u32>, now: u32) -> bool {
        if self == DrainTimeout::Disabled {
            return false;
        }
        match started_at {
            Some(started_at) if started_at.saturating_sub(now) <= MAX_CLOCK_SKEW_SECS => {
                now.saturating_sub(started_at) >= STICKY_DRAIN_TIMEOUT_SECS
            }
            _ => self == DrainTimeout::OldCookie,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u32 = 1_700_000_000;

    #[test]
    fn timeout_counts_from_the_start_of_the_drain_or_else_from_the_cookie() {
        for (cookie_age, started_at, has_passed) in [
            (86_400, Some(NOW - 3599), false),
            (86_400, Some(NOW + 5), false),
            (0, Some(NOW - 3600), true),
            (3599, None, false),
            (3600, None, true),
            (0, Some(NOW + 86_400), false),
            (3600, Some(NOW + 86_400), true),
        ] {
            let result = DrainTimeout::for_cookie(cookie_age).has_passed(started_at, NOW);
            assert_eq!(result, has_passed, "{cookie_age} {started_at:?}");
        }
        assert!(!DrainTimeout::Disabled.has_passed(Some(0), NOW));
    }
}
