//! Fast detection of unresponsive nodes. A node that has sent nothing after several requests is
//! presumed dead long before membership declares it failed. Any datagram from the node clears that
//! state. Silence is disregarded while the local process is paused, because it receives nothing.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;

use crate::membership::roster::Roster;

/// Minimum silence before a node is presumed dead.
pub(super) const MIN_SILENCE: Duration = Duration::from_millis(400);
/// Minimum unanswered requests before a node is presumed dead. At 5% loss, the false positive rate
/// is about one in a million.
const MIN_UNANSWERED: u32 = 6;

/// The nodes that have sent nothing since they were sent a request.
#[derive(Debug, Default)]
pub(crate) struct UnresponsivePeers(HashMap<Actor, Silence>);

#[derive(Debug)]
struct Silence {
    /// The time of the first unanswered request.
    since: Instant,
    unanswered: u32,
    /// When the silence confirms a report that the node's process has exited.
    confirms_exit_at: Option<Instant>,
}

impl Silence {
    fn has_lasted_until(&self, now: Instant, deadline: Instant) -> bool {
        self.unanswered >= MIN_UNANSWERED && now >= deadline
    }

    fn confirms_exit(&self, now: Instant) -> bool {
        self.confirms_exit_at.is_some_and(|at| self.has_lasted_until(now, at))
    }
}

impl UnresponsivePeers {
    /// Records that `peer` was sent a message that requires a response.
    pub(crate) fn record_request(&mut self, now: Instant, peer: Actor) {
        let silence = Silence { since: now, unanswered: 0, confirms_exit_at: None };
        self.0.entry(peer).or_insert(silence).unanswered += 1;
    }

    /// Makes `peer` count as exited if its current silence lasts until `deadline`.
    pub(crate) fn suspect_exit(&mut self, peer: Actor, deadline: Instant) {
        if let Some(silence) = self.0.get_mut(&peer) {
            silence.confirms_exit_at.get_or_insert(deadline);
        }
    }

    /// Whether the process `peer` was reported to have exited, and has been silent since.
    pub(crate) fn has_exited(&self, now: Instant, peer: Actor) -> bool {
        self.0.get(&peer).is_some_and(|silence| silence.confirms_exit(now))
    }

    /// Records that `peer` sent something.
    pub(crate) fn record_contact(&mut self, peer: Actor) {
        self.0.remove(&peer);
    }

    /// Whether `peer` is suspect, because more than one request is unanswered.
    pub(crate) fn is_suspect(&self, peer: Actor) -> bool {
        self.0.get(&peer).is_some_and(|silence| silence.unanswered > 1)
    }

    /// Whether `peer` is presumed dead.
    pub(crate) fn is_presumed_dead(&self, now: Instant, peer: Actor) -> bool {
        self.0.get(&peer).is_some_and(|silence| {
            silence.has_lasted_until(now, silence.since + MIN_SILENCE) || silence.confirms_exit(now)
        })
    }

    /// Forgets the peers that are no longer active. An exit is remembered while its member is listed.
    pub(crate) fn retain_members(&mut self, members: &Roster) {
        self.0.retain(|peer, silence| {
            members
                .row(*peer)
                .is_some_and(|row| row.state.is_active() || silence.confirms_exit_at.is_some())
        });
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::{BootId, NodeId, time};

    use super::*;

    #[test]
    fn silent_peer_is_presumed_dead_until_it_sends_something() {
        let peer = Actor { node: NodeId(1), boot: BootId::new(1) };
        let (mut unresponsive, now) = (UnresponsivePeers::default(), time::now());
        unresponsive.record_request(now, peer);
        assert!(
            !unresponsive.is_presumed_dead(now + MIN_SILENCE, peer),
            "one datagram may be lost"
        );
        assert!(!unresponsive.is_suspect(peer));
        (0..MIN_UNANSWERED).for_each(|_| unresponsive.record_request(now, peer));
        assert!(
            unresponsive.is_suspect(peer)
                && !unresponsive.is_presumed_dead(now + MIN_SILENCE / 2, peer)
        );
        assert!(unresponsive.is_presumed_dead(now + MIN_SILENCE, peer));
        unresponsive.record_contact(peer);
        assert!(!unresponsive.is_presumed_dead(now + MIN_SILENCE, peer));
    }
}
