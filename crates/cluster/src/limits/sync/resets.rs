//! Keeps a reset in force when a node that missed it returns with the old usage.
//!
//! Each node reads the reset log of each peer, and clears a key when it first learns of a reset.
//! Until a peer has read a reset, its usage of that key is not accepted. Once it has, the key's
//! current usage is sent to the owners again, because the peer may have cleared that too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use tidegate_base::common::{Actor, KeyHash};

use super::tables::OwnerTables;
use crate::limits::links::Links;
use crate::wire::usage::{Body, Extension, MAX_RESET_ROWS, ResetRow, Response, UsageRecords};

/// How long a reset is remembered, but no longer applied, after the old usage has refilled. A node
/// that forgets it slightly earlier than its peers must not learn it again.
pub(super) const GRACE_SECS: u32 = 600;

#[derive(Debug, Default)]
pub(super) struct Resets {
    peers: BTreeMap<Actor, Positions>,
    /// The peers whose log this node has not read to its end.
    unread: BTreeSet<Actor>,
}

/// How far this node and one peer have read each other's logs.
#[derive(Clone, Copy, Debug, Default)]
struct Positions {
    /// The end of the peer's log.
    logged: u32,
    /// This node's position in the peer's log.
    applied: u32,
    /// The peer's position in this node's log when it sent the message that arrived last.
    acknowledged: u32,
}

/// The news in a peer's message.
pub(super) struct Progress {
    /// The resets that this node must apply, unless it knows them.
    pub(super) rows: Vec<ResetRow>,
    /// The part of this node's log that the peer has read since its last message: the position
    /// before that part, and its last position.
    pub(super) newly_read: (u32, u32),
    /// A status request must follow, to read more of the peer's log or to acknowledge this part.
    pub(super) needs_status: bool,
}

impl Resets {
    pub(super) fn retain_peers(&mut self, is_running: impl Fn(Actor) -> bool) {
        self.peers.retain(|peer, _| is_running(*peer));
        self.unread.retain(|peer| is_running(*peer));
    }

    /// Records the positions in a message from `peer`. Without `may_apply`, its resets stay unread.
    pub(super) fn receive(
        &mut self,
        peer: Actor,
        extension: &Extension,
        may_apply: bool,
    ) -> Progress {
        let positions = self.peers.entry(peer).or_default();
        positions.logged = positions.logged.max(extension.resets_logged);
        let before = *positions;
        positions.acknowledged = extension.resets_applied;
        let mut rows = Vec::new();
        // Apply a batch only if it leaves no gap after the part that was already applied.
        if may_apply
            && let Some(batch) = &extension.resets
            && batch.after <= before.applied
        {
            positions.applied = positions.applied.max(batch.through);
            // In its grace period, a reset is obsolete, because the old usage has refilled.
            rows.extend(
                batch.rows.iter().take(MAX_RESET_ROWS).filter(|row| row.ttl_secs > GRACE_SECS),
            );
        }
        if positions.applied < positions.logged {
            self.unread.insert(peer);
        } else {
            self.unread.remove(&peer);
        }
        Progress {
            rows,
            newly_read: (before.acknowledged, extension.resets_applied),
            needs_status: may_apply && before.applied < before.logged,
        }
    }

    /// Builds the `extension` field of a message to `peer`, which reports both nodes' progress
    /// through the reset logs. Only a status response also carries the resets that the peer has not
    /// acknowledged.
    pub(super) fn extension_for(
        &self,
        tables: &OwnerTables,
        now: Instant,
        peer: Actor,
        body: &Body,
    ) -> Extension {
        let (log, positions) = (tables.resets(), self.peers.get(&peer));
        let is_status = matches!(body, Body::Response(Response::Status { .. }));
        let resets = match positions {
            Some(positions) if is_status => log.batch(now, positions.acknowledged),
            _ => None,
        };
        Extension {
            padding: 0,
            resets_logged: log.last_position(),
            resets_applied: positions.map_or(0, |positions| positions.applied),
            resets,
        }
    }

    /// Whether the usage of `key` on `peer` may predate a reset, because the peer has not
    /// acknowledged that reset.
    pub(super) fn is_outdated(&self, tables: &OwnerTables, peer: Actor, key: KeyHash) -> bool {
        let acknowledged = self.peers.get(&peer).map_or(0, |peer| peer.acknowledged);
        peer != tables.local() && tables.resets().has_reset_after(acknowledged, key)
    }

    pub(super) fn has_outdated_row(
        &self,
        tables: &OwnerTables,
        peer: Actor,
        records: &UsageRecords,
    ) -> bool {
        records
            .rows
            .iter()
            .any(|row| self.is_outdated(tables, peer, KeyHash::from_be_bytes(row.key)))
    }

    /// Whether `peer` is responsive, and has yet to read some of this node's log.
    pub(super) fn has_resets_for(&self, tables: &OwnerTables, links: &Links, peer: Actor) -> bool {
        let Some(positions) = self.peers.get(&peer) else { return false };
        links.is_responsive(peer) && positions.acknowledged < tables.resets().last_position()
    }

    /// Whether this node has yet to read some of a responsive peer's log.
    pub(super) fn has_unread_resets(&self, links: &Links) -> bool {
        self.unread.iter().any(|peer| links.is_responsive(*peer))
    }
}
