//! Decides when rate limit usage is saved, and builds the snapshot in steps between other work.

use std::time::{Duration, Instant};

use tidegate_limits::UsageSource;
use tokio::sync::oneshot;

use crate::limits::sync::Snapshot;
use crate::limits::usage_store::{SAVE_INTERVAL, UsageStore};
use crate::machine::GossipMachine;

/// Pause between two steps of a snapshot.
const STEP_PAUSE: Duration = Duration::from_millis(4);

pub(super) struct UsageSaver<'a> {
    store: &'a UsageStore,
    usage: &'a dyn UsageSource,
    next_save: Instant,
    /// The snapshot in progress, and when to continue it.
    pending_snapshot: Option<(Snapshot, Instant)>,
    /// The channels to notify after the snapshot in progress is written.
    notify_pending: Vec<oneshot::Sender<()>>,
    /// The channels to notify after the next snapshot is written.
    notify_next: Vec<oneshot::Sender<()>>,
    /// The change counters at the start of the last save.
    saved_changes: (u64, u64),
    /// The tables contain usage from a suspended agent, which the counters do not reflect.
    has_inherited_usage: bool,
}

impl<'a> UsageSaver<'a> {
    pub(super) fn new(store: &'a UsageStore, usage: &'a dyn UsageSource, now: Instant) -> Self {
        UsageSaver {
            store,
            usage,
            next_save: now + SAVE_INTERVAL,
            pending_snapshot: None,
            notify_pending: Vec::new(),
            notify_next: Vec::new(),
            saved_changes: (0, 0),
            has_inherited_usage: false,
        }
    }

    /// Makes the next periodic save and the final save happen even if no request is admitted.
    pub(super) fn mark_unsaved(&mut self) {
        // The change counters never reach this value, so the next comparison finds a change.
        self.saved_changes = (u64::MAX, u64::MAX);
        self.has_inherited_usage = true;
    }

    /// Starts a save as soon as possible, and notifies `done` when the file is written.
    pub(super) fn save_soon(&mut self, now: Instant, done: oneshot::Sender<()>) {
        self.notify_next.retain(|waiter| !waiter.is_closed());
        self.notify_next.push(done);
        self.next_save = now;
    }

    /// Returns when to continue the pending snapshot or, if there is none, when to start the next.
    pub(super) fn next_deadline(&self) -> Instant {
        self.pending_snapshot.as_ref().map_or(self.next_save, |(_, next_step)| *next_step)
    }

    /// Continues the pending snapshot, or starts one if usage changed or the last save failed.
    pub(super) fn poll(&mut self, now: Instant, machine: &GossipMachine) {
        if now < self.next_deadline() {
            return;
        }
        if let Some((mut snapshot, _)) = self.pending_snapshot.take() {
            if machine.extend_snapshot(now, &mut snapshot) {
                self.store.save(snapshot.file, std::mem::take(&mut self.notify_pending));
            } else {
                self.pending_snapshot = Some((snapshot, now + STEP_PAUSE));
            }
            return;
        }
        let is_waiting = !self.notify_next.is_empty();
        let is_busy = self.store.is_busy();
        // If a caller waits for a save while the previous write is still running, retry soon.
        self.next_save = now + if is_waiting && is_busy { STEP_PAUSE } else { SAVE_INTERVAL };
        let changes = (machine.limit_sync().tables().change_count(), self.usage.admissions());
        if !is_busy && (is_waiting || changes != self.saved_changes || self.store.is_failing()) {
            self.saved_changes = changes;
            self.notify_pending = std::mem::take(&mut self.notify_next);
            self.pending_snapshot = Some((Snapshot::default(), now));
        }
    }

    /// Saves everything immediately, and notifies `done` when the file is written. If there is
    /// nothing to save, `done` is dropped, which also ends the caller's wait.
    pub(super) fn finish(self, now: Instant, machine: &GossipMachine, done: oneshot::Sender<()>) {
        let changes = (machine.limit_sync().tables().change_count(), self.usage.admissions());
        if changes == (0, 0) && !self.has_inherited_usage {
            // No limit has been used, so there is nothing to add to the file.
            return;
        }
        let mut snapshot = Snapshot::default();
        while !machine.extend_snapshot(now, &mut snapshot) {}
        self.store.save(snapshot.file, vec![done]);
    }
}
