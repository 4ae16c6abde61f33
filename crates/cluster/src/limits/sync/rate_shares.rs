//! Keeps usage unchanged when `on_partition` or `on_isolated` changes a node's share of a limit.
//!
//! A reduced share **withholds** a part of the burst, so the same usage has a lower level. Nodes
//! notice a failure at different times, and must therefore convert each other's levels.

use tidegate_base::common::LimitId;
use tidegate_limits::limiter::meter::Meter;

use super::context::Context;

impl Context<'_> {
    /// Converts one of this node's levels for a row in the outbox.
    pub(super) fn outgoing_level(&mut self, limit: LimitId, level: f32) -> f32 {
        let withheld = self.withheld_tokens(limit);
        self.transport.outbox.row_level(limit, level, withheld)
    }

    /// Returns the tokens to add to a peer's levels to make them comparable with local levels.
    /// `withheld` is the number of tokens by which a partition has reduced the peer's burst.
    pub(super) fn level_offset(&self, limit: LimitId, withheld: u32) -> f32 {
        withheld as f32 - self.withheld_tokens(limit) as f32
    }

    /// The tokens by which this node's current burst is smaller than the configured burst.
    pub(super) fn withheld_tokens(&self, limit: LimitId) -> u32 {
        let Some(spec) = self.levels.limit_spec(limit, self.tables.started_at()) else { return 0 };
        (Meter::new(spec.algorithm, 0).burst() - spec.meter.burst()) as u32
    }
}
