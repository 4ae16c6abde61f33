//! The order of a fair queue: by priority, then by the client's requests in flight, then by age.
//!
//! The oldest request is normally first. In a queue that keeps losing requests, its client is the
//! most likely to give up, so the newest request is first instead (adaptive LIFO).

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use super::lifo_switch::LifoSwitch;
pub use super::lifo_switch::Loss;
use super::permits::waitlist::{PRIORITY_SHIFT, Rank};

/// A tier forgets its losses once it has had no waiters for this long.
const FORGET_AFTER: Duration = Duration::from_secs(1);
/// Each priority has a tier for clients without requests in flight, and a tier for the others. The
/// backlog of a greedy client therefore does not change the order among modest clients.
const TIERS: usize = 6;
/// A client with at most this many requests can rank like a client with one. A browser sends six.
pub const MAX_MODEST_REQUESTS: u32 = 8;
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
    /// The number of slots that count against its client.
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
    tiers: [Tier; TIERS],
}

#[derive(Debug, Default)]
struct Tier {
    switch: LifoSwitch,
    empty_since: Option<Instant>,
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
        for (tier, is_occupied) in self.tiers.iter_mut().zip(is_occupied) {
            if !is_occupied {
                tier.empty_since.get_or_insert(now);
            } else if tier.empty_since.take().is_some_and(|since| now >= since + FORGET_AFTER) {
                tier.switch = LifoSwitch::default();
            }
        }
    }

    /// Records that a waiter has received a slot.
    pub fn record_served(&mut self, now: Instant, class: Class, enqueued_at: Instant) {
        let waited = now.saturating_duration_since(enqueued_at);
        self.tiers[class.tier()].switch.record_served(now, waited);
    }

    /// Records that a request has ended without a response, in the queue or soon after leaving it.
    pub fn record_lost(&mut self, now: Instant, class: Class, enqueued_at: Instant, loss: Loss) {
        let waited = now.saturating_duration_since(enqueued_at);
        self.tiers[class.tier()].switch.record_lost(now, waited, loss);
    }

    /// Returns the position of a waiter on this node.
    #[inline]
    pub fn position(&self, class: Class, enqueued_at: Instant) -> Position {
        if self.tiers[class.tier()].switch.is_lifo() {
            Position(class, Arrival::NewestFirst(Reverse(enqueued_at)))
        } else {
            Position(class, Arrival::OldestFirst(enqueued_at))
        }
    }
}

impl Class {
    /// Returns the class of a client with `in_flight` and `queued` requests. `crowd` is the number of
    /// other clients that wait with one request each. A crowd always has a client with nothing in
    /// flight, so the few parallel requests of an office do not count while it outnumbers them.
    pub fn of_client(priority: Priority, in_flight: u32, queued: u32, crowd: u32) -> Class {
        let is_modest = in_flight + queued <= crowd.min(MAX_MODEST_REQUESTS);
        Class { priority, in_flight: if is_modest { 0 } else { in_flight } }
    }

    /// Returns the rank in the cluster of a node's waiters of this class. The `oldest` of them counts
    /// even under LIFO, so that a node's share of the slots does not depend on its current order.
    #[inline]
    pub fn rank(self, oldest: Instant) -> Rank {
        let in_flight = self.in_flight.min((1 << PRIORITY_SHIFT) - 1);
        Rank { class: ((self.priority as u32) << PRIORITY_SHIFT) | in_flight, since: oldest }
    }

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
        let new = old + FORGET_AFTER;
        let waiters = [
            (Class { priority: Priority::High, in_flight: u32::MAX }, new),
            (MODEST, old),
            (MODEST, new),
            (GREEDY, old),
            (Class { priority: Priority::Low, in_flight: 0 }, old),
        ];
        assert!(waiters.map(|(class, at)| order.position(class, at)).is_sorted_by(|a, b| a < b));
        assert!(waiters.map(|(class, at)| class.rank(at)).is_sorted_by(|a, b| a < b));
    }

    #[test]
    fn only_a_few_requests_in_a_crowd_are_exempt() {
        assert_eq!(Class::of_client(Priority::Normal, 5, 1, 20), MODEST);
        assert_eq!(Class::of_client(Priority::Normal, 5, 1, 2), GREEDY);
        assert_eq!(Class::of_client(Priority::Normal, 5, 4, 1000), GREEDY);
    }

    #[test]
    fn fifo_waiter_ranks_like_a_modest_client() {
        let now = Instant::now();
        assert_eq!(Rank::fifo(now), MODEST.rank(now));
    }

    #[test]
    fn only_a_tier_that_loses_requests_serves_the_newest_first() {
        let (mut order, old) = (FairOrder::default(), Instant::now());
        let mut now = old;
        for _ in 0..30 {
            now += Duration::from_millis(100);
            order.update(now, [GREEDY, MODEST].into_iter());
            order.record_served(now, MODEST, old);
            order.record_served(now, GREEDY, old);
            order.record_lost(now, GREEDY, old, Loss::Shed);
        }
        assert!(order.position(GREEDY, now) < order.position(GREEDY, old));
        assert!(order.position(MODEST, old) < order.position(MODEST, now));

        order.update(now, std::iter::empty());
        order.update(now + FORGET_AFTER, [GREEDY].into_iter());
        assert!(order.position(GREEDY, old) < order.position(GREEDY, now));
    }

    #[test]
    fn low_priority_leaves_a_sixth_but_gets_one_slot() {
        assert_eq!([0, 1, 2, 3, 6, 12, 100].map(low_priority_slots), [1, 1, 2, 2, 5, 10, 83]);
    }
}
