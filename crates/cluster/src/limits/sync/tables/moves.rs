//! Copies the usage of keys whose override has changed to the owner table of their new tier.
//!
//! An edit can move a million keys, so the copies are made in steps between gossip's other work.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::common::{KeyHash, LimitId};
use tidegate_limits::LevelSink;
use tidegate_limits::cluster_api::{MovePath, MovedKeys};

use super::OwnerTables;
use crate::limits::LimitedKey;
use crate::limits::owner_table::KeyCopy;
use crate::wire::limits::WireAlgorithm;

/// How long after a reload the usage that peers report under a key's previous limit is copied.
const MOVE_RETENTION: Duration = Duration::from_secs(600);
/// Number of copies after which the remaining moved keys wait for the next step.
const MOVE_STEP: usize = 512;
/// Minimum time between the end of a step and the start of the next one.
const MOVE_PAUSE: Duration = Duration::from_millis(4);

/// The keys that recent reloads have moved to another limit.
#[derive(Debug, Default)]
pub(super) struct Moves {
    /// The moves that each key has made, oldest first.
    completed: BTreeMap<KeyHash, Vec<Arc<MovePath>>>,
    expires_at: Option<Instant>,
    /// For each reload, oldest first, the moves whose usage has not been copied yet. None is empty.
    pending: VecDeque<MovedKeys>,
    /// The usage that a smaller limit has cut off, with that limit and its earlier quota.
    capped: BTreeMap<KeyHash, Vec<(LimitId, WireAlgorithm, KeyCopy)>>,
    /// When the next step may start. `None` until the first poll after a step.
    resume_at: Option<Instant>,
}

impl Moves {
    pub(super) fn is_done(&self) -> bool {
        self.next_key().is_none()
    }

    /// Saves the usage of the `capped` keys, which no longer fits in the reduced `limit`. It is
    /// later copied to a tier with the `old` quota, where it is found if another edit gives the key
    /// a larger quota again.
    pub(super) fn keep_capped_usage(
        &mut self,
        limit: LimitId,
        old: WireAlgorithm,
        capped: Vec<KeyCopy>,
    ) {
        for copy in capped {
            let copies = self.capped.entry(copy.key).or_insert_with(|| Vec::with_capacity(1));
            copies.push((limit, old, copy));
        }
    }

    /// Returns the next key whose usage must be copied. Keys that moved to another tier come before
    /// keys whose usage was capped by a reduced limit.
    fn next_key(&self) -> Option<KeyHash> {
        let moved = self.pending.front().and_then(|keys| keys.keys().next());
        moved.map(|(key, _)| key).or_else(|| self.capped.keys().next()).copied()
    }

    /// Whether the next step may start. The pause begins at the first call after a step, because a
    /// step that is slower than the poll interval would otherwise be repeated after every datagram.
    fn is_step_due(&mut self, now: Instant) -> bool {
        now >= *self.resume_at.get_or_insert(now + MOVE_PAUSE)
    }

    /// Removes and returns the pending moves of `key`, oldest first.
    fn take_pending(&mut self, key: KeyHash) -> Vec<Arc<MovePath>> {
        let range = (key, LimitId(0))..=(key, LimitId(u64::MAX));
        let reloads = self.pending.iter_mut();
        let moves = reloads.flat_map(|keys| keys.extract_if(range.clone(), |_, _| true));
        let moves = moves.map(|(_, path)| path).collect();
        self.pending.retain(|keys| !keys.is_empty());
        moves
    }

    /// Records `path` as the most recent move of `key`.
    fn complete(&mut self, key: KeyHash, path: &Arc<MovePath>) {
        let paths = self.completed.entry(key).or_insert_with(|| Vec::with_capacity(1));
        paths.retain(|earlier| earlier != path);
        paths.push(Arc::clone(path));
    }

    /// The limit to which `key` has moved, unless it has returned to `from` since then.
    fn target(&self, (from, key): LimitedKey) -> Option<LimitId> {
        let mut paths = self.completed.get(&key)?.iter().rev();
        let path = paths.find(|path| path.to == from || path.from.contains(&from))?;
        path.from.contains(&from).then_some(path.to)
    }
}

impl OwnerTables {
    /// Starts copying the usage of keys whose override has changed to their new limit and its owners.
    pub(super) fn move_keys(&mut self, now: Instant, levels: &dyn LevelSink) {
        for keys in levels.take_moved_keys() {
            self.moves.pending.push_back(keys);
            self.moves.expires_at = Some(now + MOVE_RETENTION);
        }
        self.copy_next_moves(now, levels);
    }

    /// Takes the next step if it is due. Copying all keys of a large edit in one step would block gossip.
    pub(super) fn continue_moves(&mut self, now: Instant, levels: &dyn LevelSink) {
        if self.has_pending_moves() && self.moves.is_step_due(now) {
            self.copy_next_moves(now, levels);
        }
    }

    /// Copies the usage of pending keys until about `MOVE_STEP` copies have been made.
    fn copy_next_moves(&mut self, now: Instant, levels: &dyn LevelSink) {
        self.moves.resume_at = None;
        let mut count = 0;
        while count < MOVE_STEP
            && let Some(key) = self.moves.next_key().or_else(|| self.transfers.next_pending_key())
        {
            // Each tier that knows the key is merged as a sibling, and copied as a source.
            count += 1 + 2 * self.tier_keys.of(key).count() + self.transfers.pending_copies(key);
            self.finish_moves(now, key, levels);
        }
    }

    /// Copies the usage of `key` to its new tier now, if a reload has moved or capped the key and
    /// the copy is still pending. Call this before reading or resetting the key's usage.
    pub(super) fn finish_moves(&mut self, now: Instant, key: KeyHash, levels: &dyn LevelSink) {
        self.finish_transfers(now, key, levels);
        for (limit, old, copy) in self.moves.capped.remove(&key).unwrap_or_default() {
            self.merge_into_tier(now, (limit, &copy), (limit, old), levels);
        }
        for path in self.moves.take_pending(key) {
            self.moves.complete(key, &path);
            let to = path.to;
            let has_key = |tier: &LimitId| self.usage_in_table(now, (*tier, key)).is_some();
            // A plan may have counted more usage than the bucket of the first source can hold.
            if self.siblings((to, key)).any(|tier| tier != path.from[0] && has_key(&tier)) {
                self.merge_siblings(now, (to, key), levels);
            }
            let tiers: Vec<_> = self.tier_keys.of(key).collect();
            for &from in &path.from {
                if tiers.contains(&from) || self.owners.family(from) == from {
                    self.follow_move(now, (from, key), levels);
                }
            }
        }
    }

    /// If `key` has moved to another limit, copies its usage there. Nodes that have not reloaded
    /// yet still report to the previous limit, so this runs after each such report.
    pub(in crate::limits::sync) fn follow_move(
        &mut self,
        now: Instant,
        (from, key): LimitedKey,
        levels: &dyn LevelSink,
    ) {
        self.follow_renamed_tier(now, (from, key), levels);
        let Some(to) = self.moves.target((from, key)) else { return };
        let Some(mut copy) = self.copy_for_tier(now, (from, key), to) else { return };
        if let Some((source, target)) = self.meter(from, levels).zip(self.meter(to, levels)) {
            copy.used = target.carry_over(&source, copy.used);
        }
        self.merge_moved(now, to, &copy, levels);
    }

    /// Stops following moved keys once every node has had time to reload.
    pub(super) fn expire_moves(&mut self, now: Instant) {
        if self.moves.is_done() && self.moves.expires_at.is_some_and(|at| now >= at) {
            self.moves = Moves::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;

    const KEY: KeyHash = KeyHash(1);

    fn path(from: &[u64], to: u64) -> Arc<MovePath> {
        Arc::new(MovePath { from: from.iter().copied().map(LimitId).collect(), to: LimitId(to) })
    }

    #[test]
    fn newest_move_decides_and_repeated_edits_add_nothing() {
        let mut moves = Moves::default();
        for _ in 0..10 {
            moves.complete(KEY, &path(&[1, 2], 3));
            moves.complete(KEY, &path(&[3], 1));
        }
        let targets = [1, 2, 3, 4].map(|from| moves.target((LimitId(from), KEY)));
        assert_eq!(targets, [None, Some(LimitId(3)), Some(LimitId(1)), None]);
        assert_eq!(moves.completed[&KEY].len(), 2);
    }

    #[test]
    fn pause_starts_after_a_slow_step_has_ended() {
        let mut moves = Moves::default();
        moves.pending.push_back(MovedKeys::from([((KEY, LimitId(2)), path(&[1], 2))]));
        let step_end = time::now();
        assert!(!moves.is_step_due(step_end));
        assert!(!moves.is_step_due(step_end + MOVE_PAUSE / 2));
        assert!(moves.is_step_due(step_end + MOVE_PAUSE));
    }
}
