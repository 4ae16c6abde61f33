//! Finds the first and the last of the waiters that accept the same slots, in logarithmic time.
//!
//! All waiters of a client change their class whenever it takes or releases a slot. Only its oldest
//! and its newest waiter can be first or last, so only those two are indexed by class. The class
//! also depends on the other clients, but is updated only when the client's own requests change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tidegate_limits::Rank;
use tidegate_limits::fair_order::{Class, FairOrder, MAX_MODEST_REQUESTS, Position, Priority};

use crate::upstream::waiting::ticket::Bucket;

/// Requests of one client that arrive this close together form a burst.
const BURST_GAP: Duration = Duration::from_millis(20);

/// Identifies a waiter, and sorts by arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WaiterKey {
    pub(super) enqueued_at: Instant,
    pub(super) id: u64,
}

/// A waiter with its current position. The lowest is served first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Candidate {
    pub(super) position: Position,
    pub(super) key: WaiterKey,
    pub(super) class: Class,
}

/// The client and the priority of a waiter. All waiters of a FIFO queue have the default value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lane {
    pub(super) client: Option<Bucket>,
    pub(super) priority: Priority,
}

#[derive(Debug, Default)]
pub(super) struct WaiterGroup {
    pub(super) count: u32,
    lanes: BTreeMap<Lane, LaneWaiters>,
    /// The oldest and the newest waiter of each lane. No set is empty.
    ends_by_class: BTreeMap<Class, BTreeSet<WaiterKey>>,
    /// The number of lanes with exactly one waiter, by priority.
    crowds: [u32; 3],
    /// The next waiter of a burst that is partly served. Under LIFO, new arrivals would overtake it.
    burst: Option<(Lane, WaiterKey)>,
}

#[derive(Debug, Default)]
struct LaneWaiters {
    class: Class,
    in_flight: u32,
    keys: BTreeSet<WaiterKey>,
}

impl WaiterGroup {
    /// Adds a waiter whose client holds `in_flight` slots.
    pub(super) fn insert(&mut self, lane: Lane, key: WaiterKey, in_flight: u32) {
        let mut waiters = self.take_lane(lane).unwrap_or_default();
        waiters.in_flight = in_flight;
        self.count += u32::from(waiters.keys.insert(key));
        self.put_lane(lane, waiters);
    }

    /// Records that `served` gets a slot. Only under LIFO does its lane have an older waiter.
    pub(super) fn record_served(&mut self, lane: Lane, served: WaiterKey) {
        self.burst = None;
        if let Some(waiters) = self.lanes.get(&lane)
            && waiters.keys.len() <= MAX_MODEST_REQUESTS as usize
            && let Some(older) = waiters.keys.range(..served).next_back()
            && served.enqueued_at <= older.enqueued_at + BURST_GAP
        {
            self.burst = Some((lane, *older));
        }
    }

    pub(super) fn remove(&mut self, lane: Lane, key: WaiterKey) {
        if self.burst == Some((lane, key)) {
            self.burst = None;
        }
        if let Some(mut waiters) = self.take_lane(lane) {
            self.count -= u32::from(waiters.keys.remove(&key));
            self.put_lane(lane, waiters);
        }
    }

    /// Reorders the waiters of `client`. `in_flight` is called only if it has any.
    pub(super) fn update_client(&mut self, client: Bucket, in_flight: impl Fn() -> u32) {
        for priority in [Priority::High, Priority::Normal, Priority::Low] {
            let lane = Lane { client: Some(client), priority };
            if let Some(mut waiters) = self.take_lane(lane) {
                waiters.in_flight = in_flight();
                self.put_lane(lane, waiters);
            }
        }
    }

    pub(super) fn classes(&self) -> impl Iterator<Item = Class> {
        self.ends_by_class.keys().copied()
    }

    pub(super) fn oldest_above_low_priority(&self) -> Option<&WaiterKey> {
        let classes =
            self.ends_by_class.iter().filter(|(class, _)| class.priority != Priority::Low);
        classes.filter_map(|(_, keys)| keys.first()).min()
    }

    /// The class of the waiters in `lane`, if there are any.
    pub(super) fn class_of(&self, lane: Lane) -> Option<Class> {
        self.lanes.get(&lane).map(|waiters| waiters.class)
    }

    /// The class that `lane` would have with one more waiter.
    pub(super) fn class_of_newcomer(&self, lane: Lane, in_flight: u32) -> Class {
        let queued = self.lanes.get(&lane).map_or(0, |waiters| waiters.keys.len() as u32);
        let crowd = self.crowds[lane.priority as usize] - u32::from(queued == 1);
        Class::of_client(lane.priority, in_flight, queued + 1, crowd)
    }

    /// The rank of the group in the cluster.
    pub(super) fn rank(&self) -> Option<Rank> {
        let (class, keys) = self.ends_by_class.first_key_value()?;
        Some(class.rank(keys.first()?.enqueued_at))
    }

    pub(super) fn first(&self, order: &FairOrder) -> Option<Candidate> {
        let (class, keys) = self.ends_by_class.first_key_value()?;
        if let Some((lane, key)) = self.burst
            && self.class_of(lane) == Some(*class)
        {
            return Some(Candidate::new(order, *class, key));
        }
        ends(keys).map(|key| Candidate::new(order, *class, key)).min()
    }

    pub(super) fn last(&self, order: &FairOrder) -> Option<Candidate> {
        let (class, keys) = self.ends_by_class.last_key_value()?;
        ends(keys).map(|key| Candidate::new(order, *class, key)).max()
    }

    fn take_lane(&mut self, lane: Lane) -> Option<LaneWaiters> {
        let waiters = self.lanes.remove(&lane)?;
        self.crowds[lane.priority as usize] -= u32::from(waiters.keys.len() == 1);
        if let Some(indexed) = self.ends_by_class.get_mut(&waiters.class) {
            for key in ends(&waiters.keys) {
                indexed.remove(&key);
            }
            if indexed.is_empty() {
                self.ends_by_class.remove(&waiters.class);
            }
        }
        Some(waiters)
    }

    fn put_lane(&mut self, lane: Lane, mut waiters: LaneWaiters) {
        if !waiters.keys.is_empty() {
            let queued = waiters.keys.len() as u32;
            let crowd = &mut self.crowds[lane.priority as usize];
            waiters.class = Class::of_client(lane.priority, waiters.in_flight, queued, *crowd);
            *crowd += u32::from(queued == 1);
            self.ends_by_class.entry(waiters.class).or_default().extend(ends(&waiters.keys));
            self.lanes.insert(lane, waiters);
        }
    }
}

impl Candidate {
    fn new(order: &FairOrder, class: Class, key: WaiterKey) -> Self {
        Candidate { position: order.position(class, key.enqueued_at), key, class }
    }
}

/// The oldest and the newest of `keys`.
fn ends(keys: &BTreeSet<WaiterKey>) -> impl Iterator<Item = WaiterKey> {
    keys.first().into_iter().chain(keys.last()).copied()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tidegate_base::common::time;
    use tidegate_limits::fair_order::Loss;

    use super::*;

    #[test]
    fn burst_is_finished_before_other_waiters() {
        let (mut group, order, now) = (WaiterGroup::default(), FairOrder::default(), time::now());
        let lane = |client| Lane { client: Some(client), priority: Priority::Normal };
        let key = |id| WaiterKey { enqueued_at: now, id };
        for (id, client) in [(0, 1), (1, 2), (2, 2), (3, 3)] {
            group.insert(lane(client), key(id), 0);
        }
        for (served, next) in [(2, 1), (1, 0)] {
            group.record_served(lane(2), key(served));
            group.remove(lane(2), key(served));
            assert_eq!(group.first(&order).unwrap().key, key(next));
        }
    }

    proptest! {
        #[test]
        fn first_and_last_agree_with_a_scan(
            steps in prop::collection::vec((0..4_u8, 0..4_usize, 0..60_usize), 1..60),
        ) {
            let (mut group, mut order) = (WaiterGroup::default(), FairOrder::default());
            let (mut now, mut in_flight) = (time::now(), [0_u32; 4]);
            let mut waiters: Vec<(Lane, WaiterKey)> = Vec::new();
            for (id, (action, client, value)) in (0..).zip(steps) {
                now += Duration::from_millis(100);
                if action == 0 {
                    in_flight[client] = value as u32 % 3;
                    group.update_client(client, || in_flight[client]);
                } else if action == 1 && !waiters.is_empty() {
                    let (lane, key) = waiters.remove(value % waiters.len());
                    group.remove(lane, key);
                } else {
                    let priority = [Priority::High, Priority::Normal, Priority::Low][value % 3];
                    let lane = Lane { client: Some(client), priority };
                    let key = WaiterKey { enqueued_at: now, id };
                    group.insert(lane, key, in_flight[client]);
                    waiters.push((lane, key));
                }
                order.update(now, group.classes());
                // Losses switch some of the tiers to LIFO.
                if let Some(class) = group.classes().next() {
                    order.record_served(now, class, now);
                    (0..5).for_each(|_| order.record_lost(now, class, now, Loss::Shed));
                }
                let all = waiters.iter().map(|(lane, key)| {
                    assert_eq!(group.lanes[lane].in_flight, in_flight[lane.client.unwrap()]);
                    Candidate::new(&order, group.class_of(*lane).unwrap(), *key)
                });
                prop_assert_eq!(group.first(&order), all.clone().min());
                prop_assert_eq!(group.last(&order), all.max());
                prop_assert_eq!(group.count as usize, waiters.len());
            }
        }
    }
}
