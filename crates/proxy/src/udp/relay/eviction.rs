//! Makes room at a limit by ending flows whose source address may be forged.

use std::task::Context;

use super::Relay;
use crate::outcome::{Outcome, Reason, Side};
use crate::udp::flow_budget::EvictableFlows;
use crate::udp::table::{FlowId, Stage};

impl Relay {
    /// Ends the flow that is most likely to be forged, other than `active`. Returns whether there
    /// was one.
    pub(super) fn evict(&mut self, active: Option<FlowId>) -> bool {
        let Some(id) = self.flows.eviction_candidate(active) else { return false };
        self.close(id, Outcome::new(Reason::CrowdedOut, Side::Proxy));
        true
    }

    /// Makes room for one flow under `max_flows`, and returns whether that succeeded. At the limit,
    /// a flow of this or another table is evicted. Above the limit, two flows are evicted, so that
    /// the total shrinks.
    pub(super) fn make_room(&mut self) -> bool {
        if self.share.try_grow(self.flows.count()) {
            return true;
        }
        let has_room = self.evict(None);
        if self.share.is_exceeded() && self.evict(None) {
            self.share.settle(self.flows.count() + 1);
        }
        has_room || self.share.try_borrow(self.evictable(None))
    }

    /// Frees a slot under a connection limit, and returns whether it is free now. If another table of
    /// the rule has to evict, the slot is free for the client's next datagram.
    pub(super) fn evict_for_slot(&mut self, active: Option<FlowId>) -> bool {
        let has_evicted = self.evict(active);
        if !has_evicted {
            self.share.request_eviction(self.evictable(active));
        }
        has_evicted
    }

    /// Frees the flows and sockets that other flow tables have requested under the shared limits.
    pub(super) fn evict_for_other_tables(&mut self, cx: &Context<'_>) {
        for _ in 0..self.share.take_eviction_requests(cx.waker()) {
            self.evict(None);
        }
        for _ in 0..self.sockets.share.take_eviction_requests(cx.waker()) {
            if !self.sockets.close_any_spare() && self.evict(None) {
                // The evicted flow's socket has become a spare, which still counts against the
                // limit.
                self.sockets.close_any_spare();
            }
        }
    }

    /// Counts the evictable flows other than `active`.
    pub(super) fn evictable(&self, active: Option<FlowId>) -> EvictableFlows {
        let active = active.map(|id| self.flows[id].record.stage);
        [Stage::Single, Stage::OneWay]
            .map(|stage| self.stage_counts[stage as usize] - u32::from(active == Some(stage)))
    }
}
