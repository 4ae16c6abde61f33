//! The order of a fair queue: by priority, then by the client's requests in flight, then by age.
//!
//! The oldest request is normally first. In a queue that no longer empties, its client is the most
//! likely to give up, so the newest request is first instead (adaptive LIFO).

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use super::permits::waitlist::{PRIORITY_SHIFT, Rank};

/// A tier switches to LIFO once it has had waiters for this long.
const STANDING_AFTER: Duration = Duration::from_secs(1);
/// Each priority has a tier for clients without requests in flight, and a tier for the others. The
/// backlog of a greedy client therefore does not change the order among modest clients.
const TIERS: usize = 6;
/// Low priority leaves one in this many slots to other requests.
const RESERVE_DIVISOR: u32 = 6;

/// The value of `queue_priority`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// Served first.
    High,
    /// The default.
    #[default]
    Normal,
    /// Served last, and limited to [`low_priority_slots`].
    Low,
}

/// The part of a request's position that does not depend on time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Class {
    /// The priority of the request.
    pub priority: Priority,
    /// The number of slots that its client holds.
    pub in_flight: u32,
}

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

/// Returns how many of `slots` low priority may use while other requests are arriving.
pub fn low_priority_slots(slots: u32) -> u32 {
    (slots - slots.saturating_add(RESERVE_DIVISOR / 2) / RESERVE_DIVISOR).max(1)
}

impl FairOrder {
    /// Records the classes of all current waiters.
    pub fn update(&mut self, now: Instant, waiters: impl Iterator<Item = Class>) {
        let mut is_occupied = [false; TIERS];
        waiters.for_each(|class| is_occupied[class.tier()] = true);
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
        if let Some(tier) = &mut self.tiers[position.0.tier()] {
            tier.unserved_since = now;
        }
    }

    /// Returns the position of a waiter on this node.
    #[inline]
    pub fn position(&self, class: Class, enqueued_at: Instant) -> Position {
        match self.standing_tier(class) {
            Some(_) => Position(class, Arrival::NewestFirst(Reverse(enqueued_at))),
            None => Position(class, Arrival::OldestFirst(enqueued_at)),
        }
    }

    /// Returns the rank of a waiter in the cluster. Under LIFO, the nodes take turns, because a
    /// node's newest waiter would always seem newer than the waiters that its peers have reported.
    #[inline]
    pub fn rank(&self, class: Class, enqueued_at: Instant) -> Rank {
        let in_flight = class.in_flight.min((1 << PRIORITY_SHIFT) - 1);
        Rank {
            class: ((class.priority as u32) << PRIORITY_SHIFT) | in_flight,
            since: self.standing_tier(class).map_or(enqueued_at, |tier| tier.unserved_since),
        }
    }

    #[inline]
    fn standing_tier(&self, class: Class) -> Option<&Tier> {
        self.tiers[class.tier()].as_ref().filter(|tier| tier.is_standing)
    }
}

impl Class {
    #[inline]
    fn tier(self) -> usize {
        2 * self.priority as usize + usize::from(self.in_flight > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MODEST: Class = Class { priority: Priority::Normal, in_flight: 0 };
    const GREEDY: Class = Class { priority: Priority::Normal, in_flight: 5 };

    #[test]
    fn priority_precedes_load_and_load_precedes_age() {
        let (order, old) = (FairOrder::default(), Instant::now());
        let new = old + STANDING_AFTER;
        let waiters = [
            (Class { priority: Priority::High, in_flight: u32::MAX }, new),
            (MODEST, old),
            (MODEST, new),
            (GREEDY, old),
            (Class { priority: Priority::Low, in_flight: 0 }, old),
        ];
        assert!(waiters.map(|(class, at)| order.position(class, at)).is_sorted_by(|a, b| a < b));
        assert!(waiters.map(|(class, at)| order.rank(class, at)).is_sorted_by(|a, b| a < b));
    }

    #[test]
    fn fifo_waiter_ranks_like_a_modest_client() {
        let now = Instant::now();
        assert_eq!(Rank::fifo(now), FairOrder::default().rank(MODEST, now));
    }

    #[test]
    fn only_a_standing_tier_serves_the_newest_first() {
        let (mut order, old) = (FairOrder::default(), Instant::now());
        let new = old + STANDING_AFTER;
        order.update(old, [GREEDY].into_iter());
        order.update(new, [GREEDY, MODEST].into_iter());
        assert!(order.position(GREEDY, new) < order.position(GREEDY, old));
        assert!(order.position(MODEST, old) < order.position(MODEST, new));

        let before_turn = order.rank(GREEDY, new);
        order.record_served(new, order.position(GREEDY, new));
        assert!(order.rank(GREEDY, new) > before_turn);

        order.update(new, std::iter::empty());
        order.update(new, [GREEDY].into_iter());
        assert!(order.position(GREEDY, old) < order.position(GREEDY, new));
    }

    #[test]
    fn low_priority_leaves_a_sixth_but_gets_one_slot() {
        assert_eq!([0, 1, 2, 3, 6, 12, 100].map(low_priority_slots), [1, 1, 2, 2, 5, 10, 83]);
    }
}
