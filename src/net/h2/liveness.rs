//! Detects unresponsive HTTP/2 peers.
//!
//! The kernel only detects unacknowledged data. A hung process, or an intermediate load balancer
//! whose backend is gone, acknowledges data but never responds, which only a PING reveals. Servers
//! limit PINGs: gRPC servers close the connection at the third within 5 minutes if they sent
//! nothing in between. PINGs within one period of silence are therefore spaced further apart.

use std::time::{Duration, Instant};

/// How long the peer may be silent, with a response outstanding, before it is pinged.
const SILENT: Duration = Duration::from_secs(10);
/// Timeout for the PING reply.
const PATIENCE: Duration = Duration::from_secs(10);
/// Minimum interval between PINGs within one period of silence.
const PAUSE: Duration = Duration::from_secs(310);

/// The liveness state of a peer.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    /// When the current silence was first observed.
    silent_since: Option<Instant>,
    /// When the outstanding PING was sent. Socket activity restarts this timer.
    asked: Option<Instant>,
    /// When the last PING of the current silence was sent.
    last_asked: Option<Instant>,
}

/// The activity since the last check.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Seen {
    /// Responses are outstanding.
    pub(super) busy: bool,
    /// Something other than a PING reply was received.
    pub(super) heard: bool,
    pub(super) replied: bool,
    /// The socket has read or written data.
    pub(super) moved: bool,
}

/// The action to take after a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Wait,
    Ask,
    GiveUp,
}

impl Liveness {
    /// Updates the state and returns the next action. Call this about once per second.
    pub(super) fn look(&mut self, now: Instant, seen: Seen) -> Step {
        if seen.heard {
            *self = Liveness::default();
        }
        if seen.replied {
            self.asked = None;
        }
        if let Some(asked) = &mut self.asked {
            if seen.moved {
                // The PING or its reply may be queued behind large bodies.
                *asked = now;
            }
            let asked = *asked;
            let late = now.saturating_duration_since(asked) >= PATIENCE;
            return if late { Step::GiveUp } else { Step::Wait };
        }
        if !seen.busy {
            self.silent_since = None;
            return Step::Wait;
        }
        let silent = now.saturating_duration_since(*self.silent_since.get_or_insert(now));
        let paused = |last| now.saturating_duration_since(last) >= PAUSE;
        if silent < SILENT || !self.last_asked.is_none_or(paused) {
            return Step::Wait;
        }
        (self.asked, self.last_asked) = (Some(now), Some(now));
        Step::Ask
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUSY: Seen = Seen { busy: true, heard: false, replied: false, moved: false };

    /// The seconds at which the peer is pinged or declared dead. If `replies`, it acknowledges each
    /// PING immediately.
    fn steps(mut seen: impl FnMut(u64) -> Seen, replies: bool) -> Vec<(u64, Step)> {
        let (mut liveness, start) = (Liveness::default(), Instant::now());
        let (mut steps, mut asked) = (Vec::new(), false);
        for second in 0..700 {
            let seen = Seen { replied: asked && replies, ..seen(second) };
            let step = liveness.look(start + Duration::from_secs(second), seen);
            asked = step == Step::Ask;
            if step != Step::Wait {
                steps.push((second, step));
            }
            if step == Step::GiveUp {
                break;
            }
        }
        steps
    }

    #[test]
    fn a_silent_peer_is_asked_and_given_up_without_a_reply() {
        assert_eq!(steps(|_| BUSY, false), [(10, Step::Ask), (20, Step::GiveUp)]);
        assert_eq!(steps(|_| Seen::default(), false), []);
        // While data is moving, the reply may still be in flight.
        let uploads = |second| Seen { moved: second < 60, ..BUSY };
        assert_eq!(steps(uploads, false), [(10, Step::Ask), (69, Step::GiveUp)]);
        // Any other frame also proves liveness.
        let late = |second| Seen { heard: second == 15, ..BUSY };
        assert_eq!(steps(late, false)[..2], [(10, Step::Ask), (25, Step::Ask)]);
    }

    #[test]
    fn a_peer_that_lets_requests_wait_for_long_is_asked_seldom() {
        assert_eq!(steps(|_| BUSY, true), [(10, Step::Ask), (320, Step::Ask), (630, Step::Ask)]);
        // Each response resets the PING interval.
        let talks = |second| Seen { heard: second % 30 == 0, ..BUSY };
        assert!(steps(talks, true).iter().all(|(second, _)| second % 30 == 10));
    }
}
