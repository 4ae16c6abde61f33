//! The order of a fair queue: by priority, then by the client's requests in flight, then by age.
//!
//! The oldest request is normally first. In a queue that no longer empties, its client is the most
//! likely to give up, so the newest request is first instead (adaptive LIFO). A node's own queues
//! switch to LIFO only when they lose requests.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use tidegate_limits::Rank;
#[doc(inline)]
pub use tidegate_limits::fair_order::{Class, Priority, low_priority_slots};

/// A tier switches to LIFO once it has had waiters for this long.
const STANDING_AFTER: Duration = Duration::from_secs(1);
/// Each priority has a tier for clients without requests in flight, and a tier for the others.
const TIERS: usize = 6;

/// The position of a request in this node's queue. The lowest position is served first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position(Class, Arrival);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Arrival {
    OldestFirst(Instant),
    NewestFirst(Reverse<Instant>),
}

/// The history that the order of one queue depends on.
#[derive(Debug, Default)]
pub struct FairOrder {
    /// A tier without waiters is `None`.
    tiers: [Option<Tier>; TIERS],
}

#[derive(Clone, Copy, Debug)]
struct Tier {
    occupied_since: Instant,
    unserved_since: Instant,
    is_standing: bool,
}

impl FairOrder {
    /// Records the classes of all current waiters.
    pub fn update(&mut self, now: Instant, waiters: impl Iterator<Item = Class>) {
        let mut is_occupied = [false; TIERS];
        waiters.for_each(|class| is_occupied[tier_index(class)] = true);
        let new_tier = Tier { occupied_since: now, unserved_since: now, is_standing: false };
        for (tier, is_occupied) in self.tiers.iter_mut().zip(is_occupied) {
            if is_occupied {
                let tier = tier.get_or_insert(new_tier);
                tier.is_standing = now >= tier.occupied_since + STANDING_AFTER;
            } else {
                *tier = None;
            }
        }
    }

    /// Records that the waiter at `position` has received a slot.
    pub fn record_served(&mut self, now: Instant, position: Position) {
        if let Some(tier) = &mut self.tiers[tier_index(position.0)] {
            tier.unserved_since = now;
        }
    }

    /// Returns the position of a waiter on this node.
    pub fn position(&self, class: Class, enqueued_at: Instant) -> Position {
        match self.standing_tier(class) {
            Some(_) => Position(class, Arrival::NewestFirst(Reverse(enqueued_at))),
            None => Position(class, Arrival::OldestFirst(enqueued_at)),
        }
    }

    /// Returns the rank of a waiter in the cluster. Under LIFO, the nodes take turns, because a
    /// node's newest waiter would always seem newer than the waiters that its peers have reported.
    pub fn rank(&self, class: Class, enqueued_at: Instant) -> Rank {
        class.rank(self.standing_tier(class).map_or(enqueued_at, |tier| tier.unserved_since))
    }

    fn standing_tier(&self, class: Class) -> Option<&Tier> {
        self.tiers[tier_index(class)].as_ref().filter(|tier| tier.is_standing)
    }
}

fn tier_index(class: Class) -> usize {
    2 * class.priority as usize + usize::from(class.in_flight > 0)
}
