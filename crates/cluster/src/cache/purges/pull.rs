//! Decides when to pull missing purges, and from which peer.

use std::time::{Duration, Instant};

use rand::seq::IndexedRandom;
use tidegate_base::common::Actor;

use super::log::PurgeLog;
use crate::membership::identity::Identity;
use crate::protocol::Context;
use crate::wire::Kind;
use crate::wire::records::{PullPurges, PurgeOrigin, Record};

/// Delay between receiving something new and the next pull. It lets the rest of a reply arrive.
const FOLLOW_UP_DELAY: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct Puller {
    /// Interval between pulls that bring nothing.
    retry_interval: Duration,
    next_pull: Option<Instant>,
    /// The peer that last sent something new, and therefore probably has the missing purges.
    source: Option<Actor>,
    /// The number of pulls since then.
    attempts: u32,
    /// The last origin of the previous pull.
    cursor: PurgeOrigin,
}

impl Puller {
    pub(super) fn new(retry_interval: Duration) -> Puller {
        let cursor = PurgeOrigin::default();
        Puller { retry_interval, next_pull: None, source: None, attempts: 0, cursor }
    }

    /// Records that `peer` sent purges or numbers that were new to this node.
    pub(super) fn record_progress(&mut self, now: Instant, peer: Actor) {
        (self.source, self.attempts) = (Some(peer), 0);
        let follow_up = now + FOLLOW_UP_DELAY;
        self.next_pull = Some(self.next_pull.map_or(follow_up, |at| at.min(follow_up)));
    }

    /// Sends a pull if one is due, and returns the time of the next.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, log: &PurgeLog) -> Option<Instant> {
        if !log.has_gaps() {
            self.next_pull = None;
        } else if self.next_pull.is_none_or(|at| cx.now >= at) {
            self.next_pull = Some(cx.now + self.retry_interval);
            let ranges = log.missing_ranges(self.cursor);
            self.cursor = ranges.last().map_or(self.cursor, |range| range.origin);
            if let Some(peer) = self.choose_peer(cx) {
                let pull = Record::PullPurges(PullPurges { ranges });
                cx.outbox.send(Kind::Overrides, &[peer], pull.to_bytes());
            }
        }
        self.next_pull
    }

    /// Alternates between the source and a random other peer, because the source may be dead or
    /// busy, or it may be the only node that has the purges.
    fn choose_peer(&mut self, cx: &mut Context<'_>) -> Option<Identity> {
        let mut others = cx.peers();
        let source = others.iter().copied().find(|peer| Some(peer.actor) == self.source);
        others.retain(|peer| Some(*peer) != source);
        let other = others.choose(cx.rng).copied();
        self.attempts = self.attempts.wrapping_add(1);
        if self.attempts % 2 == 1 { source.or(other) } else { other.or(source) }
    }
}
