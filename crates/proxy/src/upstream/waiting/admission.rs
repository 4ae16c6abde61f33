//! The part of fair queuing that applies before and after a request waits.

use std::sync::Arc;
use std::time::Instant;

use tidegate_base::common::{KeyHash, time};
use tidegate_limits::CapKey;
use tidegate_limits::fair_order::{Priority, low_priority_slots};
use tidegate_limits::refusals::RefusedClients;

use super::ticket::{LowPriorityLimit, Ticket};
use crate::upstream::pool::Pool;

impl Pool {
    /// The clients that the fair queue has recently shed.
    pub fn shed_clients(&self) -> RefusedClients {
        let usage = self.queue().usage.get();
        usage.map(|usage| usage.shed.recorded(time::now())).unwrap_or_default()
    }

    pub(crate) fn record_shed(&self, ticket: &Ticket) {
        if self.plan().has_fair_queue {
            self.queue().slot_usage().record_shed(ticket);
        }
    }

    /// Records that the client of `ticket` has given up while a backend had its request.
    pub(crate) fn record_abandoned(&self, ticket: &Ticket) {
        let Some(grant) = ticket.grant.lock().take() else { return };
        self.queue().record_abandoned(grant);
    }

    /// Counts a request that is about to take a slot. Returns `false` if it must queue even if a slot
    /// is free.
    #[inline(never)]
    pub(crate) fn admit(&self, ticket: &Ticket) -> bool {
        if !self.plan().has_fair_queue {
            return true;
        }
        let usage = self.queue().slot_usage();
        let limit = self.low_priority_limit(ticket);
        let is_allowed = limit.as_ref().is_none_or(|limit| {
            self.queue().waiter_count() == 0 && usage.allows_low_priority(limit)
        });
        if is_allowed && usage.count(ticket, limit.as_ref()) || ticket.is_counted_in(usage) {
            return true;
        }
        // The request may come from another pool, which it has failed to reach.
        ticket.release();
        is_allowed && usage.count(ticket, limit.as_ref())
    }

    /// Reports a completely sent request to the adaptive limit of low priority.
    #[inline]
    pub(crate) fn record_sent(&self, ticket: Option<&Arc<Ticket>>, sent_at: Instant) {
        if self.watches_latency_of(ticket) {
            self.queue().slot_usage().record_sent(sent_at);
        }
    }

    /// Reports the response to a request that was passed to [`Pool::record_sent`].
    #[inline]
    pub(crate) fn record_response(
        &self,
        ticket: Option<&Arc<Ticket>>,
        sent_at: Instant,
        now: Instant,
    ) {
        if self.watches_latency_of(ticket) {
            self.queue().slot_usage().record_response(sent_at, now);
        }
    }

    #[inline]
    fn watches_latency_of(&self, ticket: Option<&Arc<Ticket>>) -> bool {
        ticket.is_some_and(|ticket| ticket.priority != Priority::Low)
            && self.plan().adaptive
            && self.plan().has_fair_queue
    }

    /// Returns `None` unless `ticket` has low priority and the backends have a limit.
    pub(in crate::upstream) fn low_priority_limit(
        &self,
        ticket: &Ticket,
    ) -> Option<LowPriorityLimit> {
        if ticket.priority != Priority::Low {
            return None;
        }
        let is_adaptive = self.plan().adaptive;
        let Some(total) = self.view().load().total_slots() else {
            return is_adaptive.then_some(LowPriorityLimit {
                slots: u32::MAX,
                permits: None,
                is_adaptive,
            });
        };
        let slots = low_priority_slots(total.count);
        let permits = match self.plan().shared_caps {
            Some(limit) if total.is_cluster_wide => {
                let key = CapKey { limit: limit.part("low priority"), key: KeyHash(0) };
                Some(self.permits().shared_cap(key, slots))
            }
            _ => None,
        };
        self.queue().keep_low_priority_permits(permits.clone());
        Some(LowPriorityLimit { slots, permits, is_adaptive })
    }
}
