//! The state that the holder and the owner share.

use std::time::Instant;

use tidegate_base::common::{Actor, KeyHash, LimitId};
use tidegate_limits::LevelSink;

use super::catch_up::{CatchUp, FetchResult};
use super::lost_owners::LostOwners;
use super::resets::Resets;
use super::schedule::Schedule;
use super::tables::OwnerTables;
use super::tables::spares::LONG_QUOTA_PERIOD;
use super::transport::Transport;
use crate::limits::LimitedKey;

/// The parts of a node that both roles use, for the duration of one event.
pub(super) struct Context<'a> {
    pub(super) tables: &'a mut OwnerTables,
    pub(super) transport: &'a mut Transport,
    pub(super) catch_up: &'a mut CatchUp,
    pub(super) resets: &'a Resets,
    pub(super) lost_owners: &'a LostOwners,
    pub(super) schedule: &'a mut Schedule,
    pub(super) levels: &'a dyn LevelSink,
}

impl Context<'_> {
    /// See [`Resets::is_outdated`].
    pub(super) fn is_outdated(&self, peer: Actor, key: KeyHash) -> bool {
        self.resets.is_outdated(self.tables, peer, key)
    }

    /// See [`Resets::has_unread_resets`].
    pub(super) fn has_unread_resets(&self) -> bool {
        self.resets.has_unread_resets(&self.transport.links)
    }

    /// See [`Transport::responder`].
    pub(super) fn responder(&self, now: Instant, limit: LimitId, key: KeyHash) -> Option<Actor> {
        self.transport.responder(self.tables, now, limit, key)
    }

    /// Whether `node` is this node or a responsive peer.
    pub(super) fn is_responsive(&self, node: Actor) -> bool {
        node == self.tables.local() || self.transport.links.is_responsive(node)
    }

    /// Whether `node` is a slow peer for which `limit` still waits.
    pub(super) fn waits_for(&self, limit: LimitId, node: Actor) -> bool {
        self.transport.links.is_slow(node) && self.waits_for_slow_peers(limit)
    }

    /// Whether `limit` prefers a delay to a decision without the usage on a paused node. This applies
    /// to strict limits, and to long quotas, whose refill would not repay an excess soon.
    fn waits_for_slow_peers(&self, limit: LimitId) -> bool {
        if self.tables.catalog().is_some_and(|catalog| catalog.strict.contains(&limit)) {
            return true;
        }
        let meter = self.tables.meter(limit, self.levels);
        meter.is_some_and(|meter| meter.lasts_for(LONG_QUOTA_PERIOD))
            && self.levels.lease_sizes(limit).is_none()
    }

    pub(super) fn all_members_respond(&self) -> bool {
        let members = self.tables.owners().members();
        !self.transport.links.unresponsive_peers().iter().any(|peer| members.contains(peer))
    }

    /// See [`CatchUp::has_caught_up`].
    pub(super) fn has_caught_up(&self) -> bool {
        self.catch_up.has_caught_up(&self.transport.links)
    }

    /// See [`CatchUp::fetch`].
    pub(super) fn fetch(&mut self, now: Instant, key: LimitedKey) -> Option<FetchResult> {
        let skips_late_peers = self.catch_up.was_interrupted() && self.waits_for_slow_peers(key.0);
        let (tables, links) = (&*self.tables, &self.transport.links);
        let mut fetch =
            |key: LimitedKey| self.catch_up.fetch(tables, links, now, key, skips_late_peers);
        let mut has_sources = true;
        // The result for `key` includes the reservations in its sources, so only their usage is needed.
        for source in tables.sources(key.0) {
            has_sources &= fetch((source, key.1)).is_some();
        }
        let result = fetch(key)?;
        has_sources.then_some(result)
    }
}
