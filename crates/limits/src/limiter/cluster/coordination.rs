//! Selects how the nodes of a cluster coordinate the decisions of a limit.

use std::time::Duration;

use super::lease_sizes::{LeaseSizes, MAX_EXACT_RATE};
use crate::limiter::Limiter;
use crate::limiter::meter::Meter;
use crate::plan::{Action, Consistency};

/// A slow limit takes at least this long to refill.
const SLOW_REFILL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::limiter) enum Coordination {
    /// The local table decides, and the key's owner learns of the usage afterward.
    Optimistic,
    /// The local table admits requests within the node's lease, and the owner decides the others.
    Leased(LeaseSizes),
    /// The key's owner counts every token. It also decides every request, except those that the
    /// lease of a slow limit covers.
    Exact,
}

impl Limiter {
    /// The coordination that applies while the table uses `meter`.
    #[inline]
    pub(in crate::limiter) fn coordination(&self, meter: &Meter) -> Coordination {
        if self.active_delegate().is_some() {
            return Coordination::Exact;
        }
        let nodes = self.admitting_nodes();
        // A shadow limit must not delay a request.
        if nodes == 1 || self.plan.shadow {
            return Coordination::Optimistic;
        }
        match self.plan.sharing.consistency {
            Consistency::Optimistic => Coordination::Optimistic,
            Consistency::Strict => Coordination::Exact,
            Consistency::Auto if self.is_always_exact() => Coordination::Exact,
            Consistency::Auto => {
                // An overdraft would let new requests overtake the delayed ones.
                let may_overdraw = !matches!(self.plan.action, Action::Delay { .. });
                LeaseSizes::new(meter, nodes, may_overdraw)
                    .map_or(Coordination::Exact, Coordination::Leased)
            }
        }
    }

    /// The sizes of the leases, if the limit currently uses leases.
    pub(in crate::limiter) fn lease_sizes(&self, meter: &Meter) -> Option<LeaseSizes> {
        match self.coordination(meter) {
            Coordination::Leased(sizes) => Some(sizes),
            Coordination::Optimistic | Coordination::Exact => None,
        }
    }

    /// The number by which the rate is divided to get the share that refills this node's usage.
    pub(in crate::limiter) fn rate_divisor(&self, leases: Option<LeaseSizes>) -> u32 {
        leases.map_or_else(|| self.nodes(), LeaseSizes::rate_divisor)
    }

    /// The number of nodes that admit requests under this limit.
    pub(in crate::limiter) fn admitting_nodes(&self) -> u32 {
        match self.nodes() {
            // A peer that is leaving no longer counts as a node, but it still admits requests.
            1 if self.exact.get().is_some_and(|exact| exact.has_peers()) => 2,
            nodes => nodes,
        }
    }

    /// Whether `consistency: auto` selects exact mode at every cluster size.
    pub(super) fn is_always_exact(&self) -> bool {
        let meter = &self.spec.meter;
        // A large plan would report too late for a decision under a small plan.
        let needs_every_token = self.accounting.has_plans || meter.lasts_for(SLOW_REFILL);
        self.is_metered() || (needs_every_token && meter.average_rate() <= MAX_EXACT_RATE)
    }
}
