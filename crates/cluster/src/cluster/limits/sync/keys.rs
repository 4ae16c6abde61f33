//! Operations on single keys of the owner tables: inspecting, resetting and moving usage.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use super::LimitSync;
use crate::base::{Actor, BootId, KeyHash, LimitId};
use crate::cluster::limits::LimitedKey;
use crate::cluster::limits::owner_table::KeyCopy;
use crate::traffic::LevelSink;
use crate::traffic::cluster_api::{MovedKey, NodeUsage};

/// How long after a reload the usage that peers report under a key's previous limit is copied.
const MOVE_RETENTION: Duration = Duration::from_secs(600);
/// Number of copies after which the remaining moved keys wait for the next step.
const MOVE_STEP: usize = 512;
/// Minimum time between the end of a step and the start of the next one.
const MOVE_PAUSE: Duration = Duration::from_millis(4);

/// The keys that recent reloads have moved to another limit.
#[derive(Debug, Default)]
pub(super) struct Moves {
    /// The new limit of each key, by its previous limit.
    pub(super) targets: HashMap<LimitedKey, LimitId>,
    expires_at: Option<Instant>,
    /// The moves whose usage has not been copied yet. A key with plans has one for each plan.
    pending: BTreeMap<KeyHash, Vec<MovedKey>>,
    /// When the next step may start. `None` until the first poll after a step.
    resume_at: Option<Instant>,
}

impl Moves {
    pub(super) fn is_done(&self) -> bool {
        self.pending.is_empty()
    }

    /// Whether the next step may start. The pause begins at the first call after a step, because a
    /// step that is slower than the poll interval would otherwise be repeated after every datagram.
    fn is_step_due(&mut self, now: Instant) -> bool {
        !self.is_done() && now >= *self.resume_at.get_or_insert(now + MOVE_PAUSE)
    }
}

impl LimitSync {
    /// The tokens that `key` has used according to this node's owner table.
    pub fn tokens_used(
        &self,
        now: Instant,
        (limit, key): (LimitId, KeyHash),
        levels: &dyn LevelSink,
    ) -> f64 {
        let used = self
            .meter(limit, levels)
            .and_then(|meter| Some(meter.burst() - self.level(now, limit, key, &meter)?));
        used.unwrap_or(0.0)
    }

    /// Refills the bucket of `key` in this node's owner table.
    pub fn reset_key(
        &mut self,
        now: Instant,
        (limit, key): (LimitId, KeyHash),
        levels: &dyn LevelSink,
    ) {
        let (meter, table_time) = (self.meter(limit, levels), self.table_time(now));
        if let Some((table, meter)) = self.tables.get_mut(&limit).zip(meter) {
            table.keys.reset(table_time, &meter, key);
        }
        // The usage file also has the local tables, so it must be rewritten in any case.
        self.change_count += 1;
    }

    /// Starts copying the usage of keys whose override has changed to their new limit and its owners.
    pub(super) fn move_keys(&mut self, now: Instant, levels: &dyn LevelSink) {
        for moved in levels.take_moved_keys() {
            self.moves.pending.entry(moved.key).or_default().push(moved);
            self.moves.expires_at = Some(now + MOVE_RETENTION);
        }
        self.copy_next_moves(now, levels);
    }

    /// Takes the next step if it is due. Copying all keys of a large edit in one step would block gossip.
    pub(super) fn continue_moves(&mut self, now: Instant, levels: &dyn LevelSink) {
        if self.moves.is_step_due(now) {
            self.copy_next_moves(now, levels);
        }
    }

    fn copy_next_moves(&mut self, now: Instant, levels: &dyn LevelSink) {
        self.moves.resume_at = None;
        let mut count = 0;
        while count < MOVE_STEP
            && let Some((&key, moves)) = self.moves.pending.first_key_value()
        {
            // Each move also merges the key's other tiers.
            count += moves.len() + self.tier_keys.of(key).count();
            self.finish_moves(now, key, levels);
        }
    }

    /// Copies `key` if it has a pending move. Call it before reading or resetting the key's usage.
    pub(super) fn finish_moves(&mut self, now: Instant, key: KeyHash, levels: &dyn LevelSink) {
        let mut merged_into = None;
        for MovedKey { from, to, used, .. } in self.moves.pending.remove(&key).unwrap_or_default() {
            self.moves.targets.remove(&(to, key));
            self.moves.targets.insert((from, key), to);
            // A plan may have counted more usage than the bucket of `from` can hold.
            if merged_into != Some(to) && self.siblings((to, key)).any(|tier| tier != from) {
                self.merge_siblings(now, (to, key), levels);
                merged_into = Some(to);
            }
            self.follow_move(now, (from, key), levels);
            // The key's previous owners may not have reloaded yet.
            if used > 0.0 {
                self.merge_moved(now, to, &KeyCopy { key, used, totals: Vec::new() }, levels);
            }
        }
    }

    /// Hands the usage of limits that have just got cluster scope to its owners. Each period of node
    /// scope is a reporter of its own, so that owners add its usage once, even across restarts.
    pub(super) fn adopt_node_usage(&mut self, now: Instant, levels: &dyn LevelSink) {
        for NodeUsage { key, period, limit, total, used } in levels.take_node_usage() {
            let actor = Actor { boot: BootId::new(period), ..self.local };
            let actor = self.rename_for_tier(actor, self.owners.family(limit), limit);
            let reporter = self.reporters.get_or_assign(now, actor);
            let totals = Vec::from_iter(reporter.map(|reporter| (reporter, total, used)));
            self.merge_moved(now, limit, &KeyCopy { key, used, totals }, levels);
        }
    }

    /// If `key` has moved to another limit, copies its usage there. Nodes that have not reloaded
    /// yet still report to the previous limit, so this runs after each such report.
    pub(super) fn follow_move(
        &mut self,
        now: Instant,
        (from, key): LimitedKey,
        levels: &dyn LevelSink,
    ) {
        self.follow_renamed_tier(now, (from, key), levels);
        let Some(&to) = self.moves.targets.get(&(from, key)) else { return };
        let Some(mut copy) = self.copy_for_tier(now, (from, key), to) else { return };
        if let Some((source, target)) = self.meter(from, levels).zip(self.meter(to, levels)) {
            copy.used = target.carry_over(&source, copy.used);
        }
        self.merge_moved(now, to, &copy, levels);
    }

    /// Restores the usage that was set aside for the limits whose change has been undone.
    pub(super) fn restore_former_usage(&mut self, now: Instant, levels: &dyn LevelSink) {
        let meter_of = |limit| Some(levels.limit_spec(limit, self.started_at)?.meter);
        for (limit, key, used) in self.former.restore(now, meter_of) {
            self.merge_moved(now, limit, &KeyCopy { key, used, totals: Vec::new() }, levels);
        }
    }

    /// Stops following moved keys once every node has had time to reload.
    pub(super) fn expire_moves(&mut self, now: Instant) {
        if self.moves.is_done() && self.moves.expires_at.is_some_and(|at| now >= at) {
            self.moves = Moves::default();
        }
    }

    /// Merges `copy` into the table of `to`, and forwards the key to its owners.
    pub(super) fn merge_moved(
        &mut self,
        now: Instant,
        to: LimitId,
        copy: &KeyCopy,
        levels: &dyn LevelSink,
    ) {
        if let Some(meter) = self.ensure_table(now, to, None, levels) {
            self.merge_copy(now, (to, &meter), copy, levels);
            self.forward_to_owners((to, copy.key), None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time;

    #[test]
    fn pause_starts_after_a_slow_step_has_ended() {
        let mut moves = Moves::default();
        moves.pending.insert(KeyHash(1), Vec::new());
        let step_end = time::now();
        assert!(!moves.is_step_due(step_end));
        assert!(!moves.is_step_due(step_end + MOVE_PAUSE / 2));
        assert!(moves.is_step_due(step_end + MOVE_PAUSE));
    }
}
