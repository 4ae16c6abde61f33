//! The owner's side of an optimistic limit: merges reports into levels, and distributes the levels.

use std::collections::BTreeSet;
use std::time::Instant;

use tidegate_base::common::{Actor, KeyHash, LimitId};
use tidegate_limits::limiter::meter::Meter;
use tidegate_limits::{LevelUpdate, UsageReport};

use super::Owner;
use super::leases::LeasedKey;
use crate::crdt::CounterReport;
use crate::limits::LimitedKey;
use crate::limits::owner_table::{KeySlot, LevelMessage, LowLevelCheck, Reporter};
use crate::limits::sync::context::Context;
use crate::wire::limits::{LevelRow, LowKeyRow, MAX_REPORT_ROWS, Reports};

/// The sender of a report, and whether it requires a response.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReportSource {
    pub(super) actor: Actor,
    seq: u32,
    pub(super) wants_response: bool,
}

/// One node's report of one key.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyReport {
    pub(super) source: ReportSource,
    pub(super) key: LimitedKey,
    counter: CounterReport,
    /// The level in the reporter's local table.
    level: Option<f32>,
}

/// The members that are warned when a key runs low.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Audience {
    /// Every node of an optimistic limit decides from its local table.
    AllMembers,
    /// Under an exact limit, a level matters only to the nodes that would take over the key.
    Successors,
}

/// The number of [`Audience::Successors`], including the owner.
const SUCCESSORS: usize = 3;

impl Owner {
    /// Applies a report of this node.
    pub(in crate::limits::sync) fn apply_local_report(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        report: &UsageReport,
        wants_response: bool,
    ) {
        let UsageReport { limit, key, total, tenure, recent, level } = *report;
        let Some(meter) = cx.tables.ensure_table(now, limit, None, cx.levels) else { return };
        let source = ReportSource { actor: cx.tables.local(), seq: 0, wants_response };
        let counter = CounterReport { total: total as u32, tenure, recent };
        self.apply_report(cx, now, &meter, KeyReport { source, key: (limit, key), counter, level });
    }

    /// Merges a report, unless it has to wait for the usage of its key.
    fn apply_report(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        meter: &Meter,
        report: KeyReport,
    ) {
        if !self.held.hold(cx, now, report) {
            self.merge_report(cx, now, meter, report);
        }
    }

    /// Merges a report into the owner table, responds to it, and updates other reporters as needed.
    pub(super) fn merge_report(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        meter: &Meter,
        report: KeyReport,
    ) {
        let KeyReport { source, key: (limit, key), counter, level: reporter_level } = report;
        cx.tables.merge_siblings(now, (limit, key), cx.levels);
        let has_plans = cx.tables.prepare_plans(now, (limit, key), cx.levels);
        let leased =
            cx.levels.lease_sizes(limit).map(|sizes| LeasedKey { key: (limit, key), meter, sizes });
        let table_time = cx.tables.table_time(now);
        let Some(reporter) = cx.tables.reporter(now, source.actor) else { return };
        let is_mirrored = has_plans || cx.tables.has_open_transfers();
        let Some(table) = cx.tables.get_mut(limit) else { return };
        // The new tokens also count in the limit's other plans and in its open transfers. They
        // must be determined before the report is merged, because they are no longer new afterward.
        let fresh = if is_mirrored { table.keys.unseen_tokens(key, reporter, counter) } else { 0 };
        // A node with a lease reports no level, and needs no updates between announcements.
        let subscribes = source.wants_response && (leased.is_none() || reporter_level.is_some());
        let Some(slot) = table.keys.apply_report(
            table_time,
            meter,
            (key, reporter, subscribes),
            counter,
            reporter_level,
        ) else {
            return;
        };

        let response = source
            .wants_response
            .then(|| table.keys.level_message_for(table_time, meter, slot, reporter));
        cx.tables.record_change();
        if cx.tables.slow_lease(limit).is_some() || has_plans {
            cx.tables.record_growth((limit, key));
        }
        if fresh > 0 {
            let (admitted, counts) = (((limit, key), source.actor), (counter.total, fresh));
            cx.tables.mirror_to_plans(now, admitted, counts, cx.levels);
            cx.tables.mirror_to_transfers(now, admitted, counts, cx.levels);
        }
        cx.tables.follow_move(now, (limit, key), cx.levels);
        if leased.is_some() {
            self.settle_lease(cx, (limit, key), source.actor, source.wants_response, counter.total);
        }
        if let Some(response) = response {
            if let Some(mut message) = response {
                if let Some(leased) = leased {
                    message.level = self.renewal_level(cx, now, leased, source.actor) as f32;
                }
                self.send_level(cx, now, limit, source.actor, source.seq, message);
            }
        } else if cx
            .tables
            .owners()
            .for_key(limit, key)
            .is_none_or(|owners| owners.primary != cx.tables.local())
        {
            // A backup only records the report. The primary still updates the other reporters.
            return;
        }
        // Only large differences are sent now (`strict` is false). Periodic updates do the rest.
        self.update_outdated_reporters(cx, now, limit, meter, slot, false);
        match leased {
            Some(leased) => self.fit_leases(cx, now, leased, 0),
            None => self.warn_if_low(cx, now, (limit, slot), meter, Audience::AllMembers),
        }
    }

    /// Warns `audience` when a key runs low, and again while it keeps falling.
    pub(super) fn warn_if_low(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        (limit, slot): (LimitId, KeySlot),
        meter: &Meter,
        audience: Audience,
    ) {
        let table_time = cx.tables.table_time(now);
        let Some(table) = cx.tables.get_mut(limit) else { return };
        match table.keys.check_low_level(table_time, meter, slot) {
            LowLevelCheck::Warn { key, level, reporters } => {
                self.falling.remove(&(limit, slot));
                self.send_low_warning(cx, now, limit, (key, level), audience, &reporters);
            }
            // Warnings are rate limited, so the key is checked again with the periodic updates.
            LowLevelCheck::AlreadyWarned => {
                self.falling.insert((limit, slot), audience);
            }
            LowLevelCheck::NotLow => {
                self.falling.remove(&(limit, slot));
            }
        }
    }

    /// Sends a key's level (tokens left) to `to`, or applies it directly if that is this node.
    /// `seq` identifies the reports that it responds to, or is 0 for an unsolicited update.
    fn send_level(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        limit: LimitId,
        to: Actor,
        seq: u32,
        message: LevelMessage,
    ) {
        let LevelMessage { key, level, acked, remote_rate: remote } = message;
        if to == cx.tables.local() {
            cx.levels.apply_level(now, limit, key, LevelUpdate { level, acked, remote });
            return;
        }
        let level = cx.outgoing_level(limit, level);
        let row = LevelRow { key: key.0.to_be_bytes(), level, acked, remote };
        cx.transport.outbox.levels.entry((to, limit, seq)).or_default().push(row);
    }

    /// Sends a key's level (tokens left) to the nodes that use the key and have an outdated level.
    /// With `strict`, much smaller differences count as outdated.
    fn update_outdated_reporters(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        limit: LimitId,
        meter: &Meter,
        slot: KeySlot,
        strict: bool,
    ) {
        let table_time = cx.tables.table_time(now);
        let Some(table) = cx.tables.get_mut(limit) else { return };
        let (outdated, retry_soon) = table.keys.outdated_reporters(table_time, meter, slot, strict);
        if retry_soon {
            self.delayed.insert((limit, slot));
        }
        for reporter in outdated {
            let Some(actor) = cx.tables.actor(reporter) else { continue };
            if !cx.tables.owners().members().contains(&actor) {
                continue;
            }
            let Some(table) = cx.tables.get_mut(limit) else { continue };
            if let Some(message) = table.keys.level_message_for(table_time, meter, slot, reporter) {
                self.send_level(cx, now, limit, actor, 0, message);
            }
        }
    }

    /// Warns the members that `key` has only `level` tokens left. Peers in `reporters` are skipped,
    /// because they receive the key's level anyway.
    fn send_low_warning(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        limit: LimitId,
        (key, level): (KeyHash, f32),
        audience: Audience,
        reporters: &[Reporter],
    ) {
        let reporters: BTreeSet<Actor> =
            reporters.iter().filter_map(|reporter| cx.tables.actor(*reporter)).collect();
        let row = LowKeyRow { key: key.0.to_be_bytes(), level: cx.outgoing_level(limit, level) };
        // Any node may receive the next guess of a client that has used up its failed logins.
        let blocks_logins = level < 1.0
            && cx.tables.catalog().is_some_and(|catalog| catalog.login_limits.contains(&limit));
        let members = if audience == Audience::AllMembers || blocks_logins {
            cx.tables.owners().members().to_vec()
        } else {
            cx.tables.owners().ranked(limit, key).take(SUCCESSORS).collect()
        };
        for member in members {
            if member == cx.tables.local() {
                cx.levels.apply_low_level(now, limit, key, level);
            } else if !reporters.contains(&member) {
                cx.transport.outbox.low_keys.entry((member, limit)).or_default().push(row);
            }
        }
    }

    /// Sends the levels that were delayed because their reporters had just received one.
    pub(in crate::limits::sync) fn send_delayed_levels(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
    ) {
        for (limit, slot) in std::mem::take(&mut self.delayed) {
            if let Some(meter) = cx.tables.meter(limit, cx.levels) {
                self.update_outdated_reporters(cx, now, limit, &meter, slot, false);
            }
        }
    }

    /// Corrects even small errors in reporters' views, and repeats warnings for falling keys.
    pub(super) fn send_periodic_levels(&mut self, cx: &mut Context<'_>, now: Instant) {
        let has_changed =
            |limit: &LimitId| cx.tables.get(*limit).is_some_and(|table| table.keys.has_changed());
        let limits: Vec<LimitId> = cx.tables.limits().filter(has_changed).collect();
        for limit in limits {
            let Some(meter) = cx.tables.meter(limit, cx.levels) else { continue };
            let Some(table) = cx.tables.get_mut(limit) else { continue };
            let leases = cx.levels.lease_sizes(limit);
            for slot in table.keys.take_changed() {
                if let Some(sizes) = leases {
                    self.announce_if_busy(cx, now, (limit, slot), &meter, sizes);
                }
                self.update_outdated_reporters(cx, now, limit, &meter, slot, true);
            }
        }
        for ((limit, slot), audience) in self.falling.clone() {
            match cx.tables.meter(limit, cx.levels) {
                Some(meter) => self.warn_if_low(cx, now, (limit, slot), &meter, audience),
                None => {
                    self.falling.remove(&(limit, slot));
                }
            }
        }
    }

    /// Merges a peer's usage reports into the keys that this node owns or backs up. A non-zero
    /// `seq` means that the peer wants the resulting levels (tokens left) in response.
    pub(in crate::limits::sync) fn receive_reports(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        from: Actor,
        reports: &Reports,
    ) {
        let limit = cx.tables.resolve_limit_id(reports.limit);
        let Some(meter) = cx.tables.ensure_table(now, limit, Some(reports.algorithm), cx.levels)
        else {
            return;
        };
        if self.must_ignore_reports(cx, now, limit, &meter) {
            return;
        }
        // This node sends levels to busy peers, so it must poll frequently too.
        cx.schedule.record_traffic(now);
        let source =
            ReportSource { actor: from, seq: reports.seq, wants_response: reports.seq != 0 };
        let offset = cx.level_offset(limit, reports.withheld);
        for row in reports.rows.iter().take(MAX_REPORT_ROWS) {
            let counter =
                CounterReport { total: row.total, tenure: row.tenure, recent: row.recent };
            let key = KeyHash::from_be_bytes(row.key);
            // A peer that has missed a reset of the key would bring the old usage back.
            if !cx.is_outdated(from, key) {
                let level = row.level.map(|level| level + offset);
                let report = KeyReport { source, key: (limit, key), counter, level };
                self.apply_report(cx, now, &meter, report);
            }
        }
        cx.schedule.poll_soon(now);
    }
}
