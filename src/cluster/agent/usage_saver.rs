//! Decides when rate limit usage is saved, and builds the snapshot in steps between other work.

use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use crate::cluster::limits::sync::Snapshot;
use crate::cluster::limits::usage_store::UsageStore;
use crate::cluster::machine::GossipMachine;
use crate::traffic::UsageSource;

/// Time between the starts of two saves. It leaves 3 s to write the file within the documented 10 s.
const INTERVAL: Duration = Duration::from_secs(7);
/// Pause between two steps of a snapshot.
const STEP_PAUSE: Duration = Duration::from_millis(4);

pub(super) struct UsageSaver<'a> {
    store: &'a UsageStore,
    usage: &'a dyn UsageSource,
    next_save: Instant,
    /// The snapshot in progress, and when to continue it.
    building: Option<(Snapshot, Instant)>,
    /// The change counters at the start of the last save.
    saved: (u64, u64),
}

impl<'a> UsageSaver<'a> {
    pub(super) fn new(store: &'a UsageStore, usage: &'a dyn UsageSource, now: Instant) -> Self {
        UsageSaver { store, usage, next_save: now + INTERVAL, building: None, saved: (0, 0) }
    }

    pub(super) fn due(&self) -> Instant {
        self.building.as_ref().map_or(self.next_save, |(_, next_step)| *next_step)
    }

    pub(super) fn poll(&mut self, now: Instant, machine: &GossipMachine) {
        if now < self.due() {
            return;
        }
        if let Some((mut snapshot, _)) = self.building.take() {
            match machine.extend_snapshot(now, &mut snapshot) {
                true => self.store.save(snapshot.file, None),
                false => self.building = Some((snapshot, now + STEP_PAUSE)),
            }
            return;
        }
        self.next_save = now + INTERVAL;
        let changes = (machine.limit_sync().changes(), self.usage.admissions());
        if !self.store.is_busy() && (changes != self.saved || self.store.is_failing()) {
            self.saved = changes;
            self.building = Some((Snapshot::default(), now));
        }
    }

    /// Saves everything immediately, and notifies `done` when the file is written.
    pub(super) fn finish(self, now: Instant, machine: &GossipMachine, done: oneshot::Sender<()>) {
        if (machine.limit_sync().changes(), self.usage.admissions()) == (0, 0) {
            // No limit has been used, so there is nothing to add to the file.
            return;
        }
        let mut snapshot = Snapshot::default();
        while !machine.extend_snapshot(now, &mut snapshot) {}
        self.store.save(snapshot.file, Some(done));
    }
}
