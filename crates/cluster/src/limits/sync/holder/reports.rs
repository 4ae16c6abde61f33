//! The holder's side of optimistic and leased limits: sends reports, and applies the levels.
//!
//! Reports are cumulative, so loss, duplication and reordering are harmless. If an owner is silent,
//! the node deducts the estimated usage of other nodes, resends its report, and finally switches to
//! the backup for a while. It keeps reporting to the owner, which may still serve other nodes.

use std::collections::BTreeSet;
use std::collections::btree_map::Entry;
use std::time::Instant;

use tidegate_base::common::{Actor, KeyHash};
use tidegate_limits::{LevelUpdate, UsageReport, UsageSource};

use super::Holder;
use crate::limits::owners::KeyOwners;
use crate::limits::sync::context::Context;
use crate::limits::sync::owner::Owner;
use crate::wire::limits::{Levels as LevelRows, LowKeyRow, LowKeys, MAX_LOW_KEY_ROWS, ReportRow};

/// Maximum number of reports taken from the limiter in one poll.
const MAX_REPORTS_PER_POLL: usize = 8192;
/// Bytes sent per report: one row to the owner and one to the backup.
pub(in crate::limits::sync) const BYTES_PER_REPORT: usize = 56;

impl Holder {
    /// Queues up to about `budget_bytes` of the reports that are due. Returns whether more are waiting.
    pub(in crate::limits::sync) fn report_usage(
        &mut self,
        cx: &mut Context<'_>,
        owner: &mut Owner,
        now: Instant,
        usage: &dyn UsageSource,
        budget_bytes: usize,
    ) -> bool {
        if budget_bytes == 0 {
            self.has_backlog = true;
            return false;
        }
        let mut drained = std::mem::take(&mut self.drained);
        let max_reports = (budget_bytes / BYTES_PER_REPORT).clamp(1, MAX_REPORTS_PER_POLL);
        usage.drain(now, cx.schedule.has_interval_elapsed(now), max_reports, &mut drained);
        self.has_backlog = drained.len() == max_reports;
        for report in drained.drain(..) {
            cx.schedule.record_traffic(now);
            self.route_report(cx, owner, now, report);
        }
        self.drained = drained;
        self.has_backlog
    }

    /// Applies the levels (tokens left per key) that an owner sent to the local limiter. A non-zero
    /// `seq` also acknowledges this node's reports with that sequence number.
    pub(in crate::limits::sync) fn receive_levels(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        from: Actor,
        message: &LevelRows,
    ) {
        let limit = cx.tables.resolve_limit_id(message.limit);
        let keys: Vec<KeyHash> =
            message.rows.iter().map(|row| KeyHash::from_be_bytes(row.key)).collect();
        if message.seq != 0
            && let Some(link) = cx.transport.owner_link(from)
        {
            link.record_response(now, message.seq);
            link.drop_superseded(limit, &keys, message.seq);
        }
        let offset = cx.level_offset(limit, message.withheld);
        for (key, row) in keys.into_iter().zip(&message.rows) {
            // Accept levels only from the key's current responder. Another node's level may be
            // stale or incomplete.
            if cx.responder(now, limit, key) == Some(from) && !cx.is_outdated(from, key) {
                let level =
                    LevelUpdate { level: row.level + offset, acked: row.acked, remote: row.remote };
                cx.levels.apply_level(now, limit, key, level);
            }
        }
    }

    /// Receives an owner's warning that keys run low.
    pub(in crate::limits::sync) fn receive_low_keys(
        &mut self,
        cx: &mut Context<'_>,
        owner: &mut Owner,
        now: Instant,
        from: Actor,
        low_keys: &LowKeys,
    ) {
        let limit = cx.tables.resolve_limit_id(low_keys.limit);
        let offset = cx.level_offset(limit, low_keys.withheld);
        let is_leased = cx.levels.lease_sizes(limit).is_some();
        for LowKeyRow { key, level } in low_keys.rows.iter().take(MAX_LOW_KEY_ROWS).copied() {
            let key = KeyHash::from_be_bytes(key);
            if cx.is_outdated(from, key) {
                continue;
            }
            // A smaller lease rejects no request, so any node that grants the key's tokens may demand it.
            if is_leased {
                if let Some(confirmation) =
                    cx.levels.apply_announcement(now, limit, key, level + offset)
                {
                    self.deliver_report(cx, owner, now, from, &confirmation, false);
                }
            } else if cx.responder(now, limit, key) == Some(from) {
                cx.levels.apply_low_level(now, limit, key, level + offset);
                cx.schedule.record_traffic(now);
            }
        }
        cx.schedule.poll_soon(now);
    }

    /// Delivers a report to the owner and the backup of its key. Only one of them is requested to
    /// respond with the key's level.
    pub(super) fn route_report(
        &mut self,
        cx: &mut Context<'_>,
        owner: &mut Owner,
        now: Instant,
        report: UsageReport,
    ) {
        let UsageReport { limit, key, .. } = report;
        let Some(KeyOwners { primary, backup }) = cx.tables.owners().for_key(limit, key) else {
            return;
        };
        // After a failover the owner still gets all reports, because it may be serving other nodes.
        let (responder, other_owner) = match backup {
            Some(backup) if cx.transport.backup_stands_in(now, primary, backup) => {
                (backup, Some(primary))
            }
            backup => (primary, backup),
        };
        self.deliver_report(cx, owner, now, responder, &report, true);
        if let Some(other_owner) = other_owner {
            self.deliver_report(cx, owner, now, other_owner, &report, false);
        }
    }

    /// Delivers a usage report to the owner `to`. The report is applied directly if that is this
    /// node, and queued for sending otherwise.
    fn deliver_report(
        &mut self,
        cx: &mut Context<'_>,
        owner: &mut Owner,
        now: Instant,
        to: Actor,
        report: &UsageReport,
        wants_response: bool,
    ) {
        if to == cx.tables.local() {
            return owner.apply_local_report(cx, now, report, wants_response);
        }
        let UsageReport { limit, level, .. } = *report;
        if let Entry::Vacant(vacant) = cx.transport.outbox.algorithms.entry(limit) {
            let Some(spec) = cx.levels.limit_spec(limit, cx.tables.started_at()) else { return };
            vacant.insert(spec.algorithm.into());
        }
        let level = level.map(|level| cx.outgoing_level(limit, level));
        let row = ReportRow { level, ..ReportRow::from(*report) };
        cx.transport.outbox.reports.entry((to, limit, wants_response)).or_default().push(row);
    }

    /// Estimates remote usage, resends reports and counts failovers for owners that are silent.
    pub(in crate::limits::sync) fn check_link_timeouts(
        &mut self,
        cx: &mut Context<'_>,
        owner: &mut Owner,
        now: Instant,
        usage: &dyn UsageSource,
    ) {
        let (mut to_resend, mut failovers) = (BTreeSet::new(), 0);
        for link in cx.transport.waiting_links() {
            let actions = link.check_timeouts(now);
            for (limit, key, elapsed) in actions.estimate {
                cx.levels.apply_owner_silence(now, limit, key, elapsed);
            }
            to_resend.extend(actions.resend);
            failovers += u64::from(actions.failed_over);
        }
        cx.transport.totals.failovers += failovers;
        for (limit, key) in to_resend {
            if let Some(report) = usage.report(now, limit, key) {
                cx.transport.totals.resent += 1;
                self.route_report(cx, owner, now, report);
            }
        }
    }
}
