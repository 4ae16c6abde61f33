//! Applies the reset of a key to all parts of this node.

use std::time::{Duration, Instant};

use tidegate_base::common::Actor;
use tidegate_limits::LevelSink;

use super::LimitSync;
use super::resets::GRACE_SECS;
use crate::limits::LimitedKey;
use crate::wire::usage::{Extension, ResetRow};

impl LimitSync {
    /// Clears the usage of `key` in a limit and its tiers. The reset is also logged under the
    /// command's `id`, so that nodes that missed the command apply it later.
    pub fn reset(
        &mut self,
        now: Instant,
        id: u64,
        (limit, key): LimitedKey,
        levels: &dyn LevelSink,
    ) {
        let period = self.clear_family(now, (limit, key), levels);
        if !period.is_zero() {
            let ttl_secs = (period.as_secs() as u32).saturating_add(1 + GRACE_SECS);
            self.tables.log_reset(
                now,
                ResetRow { id, limit: limit.0, key: key.0.to_be_bytes(), ttl_secs },
            );
            self.catch_up.poll_all_now(now);
        }
    }

    /// Applies the resets and positions in a message from `peer`. Returns whether a status request
    /// must follow, to read more of its log or to acknowledge this part.
    pub(super) fn receive_resets(
        &mut self,
        now: Instant,
        peer: Actor,
        extension: &Extension,
        levels: &dyn LevelSink,
    ) -> bool {
        // The tiers and local tables are unknown until the limits are loaded.
        let progress = self.resets.receive(peer, extension, self.tables.catalog().is_some());
        for row in progress.rows {
            if self.tables.log_reset(now, row) {
                self.clear_family(now, self.tables.key_of_reset(&row), levels);
                self.catch_up.mark_all_out_of_sync(now);
            }
        }
        self.tables.forward_reset_keys(now, progress.newly_read, levels);
        progress.needs_status
    }

    /// Clears `key` everywhere on this node, and returns the longest period of its limit and tiers.
    fn clear_family(
        &mut self,
        now: Instant,
        (limit, key): LimitedKey,
        levels: &dyn LevelSink,
    ) -> Duration {
        let key = (self.tables.resolve_limit_id(limit.0), key);
        let period = self.tables.reset_family(now, key, levels);
        self.holder.report_leases(&self.tables, key);
        for key in self.tables.family_keys(key) {
            self.transport.links.drop_usage(key);
            self.owner.forget_recall(key);
        }
        period
    }
}
