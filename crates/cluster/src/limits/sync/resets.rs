//! Keeps a reset in force when a node that missed it returns with the old usage.
//!
//! Each node reads the reset log of each peer, and clears a key when it first learns of a reset.
//! Until a peer has read a reset, its usage of that key is not accepted. Once it has, the key's
//! current usage is sent to the owners again, because the peer may have cleared that too.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, KeyHash, LimitId};
use tidegate_limits::LevelSink;
use tidegate_limits::limiter::ticks::duration;

use super::LimitSync;
use crate::limits::LimitedKey;
use crate::limits::links::ProtocolSupport;
use crate::limits::reset_log::ResetLog;
use crate::wire::usage::{Body, Extension, MAX_RESET_ROWS, ResetRow, Response, UsageRecords};

/// How long a reset is remembered, but no longer applied, after the old usage has refilled. A node
/// that forgets it slightly earlier than its peers must not learn it again.
const GRACE_SECS: u32 = 600;

#[derive(Debug, Default)]
pub(super) struct Resets {
    pub(super) log: ResetLog,
    /// Older nodes have no entry.
    pub(super) peers: BTreeMap<Actor, Positions>,
}

/// How far this node and one peer have read each other's logs.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Positions {
    /// The end of the peer's log.
    logged: u32,
    /// This node's position in the peer's log.
    applied: u32,
    /// The peer's position in this node's log when it sent the message that arrived last.
    acknowledged: u32,
}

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
        // An older node keeps no log, so it would apply the reset again after its upgrade.
        if self.peers.has_older_peer() != Some(true) && !period.is_zero() {
            let ttl_secs = (period.as_secs() as u32).saturating_add(1 + GRACE_SECS);
            self.resets
                .log
                .append(now, ResetRow { id, limit: limit.0, key: key.0.to_be_bytes(), ttl_secs });
            self.catch_up.poll_all_now(now);
        }
    }

    /// Builds the `extension` field of a message to `peer`, which reports both nodes' progress
    /// through the reset logs. Only a status response also carries the resets that the peer has not
    /// acknowledged.
    pub(super) fn extension_for(&self, now: Instant, peer: Actor, body: &Body) -> Extension {
        let (log, positions) = (&self.resets.log, self.resets.peers.get(&peer));
        let is_status = matches!(body, Body::Response(Response::Status { .. }));
        let resets = match positions {
            Some(positions) if is_status => log.batch(now, positions.acknowledged),
            _ => None,
        };
        Extension {
            separates_tiers: self.owners.separates_tiers(),
            resets_logged: log.last_position(),
            resets_applied: positions.map_or(0, |positions| positions.applied),
            resets,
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
        let is_loaded = self.catalog.is_some();
        let positions = self.resets.peers.entry(peer).or_default();
        positions.logged = positions.logged.max(extension.resets_logged);
        let before = *positions;
        positions.acknowledged = extension.resets_applied;
        // Apply a batch only if it leaves no gap after the part that was already applied.
        if let Some(batch) =
            extension.resets.as_ref().filter(|batch| is_loaded && batch.after <= before.applied)
        {
            positions.applied = positions.applied.max(batch.through);
            for row in batch.rows.iter().take(MAX_RESET_ROWS) {
                // In its grace period, a reset is obsolete, because the old usage has refilled.
                if row.ttl_secs > GRACE_SECS && self.resets.log.append(now, *row) {
                    self.clear_family(now, self.key_of_reset(row), levels);
                    self.catch_up.mark_all_out_of_sync(now);
                }
            }
        }
        // When the peer applied this node's resets, it may also have cleared newer usage, so send
        // the current usage of those keys to their owners again.
        let read = self.resets.log.after(now, before.acknowledged);
        let read = read.take_while(|(position, _)| *position <= extension.resets_applied);
        let keys: Vec<_> =
            read.flat_map(|(_, row)| self.family_keys(self.key_of_reset(&row))).collect();
        for key in keys {
            if self.tokens_used(now, key, levels) > 0.0 {
                self.forward_to_owners(key, None);
            }
        }
        is_loaded && before.applied < before.logged
    }

    /// Whether the usage of `key` on `peer` may predate a reset, because the peer has not
    /// acknowledged that reset. This is false for a peer that is known to run an older version,
    /// which never acknowledges resets.
    pub(super) fn is_outdated(&self, peer: Actor, key: KeyHash) -> bool {
        let acknowledged = self.resets.peers.get(&peer).map(|peer| peer.acknowledged);
        let is_unknown =
            || peer != self.local && self.peers.support(peer) == ProtocolSupport::Unknown;
        self.resets.log.has_reset_after(acknowledged.unwrap_or(0), key)
            && (acknowledged.is_some() || is_unknown())
    }

    pub(super) fn has_outdated_row(&self, peer: Actor, records: &UsageRecords) -> bool {
        records.rows.iter().any(|row| self.is_outdated(peer, KeyHash::from_be_bytes(row.key)))
    }

    /// Whether `peer` is responsive, and has yet to read some of this node's log.
    pub(super) fn has_resets_for(&self, peer: Actor) -> bool {
        let Some(positions) = self.resets.peers.get(&peer) else { return false };
        self.peers.is_responsive(peer) && positions.acknowledged < self.resets.log.last_position()
    }

    /// Whether this node has yet to read some of a responsive peer's log.
    pub(super) fn has_unread_resets(&self) -> bool {
        let mut unread = self.resets.peers.iter().filter(|(_, peer)| peer.applied < peer.logged);
        unread.any(|(peer, _)| self.peers.is_responsive(*peer))
    }

    /// Clears `key` everywhere on this node, and returns the longest period of its limit and tiers.
    fn clear_family(
        &mut self,
        now: Instant,
        (limit, key): LimitedKey,
        levels: &dyn LevelSink,
    ) -> Duration {
        self.finish_moves(now, key, levels);
        let limit = self.resolve_limit_id(limit.0);
        let mut period = levels.reset_key(now, limit, key);
        self.former.forget(key);
        self.return_batch(now, (limit, key));
        for key in self.family_keys((limit, key)) {
            self.reset_key(now, key, levels);
            self.peers.drop_usage(key);
            period = period.max(
                self.meter(key.0, levels).map(|meter| duration(meter.period())).unwrap_or_default(),
            );
        }
        period
    }

    /// `key` in each table of its family, also under the ID that the limit had before a reload.
    fn family_keys(&self, (limit, key): LimitedKey) -> Vec<LimitedKey> {
        let is_related =
            |tier: &LimitId| self.resolve_limit_id(self.owners.family(*tier).0) == limit;
        self.tier_keys.of(key).filter(is_related).chain([limit]).map(|limit| (limit, key)).collect()
    }

    fn key_of_reset(&self, row: &ResetRow) -> LimitedKey {
        (self.resolve_limit_id(row.limit), KeyHash::from_be_bytes(row.key))
    }
}
