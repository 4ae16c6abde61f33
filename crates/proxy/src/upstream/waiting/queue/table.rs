//! The waiters of a queue, grouped by the slots that they accept. Only a reload visits all of them.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Instant;

use tidegate_base::common::{BackendSocket, time};
use tidegate_limits::Waiters;
use tidegate_limits::fair_order::{Class, FairOrder, Loss, Position};

use super::group::{Candidate, Lane, WaiterGroup, WaiterKey};
use super::{SlotRequest, Waiter};
use crate::upstream::selection::subset::Subset;
use crate::upstream::waiting::ticket::{Grant, SlotUsage};

#[derive(Debug, Default)]
pub(super) struct WaiterTable {
    by_arrival: BTreeMap<WaiterKey, Waiter>,
    groups: BTreeMap<GroupKey, WaiterGroup>,
    /// The waiters that are overflow, with the queue size that each of them exceeds.
    pub(super) overflow: BTreeMap<WaiterKey, u32>,
    /// Set if the order is fair.
    usage: Option<Arc<SlotUsage>>,
    /// A FIFO queue never updates this, so its oldest waiter stays first.
    order: FairOrder,
}

/// If one waiter cannot take a slot, neither can the other waiters with this key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GroupKey {
    generation: u64,
    follows_reload: bool,
    subset: Option<usize>,
    excluded: Box<[BackendSocket]>,
    has_low_priority_limit: bool,
}

/// The first waiter of a group.
pub(super) struct GroupHead<'a> {
    pub(super) group: &'a GroupKey,
    pub(super) candidate: Candidate,
    pub(super) waiter: &'a Waiter,
}

impl WaiterTable {
    pub(super) fn count(&self) -> usize {
        self.by_arrival.len()
    }

    pub(super) fn oldest(&self) -> Option<(&WaiterKey, &Waiter)> {
        self.by_arrival.first_key_value()
    }

    pub(super) fn oldest_above_low_priority(&self) -> Option<&WaiterKey> {
        self.groups.values().filter_map(WaiterGroup::oldest_above_low_priority).min()
    }

    pub(super) fn has_subsets(&self) -> bool {
        self.groups.keys().any(|group| group.subset.is_some())
    }

    pub(super) fn is_fair(&self) -> bool {
        self.usage.is_some()
    }

    /// Switches to the fair order with the counts of `usage`, or to FIFO.
    pub(super) fn set_order(&mut self, usage: Option<Arc<SlotUsage>>) {
        let previous = std::mem::replace(self, WaiterTable { usage, ..WaiterTable::default() });
        for (key, waiter) in previous.by_arrival {
            self.insert(key, waiter, previous.overflow.get(&key).copied());
        }
    }

    pub(super) fn insert(&mut self, key: WaiterKey, waiter: Waiter, exceeded_size: Option<u32>) {
        let lane = self.lane(&waiter.request);
        let in_flight = self.in_flight(lane);
        self.groups.entry(GroupKey::of(&waiter.request)).or_default().insert(lane, key, in_flight);
        self.by_arrival.insert(key, waiter);
        self.overflow.extend(exceeded_size.map(|size| (key, size)));
    }

    pub(super) fn remove(&mut self, key: WaiterKey) -> Option<Waiter> {
        let waiter = self.by_arrival.remove(&key)?;
        self.overflow.remove(&key);
        let lane = self.lane(&waiter.request);
        if let Entry::Occupied(mut group) = self.groups.entry(GroupKey::of(&waiter.request)) {
            group.get_mut().remove(lane, key);
            if group.get().count == 0 {
                group.remove();
            }
        }
        Some(waiter)
    }

    /// Changes a waiter, if it is still queued.
    pub(super) fn edit(&mut self, key: WaiterKey, change: impl FnOnce(&mut Waiter)) {
        let exceeded_size = self.overflow.get(&key).copied();
        if let Some(mut waiter) = self.remove(key) {
            change(&mut waiter);
            self.insert(key, waiter, exceeded_size);
        }
    }

    /// Notifies the waiters of the pools before `generation`.
    pub(super) fn notify_replaced(&mut self, generation: u64) {
        for waiter in self.by_arrival.values_mut() {
            waiter.notify_if_replaced(generation);
        }
    }

    /// Brings a fair order up to date with the clients' slots and with the time.
    pub(super) fn update_order(&mut self) {
        let Some(usage) = &self.usage else { return };
        for client in usage.take_changed() {
            for group in self.groups.values_mut() {
                group.update_client(client, || usage.watch(client));
            }
        }
        self.order.update(time::now(), self.groups.values().flat_map(WaiterGroup::classes));
    }

    /// The first waiter of each group, in queue order.
    pub(super) fn heads(&self) -> Vec<GroupHead<'_>> {
        let mut heads = Vec::with_capacity(self.groups.len());
        for (group, waiters) in &self.groups {
            if let Some(candidate) = waiters.first(&self.order) {
                let waiter = &self.by_arrival[&candidate.key];
                heads.push(GroupHead { group, candidate, waiter });
            }
        }
        heads.sort_unstable_by_key(|head| head.candidate);
        heads
    }

    /// The waiter that would be served last, unless it is moving to a new pool.
    pub(super) fn last(&self) -> Option<Candidate> {
        let candidates = self.groups.values().filter_map(|group| group.last(&self.order));
        candidates.filter(|last| self.by_arrival[&last.key].reply.is_some()).max()
    }

    /// The position that `request` would have in the queue.
    pub(super) fn position(&self, request: &SlotRequest, arrived_at: Instant) -> Position {
        let lane = self.lane(request);
        let in_flight = self.in_flight(lane);
        let class = match self.groups.get(&GroupKey::of(request)) {
            Some(group) => group.class_of_newcomer(lane, in_flight),
            None => Class { priority: lane.priority, in_flight },
        };
        self.order.position(class, arrived_at)
    }

    /// The slots that each group accepts, with its size and its rank in the cluster, best rank first.
    pub(super) fn ranked_groups(&self) -> Vec<(&SlotRequest, Waiters)> {
        let mut ranked = Vec::with_capacity(self.groups.len());
        for group in self.groups.values() {
            if let (Some(first), Some(best)) = (group.first(&self.order), group.rank()) {
                let request = &self.by_arrival[&first.key].request;
                ranked.push((request, Waiters { count: group.count, best }));
            }
        }
        ranked.sort_unstable_by_key(|(_, waiters)| waiters.best);
        ranked
    }

    /// Whether the priority of `request` lets it take a free slot.
    pub(super) fn allows(&self, request: &SlotRequest) -> bool {
        match (&self.usage, &request.low_priority_limit) {
            (Some(usage), Some(limit)) => usage.allows_low_priority(limit),
            _ => true,
        }
    }

    /// Counts the slot that a waiter is about to receive.
    pub(super) fn record_served(&mut self, served: Candidate, now: Instant) {
        let Some(usage) = &self.usage else { return };
        let request = &self.by_arrival[&served.key].request;
        if let Some(ticket) = &request.ticket {
            usage.count(ticket, request.low_priority_limit.as_ref());
            let Candidate { class, key, .. } = served;
            *ticket.grant.lock() =
                Some(Grant { class, enqueued_at: key.enqueued_at, served_at: now });
        }
        let lane = self.lane(request);
        if let Some(group) = self.groups.get_mut(&GroupKey::of(request)) {
            group.record_served(lane, served.key);
        }
        self.order.record_served(now, served.class, served.key.enqueued_at);
    }

    /// Records that a waiter is about to leave without a slot, if it is still queued.
    pub(super) fn record_lost(&mut self, key: WaiterKey, loss: Loss) {
        if self.is_fair()
            && let Some(Waiter { request, .. }) = self.by_arrival.get(&key)
            && let Some(class) = self.groups[&GroupKey::of(request)].class_of(self.lane(request))
        {
            self.order.record_lost(time::now(), class, key.enqueued_at, loss);
        }
    }

    /// Records that a client has given up after `grant`. This is a loss of the queue only if the
    /// request has spent most of its time there, unlike a long poll.
    pub(super) fn record_abandoned(&mut self, grant: Grant, now: Instant) {
        let Grant { class, enqueued_at, served_at } = grant;
        if self.is_fair() && served_at.duration_since(enqueued_at) > now.duration_since(served_at) {
            self.order.record_lost(now, class, enqueued_at, Loss::Wasted);
        }
    }

    fn lane(&self, request: &SlotRequest) -> Lane {
        match &request.ticket {
            Some(ticket) if self.is_fair() => {
                Lane { client: Some(ticket.bucket), priority: ticket.priority }
            }
            _ => Lane::default(),
        }
    }

    fn in_flight(&self, lane: Lane) -> u32 {
        match (&self.usage, lane.client) {
            (Some(usage), Some(client)) => usage.watch(client),
            _ => 0,
        }
    }
}

impl GroupKey {
    pub(super) fn of(request: &SlotRequest) -> Self {
        GroupKey {
            generation: request.generation,
            follows_reload: request.follows_reload,
            subset: request.subset.as_ref().map(Subset::id),
            excluded: request.excluded.clone(),
            has_low_priority_limit: request.low_priority_limit.is_some(),
        }
    }
}
