//! Carries the recall logs between the owners and the holders of slow limits' leases.
//!
//! ```text
//!   owner ── new term ───────────────▶ every holder closes its leases, and reports their tokens
//!   owner ── low keys, then the grant ▶ a holder opens its leases once all owners have granted them
//!   owner ── recall of a key ─────────▶ every holder reports that key, and queries from then on
//! ```
//!
//! An owner starts a term whenever the members or its slow limits change.

use std::time::{Duration, Instant};

use tidegate_base::common::Actor;
use tidegate_limits::{LevelSink, UsageSource};

use super::LimitSync;
use crate::limits::LimitedKey;
use crate::wire::usage::{RecallProgress, Recalls, Request};

/// A suspension that has been canceled keeps the leases closed for this long.
const SUSPENSION_TIME: Duration = Duration::from_secs(1);

impl LimitSync {
    /// Whether requests currently use the leases of slow limits.
    pub fn has_open_leases(&self) -> bool {
        self.holder.has_open_leases()
    }

    /// Closes the leases of slow limits and reports their tokens, before this process is suspended.
    pub fn suspend_leases(
        &mut self,
        now: Instant,
        usage: &dyn UsageSource,
        levels: &dyn LevelSink,
    ) {
        let (holder, _, cx) = &mut self.roles(levels);
        holder.suspend_leases(cx, now, now + SUSPENSION_TIME, usage);
    }

    /// Reports the tokens of `key` that this node has spent from its leases, without a delay.
    pub fn report_leases(
        &mut self,
        now: Instant,
        key: LimitedKey,
        usage: &dyn UsageSource,
        levels: &dyn LevelSink,
    ) {
        let (holder, _, cx) = &mut self.roles(levels);
        holder.collect_token_outcomes(cx, now, usage);
        holder.report_leases(cx.tables, key);
    }

    /// Moves this node's term toward its grant. Recalls may use `spare_bytes` until the next poll.
    pub(super) fn advance_term(
        &mut self,
        now: Instant,
        levels: &dyn LevelSink,
        spare_bytes: usize,
    ) {
        let (holder, owner, cx) = &mut self.roles(levels);
        let may_grant = !owner.offers_leases()
            && cx.tables.has_slow_leases()
            && holder.members_agree(cx.tables)
            && !cx.tables.has_pending_moves()
            && !cx.tables.has_open_transfers()
            && cx.all_members_respond()
            && cx.has_caught_up()
            && !cx.has_unread_resets();
        owner.advance_term(cx, now, may_grant, spare_bytes);
    }

    /// Sends the messages of this node's recall log that are due.
    pub(super) fn send_recalls(
        &mut self,
        now: Instant,
        usage: &dyn UsageSource,
        levels: &dyn LevelSink,
    ) {
        let (log, links) = (self.owner.recall_log(), &mut self.transport.links);
        if links.is_paced() && log.may_be_urgent() {
            // A recall has to wait for the announcement that is in flight.
            links.hasten(now, |peer| log.is_urgent_for(now, peer));
        }
        let (_, owner, cx) = &mut self.roles(levels);
        for (to, mut recalls) in owner.take_recalls(cx, now) {
            recalls.basis = self.tables.lease_basis();
            recalls.knows_recipient = self.holder.knows_term(to);
            if to == self.tables.local() {
                let (holder, _, cx) = &mut self.roles(levels);
                let progress = holder.receive_recalls(cx, now, (to, &recalls), usage);
                self.handle_recalled(now, to, &recalls, progress);
            } else if self.owner.recall_log().is_urgent_for(now, to) {
                self.transport.links.send(now, to, Request::Recalls(recalls));
            } else {
                self.transport.links.send_background(now, to, Request::Recalls(recalls));
            }
        }
    }

    /// Serves a part of the recall log of the peer `from`.
    pub(super) fn serve_recalls(
        &mut self,
        now: Instant,
        (from, recalls): (Actor, &Recalls),
        usage: &dyn UsageSource,
        levels: &dyn LevelSink,
    ) -> RecallProgress {
        // This node would not wait for the grant of an owner that it does not know.
        if !self.transport.links.is_peer(from) {
            return RecallProgress::default();
        }
        let (holder, owner, cx) = &mut self.roles(levels);
        let progress = holder.receive_recalls(cx, now, (from, recalls), usage);
        if progress.received.is_none() {
            return progress;
        }
        if !recalls.knows_recipient && owner.recall_log().has_reached(from) {
            owner.restart_term_for(now, from);
        } else if owner.offers_leases() && !holder.members_agree(cx.tables) {
            // No node can use the leases, so further recalls would be wasted.
            owner.start_term(now);
        }
        progress
    }

    /// Applies the response of `from` to a part of this node's recall log.
    pub(super) fn handle_recalled(
        &mut self,
        now: Instant,
        from: Actor,
        sent: &Recalls,
        progress: RecallProgress,
    ) {
        let was_confirmed = self.owner.recall_log().is_term_confirmed();
        self.owner.record_recalled(now, from, sent, Some(progress));
        if !was_confirmed && self.owner.recall_log().is_term_confirmed() {
            self.catch_up.record_confirmed_term(now);
        }
    }
}
