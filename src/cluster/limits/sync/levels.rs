//! The owner's side of an optimistic limit: merges reports into levels, and distributes the levels.

use std::collections::BTreeSet;
use std::time::Instant;

use super::LimitSync;
use crate::base::{Actor, KeyHash, LimitId};
use crate::cluster::limits::owner_table::{KeySlot, LevelMessage, LowLevel, Reporter};
use crate::cluster::wire::limits::{LevelRow, LowKeyRow};
use crate::crdt::CounterReport;
use crate::traffic::limiter::meter::Meter;
use crate::traffic::{LevelSink, LevelUpdate};

/// The sender of a report, and whether it requires a response.
pub(super) struct ReportSource {
    pub(super) actor: Actor,
    pub(super) seq: u32,
    pub(super) wants: bool,
}

impl LimitSync {
    /// Merges a report into the owner table, responds to it, and updates other reporters as needed.
    pub(super) fn fold(
        &mut self,
        now: Instant,
        limit: LimitId,
        meter: &Meter,
        source: &ReportSource,
        (key, counter, held): (KeyHash, CounterReport, Option<f32>),
        levels: &dyn LevelSink,
    ) {
        let table_time = self.table_time(now);
        let Some(reporter) = self.reporters.number(now, source.actor) else { return };
        let Some(table) = self.tables.get_mut(&limit) else { return };
        let Some(at) =
            table.keys.fold(table_time, meter, (key, reporter, source.wants), counter, held)
        else {
            return;
        };
        self.changes += 1;
        if source.wants {
            if let Some(message) = table.keys.level_for(table_time, meter, at, reporter) {
                self.send_level(now, limit, source.actor, source.seq, message, levels);
            }
        } else if self.owners.of(limit, key).is_none_or(|pair| pair.primary != self.own) {
            // A backup only records the report. The primary still updates the other reporters.
            return;
        }
        self.correct_views(now, limit, meter, at, false, levels);
        self.check_low(now, limit, meter, at, levels);
    }

    /// Warns all members when a key runs low, and again while it keeps falling.
    pub(super) fn check_low(
        &mut self,
        now: Instant,
        limit: LimitId,
        meter: &Meter,
        at: KeySlot,
        levels: &dyn LevelSink,
    ) {
        let table_time = self.table_time(now);
        let Some(table) = self.tables.get_mut(&limit) else { return };
        match table.keys.runs_low(table_time, meter, at) {
            LowLevel::Send { key, level, reporting } => {
                self.falling.remove(&(limit, at));
                self.send_low(now, limit, (key, level), &reporting, levels);
            }
            LowLevel::Sent => {
                self.falling.insert((limit, at));
            }
            LowLevel::No => {
                self.falling.remove(&(limit, at));
            }
        }
    }

    fn send_level(
        &mut self,
        now: Instant,
        limit: LimitId,
        to: Actor,
        seq: u32,
        message: LevelMessage,
        levels: &dyn LevelSink,
    ) {
        let LevelMessage { key, level, acked, remote } = message;
        if to == self.own {
            levels.apply_level(now, limit, key, LevelUpdate { level, acked, remote });
            return;
        }
        let row = LevelRow { key: key.0.to_be_bytes(), level, acked, remote };
        self.out.levels.entry((to, limit, seq)).or_default().push(row);
    }

    /// Sends a key's level to the reporters whose view is outdated.
    fn correct_views(
        &mut self,
        now: Instant,
        limit: LimitId,
        meter: &Meter,
        at: KeySlot,
        all: bool,
        levels: &dyn LevelSink,
    ) {
        let table_time = self.table_time(now);
        let Some(table) = self.tables.get_mut(&limit) else { return };
        let (outdated, soon) = table.keys.outdated(table_time, meter, at, all);
        if soon {
            self.delayed.insert((limit, at));
        }
        for reporter in outdated {
            let Some(actor) = self.reporters.actor(reporter) else { continue };
            let there = self.owners.members().contains(&actor);
            let Some(table) = self.tables.get_mut(&limit).filter(|_| there) else { continue };
            if let Some(message) = table.keys.level_for(table_time, meter, at, reporter) {
                self.send_level(now, limit, actor, 0, message, levels);
            }
        }
    }

    fn send_low(
        &mut self,
        now: Instant,
        limit: LimitId,
        (key, level): (KeyHash, f32),
        reporting: &[Reporter],
        levels: &dyn LevelSink,
    ) {
        let reporting: BTreeSet<Actor> =
            reporting.iter().filter_map(|reporter| self.reporters.actor(*reporter)).collect();
        for &member in self.owners.members() {
            if member == self.own {
                levels.apply_low_level(now, limit, key, level);
            } else if !reporting.contains(&member) {
                let row = LowKeyRow { key: key.0.to_be_bytes(), level };
                self.out.low_keys.entry((member, limit)).or_default().push(row);
            }
        }
    }

    /// Sends the levels that were delayed because their reporters had just received one.
    pub(super) fn correct_delayed(&mut self, now: Instant, levels: &dyn LevelSink) {
        for (limit, at) in std::mem::take(&mut self.delayed) {
            if let Some(meter) = self.meter(limit, levels) {
                self.correct_views(now, limit, &meter, at, false, levels);
            }
        }
    }

    /// Corrects even small errors in reporters' views, and repeats warnings for falling keys.
    pub(super) fn correct_all(&mut self, now: Instant, levels: &dyn LevelSink) {
        let limits: Vec<LimitId> = self.tables.keys().copied().collect();
        for limit in limits {
            let Some(meter) = self.meter(limit, levels) else { continue };
            let Some(table) = self.tables.get_mut(&limit) else { continue };
            for at in table.keys.take_changed() {
                self.correct_views(now, limit, &meter, at, true, levels);
            }
        }
        for (limit, at) in self.falling.clone() {
            match self.meter(limit, levels) {
                Some(meter) => self.check_low(now, limit, &meter, at, levels),
                None => {
                    self.falling.remove(&(limit, at));
                }
            }
        }
    }
}
