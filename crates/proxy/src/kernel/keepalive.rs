//! Decides when to probe the ends of a silent TCP flow, and when an end counts as dead.
//!
//! A keepalive probe needs the connection's sequence numbers, which one end must first reveal in
//! response to a challenge. A firewall may drop challenges, so only unanswered keepalive probes
//! prove that an end is dead.

use std::time::{Duration, Instant};

use tidegate_net::Keepalive;
use tidegate_netfilter::{Content, End, Numbers, Signal};

use super::compact::Timestamp;

/// How long only the client is challenged. The backend's challenge is a SYN, which a firewall that
/// has forgotten the connection takes for a new one.
const BACKEND_CHALLENGE_DELAY: Duration = Duration::from_millis(500);
/// How long the node captures a response. A captured ACK is dropped, so a capture that stayed in
/// place would later take a window update or a probe of that end.
const CAPTURE_TIME: Duration = Duration::from_secs(1);
/// A challenge and a keepalive probe can both be pending.
const MAX_EXPECTED: u8 = 2;

/// The state of a flow of which at least one end is silent.
pub(super) struct Watch {
    /// The client's numbers. They stay usable until both ends have been active.
    numbers: Option<Numbers>,
    peers: [Peer; 2],
    challenges: u8,
    /// When the last signal was sent, until its captures have been withdrawn.
    signaled_at: Option<Timestamp>,
}

/// The next action for a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Wait,
    /// Capture the [awaited](Watch::awaited) ends, and send each end its signal, if it has one.
    Send([Option<Signal>; 2]),
    /// This end has not responded to its keepalive probes.
    Lost(End),
    /// Neither end has responded to a challenge. Both are dead, or both are behind strict firewalls.
    Undecided,
}

#[derive(Clone, Copy)]
struct Peer {
    heard_at: Timestamp,
    probed_at: Timestamp,
    /// The keepalive probes since `heard_at`.
    unanswered: u8,
    /// The node's own probes that the kernel has counted as packets of this end.
    injected: u8,
    /// The responses that this end owes, which are not activity.
    expected: u8,
    /// Whether the end's next segment is probably the response to a signal.
    is_awaited: bool,
    was_active: bool,
    /// The latest acknowledgment number in a segment of this end.
    acknowledgment: Option<u32>,
}

impl Watch {
    /// Starts with a flow whose ends were last known to be alive at `heard_at`.
    pub(super) fn new(heard_at: Instant) -> Watch {
        let peer = Peer {
            heard_at: heard_at.into(),
            probed_at: heard_at.into(),
            unanswered: 0,
            injected: 0,
            expected: 0,
            is_awaited: false,
            was_active: false,
            acknowledgment: None,
        };
        Watch { numbers: None, peers: [peer; 2], challenges: 0, signaled_at: None }
    }

    /// Records the new `packets` of each end. Returns whether any of them was not caused by a probe.
    pub(super) fn count(&mut self, packets: [u64; 2], now: Instant) -> bool {
        let mut is_active = false;
        let is_response_due = self.signaled_at.is_some_and(|at| now < at.get() + CAPTURE_TIME);
        for (peer, packets) in self.peers.iter_mut().zip(packets) {
            let received = packets.saturating_sub(std::mem::take(&mut peer.injected).into());
            if received > 0 {
                peer.hear(now);
            }
            if received > peer.expected.into() {
                (peer.was_active, is_active) = (true, true);
            }
            peer.expected = peer.expected.saturating_sub(received.try_into().unwrap_or(u8::MAX));
            // A firewall may have dropped the signal, and later packets are then the end's own.
            if !is_response_due {
                peer.expected = 0;
            }
        }
        is_active
    }

    /// Records a captured segment.
    pub(super) fn receive(&mut self, sender: End, content: Content, now: Instant) {
        let peer = &mut self.peers[sender as usize];
        peer.is_awaited = false;
        if let Content::Numbers(numbers) = content {
            peer.hear(now);
            peer.acknowledgment = Some(numbers.acknowledgment);
            self.numbers = Some(if sender == End::Client { numbers } else { numbers.mirrored() });
            self.challenges = 0;
        } else {
            // The segment is no sign of life, although the kernel counts it.
            peer.injected = peer.injected.saturating_add(1);
        }
    }

    /// Returns the next action. Call it after [`Watch::count`], and when the numbers become known.
    pub(super) fn step(&mut self, settings: Keepalive, now: Instant) -> Step {
        let is_expired = self.signaled_at.is_some_and(|at| now >= at.get() + CAPTURE_TIME);
        if is_expired {
            self.peers.iter_mut().for_each(|peer| peer.is_awaited = false);
        }
        match self.probe(settings, now) {
            Step::Wait if is_expired => {
                self.signaled_at = None;
                Step::Send([None; 2])
            }
            step @ Step::Send(_) => {
                self.signaled_at = Some(now.into());
                step
            }
            step => step,
        }
    }

    fn probe(&mut self, settings: Keepalive, now: Instant) -> Step {
        let mut signals = [None; 2];
        for end in End::BOTH {
            let Some(numbers) = self.numbers(end) else { return self.challenge(settings, now) };
            let peer = &mut self.peers[end as usize];
            let due = match peer.unanswered {
                0 => peer.heard_at.get() + settings.idle,
                _ => peer.probed_at.get() + settings.interval,
            };
            if now < due {
                continue;
            }
            if peer.is_lost(settings, now) {
                return Step::Lost(end);
            }
            // Steps come only with polls, whose delays must not add up.
            let lateness = (now - due).min(settings.interval / 2);
            peer.probed_at = now.checked_sub(lateness).unwrap_or(now).into();
            peer.unanswered = peer.unanswered.saturating_add(1);
            peer.expect_response();
            signals[end as usize] = Some(match peer.acknowledgment {
                Some(acknowledgment) => {
                    Signal::KeepaliveWithData(Numbers { acknowledgment, ..numbers })
                }
                None => Signal::Keepalive(numbers),
            });
            let other = &mut self.peers[end.other() as usize];
            other.injected = other.injected.saturating_add(1);
        }
        if signals == [None; 2] { Step::Wait } else { Step::Send(signals) }
    }

    pub(super) fn numbers(&self, end: End) -> Option<Numbers> {
        self.numbers.map(|numbers| if end == End::Client { numbers } else { numbers.mirrored() })
    }

    /// Whether the next segment of each end is to be captured.
    pub(super) fn awaited(&self) -> [bool; 2] {
        self.peers.map(|peer| peer.is_awaited)
    }

    /// Whether a challenge is pending. A reset in response to it has the wrong sequence number for
    /// the other end.
    pub(super) fn is_challenging(&self) -> bool {
        self.challenges > 0
    }

    /// Whether both ends have been active, so that the flow no longer needs this state.
    pub(super) fn is_obsolete(&self) -> bool {
        self.peers.iter().all(|peer| peer.was_active)
    }

    pub(super) fn is_silent_since(&self, since: Instant) -> bool {
        self.peers.iter().all(|peer| peer.heard_at.get() <= since)
    }

    fn challenge(&mut self, settings: Keepalive, now: Instant) -> Step {
        // An end with the same keepalive time probes first, although its timer can be an eighth
        // late. Just after a challenge, its probe would get no response.
        let delay = (settings.idle / 8).min(settings.interval / 2);
        let is_silent = self.peers.map(|peer| now >= peer.heard_at.get() + settings.idle + delay);
        let pause = match self.challenges {
            0 => Duration::ZERO,
            1 => BACKEND_CHALLENGE_DELAY,
            2 => settings.interval - delay,
            _ => settings.interval,
        };
        let challenged_at = self.peers[End::Client as usize].probed_at.get();
        if is_silent == [false; 2] || now < challenged_at + pause {
            return Step::Wait;
        }
        if u32::from(self.challenges) > settings.count {
            // The challenges start again after another idle period.
            self.challenges = 0;
            self.peers.iter_mut().for_each(|peer| peer.hear(now));
            return if is_silent == [true; 2] { Step::Undecided } else { Step::Wait };
        }
        let signals = [Some(Signal::Challenge), (self.challenges > 0).then_some(Signal::Challenge)];
        self.challenges = self.challenges.saturating_add(1);
        for (peer, _) in self.peers.iter_mut().zip(signals).filter(|(_, signal)| signal.is_some()) {
            peer.probed_at = now.into();
            peer.expect_response();
        }
        Step::Send(signals)
    }
}

impl Peer {
    fn hear(&mut self, now: Instant) {
        (self.heard_at, self.unanswered) = (now.into(), 0);
    }

    fn expect_response(&mut self) {
        self.expected = (self.expected + 1).min(MAX_EXPECTED);
        self.is_awaited = true;
    }

    /// The challenge replaces one probe if it has used up that probe's time.
    fn is_lost(&self, settings: Keepalive, now: Instant) -> bool {
        let deadline = self.heard_at.get() + settings.idle + settings.interval * settings.count;
        let required =
            if now >= deadline { settings.count.saturating_sub(1) } else { settings.count };
        u32::from(self.unanswered) >= required.max(1)
    }
}
