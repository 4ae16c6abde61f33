//! Detects unresponsive HTTP/2 peers.
//!
//! The kernel only detects unacknowledged data. A hung process, or an intermediate load balancer
//! whose backend is gone, acknowledges data but never responds, which only a PING reveals. Servers
//! limit PINGs: gRPC servers close the connection at the third within 5 minutes if they sent
//! nothing in between. PINGs within one period of silence are therefore spaced further apart.

use std::time::{Duration, Instant};

/// How long the peer may be silent, with a response outstanding, before it is pinged.
const PING_AFTER_SILENCE: Duration = Duration::from_secs(10);
/// Timeout for the PING reply.
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum interval between PINGs within one period of silence.
const MIN_PING_INTERVAL: Duration = Duration::from_secs(310);

/// The liveness state of a peer.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    /// When the current silence was first observed.
    silent_since: Option<Instant>,
    /// When the outstanding PING was sent. Socket activity restarts this timer.
    ping_sent_at: Option<Instant>,
    /// When the last PING of the current silence was sent.
    last_ping_at: Option<Instant>,
}

/// The activity since the last check.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PeerActivity {
    /// Responses are outstanding.
    pub(super) has_open_streams: bool,
    /// Something other than a PING reply was received.
    pub(super) received_frame: bool,
    pub(super) received_pong: bool,
    /// The socket has read or written data.
    pub(super) socket_active: bool,
}

/// The action to take after a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LivenessAction {
    Wait,
    SendPing,
    Close,
}

impl Liveness {
    /// Updates the state and returns the next action. Call this about once per second.
    pub(super) fn check(&mut self, now: Instant, activity: PeerActivity) -> LivenessAction {
        if activity.received_frame {
            *self = Liveness::default();
        }
        if activity.received_pong {
            self.ping_sent_at = None;
        }
        if let Some(ping_sent_at) = &mut self.ping_sent_at {
            if activity.socket_active {
                // The PING or its reply may be queued behind large bodies.
                *ping_sent_at = now;
            }
            let ping_sent_at = *ping_sent_at;
            let timed_out = now.saturating_duration_since(ping_sent_at) >= PING_TIMEOUT;
            return if timed_out { LivenessAction::Close } else { LivenessAction::Wait };
        }
        if !activity.has_open_streams {
            self.silent_since = None;
            return LivenessAction::Wait;
        }
        let silence = now.saturating_duration_since(*self.silent_since.get_or_insert(now));
        let interval_elapsed = |last| now.saturating_duration_since(last) >= MIN_PING_INTERVAL;
        if silence < PING_AFTER_SILENCE || !self.last_ping_at.is_none_or(interval_elapsed) {
            return LivenessAction::Wait;
        }
        (self.ping_sent_at, self.last_ping_at) = (Some(now), Some(now));
        LivenessAction::SendPing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUSY: PeerActivity = PeerActivity {
        has_open_streams: true,
        received_frame: false,
        received_pong: false,
        socket_active: false,
    };

    /// Returns the seconds at which the peer is pinged or declared dead. If `acks_pings`, the peer
    /// acknowledges each PING immediately.
    fn simulate(
        mut activity_at: impl FnMut(u64) -> PeerActivity,
        acks_pings: bool,
    ) -> Vec<(u64, LivenessAction)> {
        let (mut liveness, start) = (Liveness::default(), Instant::now());
        let (mut actions, mut pinged) = (Vec::new(), false);
        for second in 0..700 {
            let activity =
                PeerActivity { received_pong: pinged && acks_pings, ..activity_at(second) };
            let action = liveness.check(start + Duration::from_secs(second), activity);
            pinged = action == LivenessAction::SendPing;
            if action != LivenessAction::Wait {
                actions.push((second, action));
            }
            if action == LivenessAction::Close {
                break;
            }
        }
        actions
    }

    #[test]
    fn silent_peer_is_pinged_and_closed_without_a_pong() {
        assert_eq!(
            simulate(|_| BUSY, false),
            [(10, LivenessAction::SendPing), (20, LivenessAction::Close)]
        );
        assert_eq!(simulate(|_| PeerActivity::default(), false), []);
        // While data is moving, the reply may still be in flight.
        let uploading = |second| PeerActivity { socket_active: second < 60, ..BUSY };
        assert_eq!(
            simulate(uploading, false),
            [(10, LivenessAction::SendPing), (69, LivenessAction::Close)]
        );
        // Any other frame also proves liveness.
        let late_frame = |second| PeerActivity { received_frame: second == 15, ..BUSY };
        assert_eq!(
            simulate(late_frame, false)[..2],
            [(10, LivenessAction::SendPing), (25, LivenessAction::SendPing)]
        );
    }

    #[test]
    fn pings_are_rate_limited_during_long_requests() {
        assert_eq!(
            simulate(|_| BUSY, true),
            [
                (10, LivenessAction::SendPing),
                (320, LivenessAction::SendPing),
                (630, LivenessAction::SendPing)
            ]
        );
        // Each response resets the PING interval.
        let periodic_responses = |second| PeerActivity { received_frame: second % 30 == 0, ..BUSY };
        assert!(simulate(periodic_responses, true).iter().all(|(second, _)| second % 30 == 10));
    }
}
