//! The methods of [`LimitSync`] that pass a call to one of its parts.

use std::time::{Duration, Instant};

use tidegate_base::common::Actor;
use tidegate_limits::{LevelSink, OwnerReply, TokenTerms, UsageReport, UsageSource};

use super::LimitSync;
use super::tables::OwnerTables;
use super::transport::LimitSyncCounts;
use crate::limits::requests::RequestId;
use crate::wire::limits::{Levels as LevelRows, LowKeys, Reports};

impl LimitSync {
    /// Requests tokens for a worker. The reply appears in [`LimitSync::take_replies`].
    pub fn request_token(
        &mut self,
        now: Instant,
        request: (RequestId, TokenTerms),
        report: UsageReport,
        usage: &dyn UsageSource,
        levels: &dyn LevelSink,
    ) {
        self.detect_stall(now);
        // An open claim must get its new ID before a request can open a second one under that ID.
        self.refresh_catalog(now, levels);
        let (holder, owner, cx) = &mut self.roles(levels);
        holder.request_token(cx, owner, now, request, report, usage);
    }

    /// Releases the tokens that were granted to a request which no longer waits for it.
    pub fn release_token(&mut self, now: Instant, report: UsageReport, cost: u32) {
        self.holder.release_token(now, report, cost);
    }

    /// Takes the replies to the workers' requests.
    pub fn take_replies(&mut self) -> Vec<(RequestId, OwnerReply)> {
        self.holder.take_replies()
    }

    /// Counts unreported usage in this node's own tables, so that a snapshot includes it.
    pub fn keep_unreported_usage(
        &mut self,
        now: Instant,
        usage: &dyn UsageSource,
        levels: &dyn LevelSink,
    ) {
        let (holder, owner, cx) = &mut self.roles(levels);
        holder.keep_unreported_usage(cx, owner, now, usage);
    }

    /// Merges a peer's usage reports into the keys that this node owns or backs up.
    pub fn receive_reports(
        &mut self,
        now: Instant,
        from: Actor,
        reports: &Reports,
        levels: &dyn LevelSink,
    ) {
        self.detect_stall(now);
        let (_, owner, cx) = &mut self.roles(levels);
        owner.receive_reports(cx, now, from, reports);
    }

    /// Applies the levels (tokens left per key) that an owner sent to the local limiter.
    pub fn receive_levels(
        &mut self,
        now: Instant,
        from: Actor,
        message: &LevelRows,
        levels: &dyn LevelSink,
    ) {
        let (holder, _, cx) = &mut self.roles(levels);
        holder.receive_levels(cx, now, from, message);
    }

    /// Receives an owner's warning that keys run low.
    pub fn receive_low_keys(
        &mut self,
        now: Instant,
        from: Actor,
        low_keys: &LowKeys,
        levels: &dyn LevelSink,
    ) {
        let (holder, owner, cx) = &mut self.roles(levels);
        holder.receive_low_keys(cx, owner, now, from, low_keys);
    }

    /// Packs the queued reports, levels and warnings into datagram payloads,
    /// and returns each with its recipient.
    pub fn take_payloads(&mut self, now: Instant) -> Vec<(Actor, Vec<u8>)> {
        self.transport.take_payloads(now)
    }

    /// The usage of the keys that this node owns or backs up.
    pub fn tables(&self) -> &OwnerTables {
        &self.tables
    }

    /// Like [`LimitSync::tables`], to restore or reset usage.
    pub(crate) fn tables_mut(&mut self) -> &mut OwnerTables {
        &mut self.tables
    }

    /// Whether all keys that have new owners have been copied to them.
    pub fn has_handed_over(&self) -> bool {
        self.handover.is_done() && !self.tables.has_forwards()
    }

    /// Counters since start.
    pub fn totals(&self) -> LimitSyncCounts {
        self.transport.totals
    }

    /// The highest smoothed round-trip time to a peer, or zero if none is known.
    pub fn rtt(&self) -> Duration {
        self.transport.rtt()
    }
}
