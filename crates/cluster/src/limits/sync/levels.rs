//! The owner's side of an optimistic limit: merges reports into levels, and distributes the levels.

use std::collections::BTreeSet;
use std::time::Instant;

use tidegate_base::common::{Actor, KeyHash, LimitId};
use tidegate_limits::limiter::meter::Meter;
use tidegate_limits::{LevelSink, LevelUpdate};

use super::LimitSync;
use super::leases::LeasedKey;
use crate::crdt::CounterReport;
use crate::limits::owner_table::{KeySlot, LevelMessage, LowLevelCheck, Reporter};
use crate::wire::limits::{LevelRow, LowKeyRow};

/// The sender of a report, and whether it requires a response.
pub(super) struct ReportSource {
    pub(super) actor: Actor,
    pub(super) seq: u32,
    pub(super) wants_response: bool,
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

impl LimitSync {
    /// Merges a report into the owner table, responds to it, and updates other reporters as needed.
    pub(super) fn apply_report(
        &mut self,
        now: Instant,
        limit: LimitId,
        meter: &Meter,
        source: &ReportSource,
        (key, counter, reporter_level): (KeyHash, CounterReport, Option<f32>),
        levels: &dyn LevelSink,
    ) {
        self.merge_siblings(now, (limit, key), levels);
        let has_plans = self.prepare_plans(now, (limit, key), levels);
        let leased =
            levels.lease_sizes(limit).map(|sizes| LeasedKey { key: (limit, key), meter, sizes });
        let table_time = self.table_time(now);
        let Some(reporter) = self.reporters.get_or_assign(now, source.actor) else { return };
        let Some(table) = self.tables.get_mut(&limit) else { return };
        // The new tokens also count in the limit's other plans. They must be determined before the
        // report is merged, because they are no longer new afterward.
        let fresh = if has_plans { table.keys.unseen_tokens(key, reporter, counter) } else { 0 };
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
        self.change_count += 1;
        let response = source
            .wants_response
            .then(|| table.keys.level_message_for(table_time, meter, slot, reporter));
        if fresh > 0 {
            self.mirror_to_plans(now, ((limit, key), source.actor), (counter.total, fresh), levels);
        }
        self.follow_move(now, (limit, key), levels);
        if leased.is_some() {
            self.settle_lease(
                now,
                (limit, key),
                source.actor,
                source.wants_response,
                counter.total,
            );
        }
        if let Some(response) = response {
            if let Some(mut message) = response {
                if let Some(leased) = leased {
                    message.level = self.renewal_level(now, leased, source.actor) as f32;
                }
                self.send_level(now, limit, source.actor, source.seq, message, levels);
            }
        } else if self.owners.for_key(limit, key).is_none_or(|owners| owners.primary != self.local)
        {
            // A backup only records the report. The primary still updates the other reporters.
            return;
        }
        // Only large differences are sent now (`strict` is false). Periodic updates do the rest.
        self.update_outdated_reporters(now, limit, meter, slot, false, levels);
        match leased {
            Some(leased) => self.fit_leases(now, leased, 0, levels),
            None => self.warn_if_low(now, (limit, slot), meter, Audience::AllMembers, levels),
        }
    }

    /// Warns `audience` when a key runs low, and again while it keeps falling.
    pub(super) fn warn_if_low(
        &mut self,
        now: Instant,
        (limit, slot): (LimitId, KeySlot),
        meter: &Meter,
        audience: Audience,
        levels: &dyn LevelSink,
    ) {
        let table_time = self.table_time(now);
        let Some(table) = self.tables.get_mut(&limit) else { return };
        match table.keys.check_low_level(table_time, meter, slot) {
            LowLevelCheck::Warn { key, level, reporters } => {
                self.falling.remove(&(limit, slot));
                self.send_low_warning(now, limit, (key, level), audience, &reporters, levels);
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
        now: Instant,
        limit: LimitId,
        to: Actor,
        seq: u32,
        message: LevelMessage,
        levels: &dyn LevelSink,
    ) {
        let LevelMessage { key, level, acked, remote_rate: remote } = message;
        if to == self.local {
            levels.apply_level(now, limit, key, LevelUpdate { level, acked, remote });
            return;
        }
        let level = self.outgoing_level(limit, level, levels);
        let row = LevelRow { key: key.0.to_be_bytes(), level, acked, remote };
        self.outbox.levels.entry((to, limit, seq)).or_default().push(row);
    }

    /// Sends a key's level (tokens left) to the nodes that use the key and have an outdated level.
    /// With `strict`, much smaller differences count as outdated.
    fn update_outdated_reporters(
        &mut self,
        now: Instant,
        limit: LimitId,
        meter: &Meter,
        slot: KeySlot,
        strict: bool,
        levels: &dyn LevelSink,
    ) {
        let table_time = self.table_time(now);
        let Some(table) = self.tables.get_mut(&limit) else { return };
        let (outdated, retry_soon) = table.keys.outdated_reporters(table_time, meter, slot, strict);
        if retry_soon {
            self.delayed.insert((limit, slot));
        }
        for reporter in outdated {
            let Some(actor) = self.reporters.actor(reporter) else { continue };
            if !self.owners.members().contains(&actor) {
                continue;
            }
            let Some(table) = self.tables.get_mut(&limit) else { continue };
            if let Some(message) = table.keys.level_message_for(table_time, meter, slot, reporter) {
                self.send_level(now, limit, actor, 0, message, levels);
            }
        }
    }

    /// Warns the members that `key` has only `level` tokens left. Peers in `reporters` are skipped,
    /// because they receive the key's level anyway.
    fn send_low_warning(
        &mut self,
        now: Instant,
        limit: LimitId,
        (key, level): (KeyHash, f32),
        audience: Audience,
        reporters: &[Reporter],
        levels: &dyn LevelSink,
    ) {
        let reporters: BTreeSet<Actor> =
            reporters.iter().filter_map(|reporter| self.reporters.actor(*reporter)).collect();
        let row = LowKeyRow {
            key: key.0.to_be_bytes(),
            level: self.outgoing_level(limit, level, levels),
        };
        // Any node may receive the next guess of a client that has used up its failed logins.
        let blocks_logins = level < 1.0
            && self.catalog.as_ref().is_some_and(|catalog| catalog.login_limits.contains(&limit));
        let members = if audience == Audience::AllMembers || blocks_logins {
            self.owners.members().to_vec()
        } else {
            self.owners.ranked(limit, key).take(SUCCESSORS).collect()
        };
        for member in members {
            if member == self.local {
                levels.apply_low_level(now, limit, key, level);
            } else if !reporters.contains(&member) {
                self.outbox.low_keys.entry((member, limit)).or_default().push(row);
            }
        }
    }

    /// Sends the levels that were delayed because their reporters had just received one.
    pub(super) fn send_delayed_levels(&mut self, now: Instant, levels: &dyn LevelSink) {
        for (limit, slot) in std::mem::take(&mut self.delayed) {
            if let Some(meter) = self.meter(limit, levels) {
                self.update_outdated_reporters(now, limit, &meter, slot, false, levels);
            }
        }
    }

    /// Corrects even small errors in reporters' views, and repeats warnings for falling keys.
    pub(super) fn send_periodic_levels(&mut self, now: Instant, levels: &dyn LevelSink) {
        let changed = self.tables.iter().filter(|(_, table)| table.keys.has_changed());
        let limits: Vec<LimitId> = changed.map(|(limit, _)| *limit).collect();
        for limit in limits {
            let Some(meter) = self.meter(limit, levels) else { continue };
            let Some(table) = self.tables.get_mut(&limit) else { continue };
            let leases = levels.lease_sizes(limit);
            for slot in table.keys.take_changed() {
                if let Some(sizes) = leases {
                    self.announce_if_busy(now, (limit, slot), &meter, sizes, levels);
                }
                self.update_outdated_reporters(now, limit, &meter, slot, true, levels);
            }
        }
        for ((limit, slot), audience) in self.falling.clone() {
            match self.meter(limit, levels) {
                Some(meter) => self.warn_if_low(now, (limit, slot), &meter, audience, levels),
                None => {
                    self.falling.remove(&(limit, slot));
                }
            }
        }
    }
}
