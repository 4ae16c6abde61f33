//! Keeps usage unchanged when `on_partition` or `on_isolated` changes a node's share of a limit.
//!
//! A reduced share **withholds** a part of the burst, so the same usage has a lower level. Nodes
//! notice a failure at different times, and must therefore convert each other's levels.

use std::time::Instant;

use tidegate_base::common::LimitId;
use tidegate_limits::limiter::meter::Meter;
use tidegate_limits::{ClusterSize, LevelSink};

use super::LimitSync;

impl LimitSync {
    /// Applies this node's share of each limit for the cluster `size`. The local tables, the owner
    /// tables and the open claims change in one step, so that their usage stays the same.
    pub fn set_cluster_size(&mut self, now: Instant, size: ClusterSize, levels: &dyn LevelSink) {
        let started_at = self.started_at;
        // Add back the tokens withheld under the old share, then subtract those of the new share.
        self.claims.shift_levels(|limit| withheld_tokens(limit, started_at, levels) as f32);
        levels.set_cluster_size(now, size);
        self.claims.shift_levels(|limit| -(withheld_tokens(limit, started_at, levels) as f32));
        let table_time = self.table_time(now);
        for (limit, table) in &mut self.tables {
            // A table whose quota was edited is converted when the reload is processed.
            if let Some(spec) = levels.limit_spec(*limit, started_at)
                && table.algorithm == spec.algorithm.into()
            {
                table.set_algorithm(table_time, table.algorithm, spec.meter);
            }
        }
    }

    /// Converts one of this node's levels for a row in the outbox.
    pub(super) fn outgoing_level(
        &mut self,
        limit: LimitId,
        level: f32,
        levels: &dyn LevelSink,
    ) -> f32 {
        self.outbox.row_level(limit, level, withheld_tokens(limit, self.started_at, levels))
    }

    /// Returns the tokens to add to a peer's levels to make them comparable with local levels.
    /// `withheld` is the number of tokens by which a partition has reduced the peer's burst. An
    /// older peer does not report it, and is assumed to withhold as many as this node.
    pub(super) fn level_offset(
        &self,
        limit: LimitId,
        withheld: Option<u32>,
        levels: &dyn LevelSink,
    ) -> f32 {
        let Some(withheld) = withheld else { return 0.0 };
        withheld as f32 - withheld_tokens(limit, self.started_at, levels) as f32
    }
}

/// The tokens by which this node's current burst is smaller than the configured burst.
fn withheld_tokens(limit: LimitId, started_at: Instant, levels: &dyn LevelSink) -> u32 {
    let Some(spec) = levels.limit_spec(limit, started_at) else { return 0 };
    (Meter::new(spec.algorithm, 0).burst() - spec.meter.burst()) as u32
}
