//! Applies overrides as they arrive from peers, and as they expire.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tidegate_base::common::time;
use tidegate_cluster::overrides::Overrides;
use tidegate_proxy::Workers;
use tokio::sync::Notify;

use super::bans::BanEnforcer;
use super::pools::PoolOverrides;
use crate::change::snapshots::SnapshotPublisher;
use crate::state::{ActiveConfig, Tasks};

/// Minimum time between updates, so that a burst of overrides is applied as one batch.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);

/// Keeps the workers in step with the table of overrides.
pub(crate) struct OverrideUpdates {
    config: Arc<ActiveConfig>,
    overrides: Arc<Overrides>,
    bans: Arc<BanEnforcer>,
    pool_overrides: Arc<PoolOverrides>,
    snapshots: Arc<SnapshotPublisher>,
}

impl OverrideUpdates {
    pub(crate) fn new(
        config: Arc<ActiveConfig>,
        overrides: Arc<Overrides>,
        bans: Arc<BanEnforcer>,
        pool_overrides: Arc<PoolOverrides>,
        snapshots: Arc<SnapshotPublisher>,
    ) -> Self {
        OverrideUpdates { config, overrides, bans, pool_overrides, snapshots }
    }

    /// Starts the tasks. Each begins by applying the current state.
    pub(crate) fn spawn(self: &Arc<Self>, tasks: &Tasks) {
        tasks.spawn("overrides", maintain_bans_and_drains(Arc::downgrade(self), self.subscribe()));
        tasks.spawn("overlay", maintain_backends(Arc::downgrade(self), self.subscribe()));
    }

    fn subscribe(&self) -> Arc<Notify> {
        let changed = Arc::new(Notify::new());
        let notify = Arc::clone(&changed);
        self.overrides.on_change(move || notify.notify_one());
        changed
    }
}

/// Applies bans and drains as they are issued and as they expire.
async fn maintain_bans_and_drains(updates: Weak<OverrideUpdates>, changed: Arc<Notify>) {
    loop {
        let next_expiry = {
            let Some(updates) = updates.upgrade() else { return };
            let next_expiry = updates.overrides.sweep(time::now());
            updates.bans.publish_bans();
            updates
                .pool_overrides
                .sync_pool_overrides(&updates.config.plan(), &updates.config.snapshot());
            next_expiry
        };
        tokio::select! {
            () = changed.notified() => {}
            () = sleep_until(next_expiry) => {}
        }
        tokio::time::sleep(BATCH_INTERVAL).await;
    }
}

/// Applies backend changes. This is a separate task because a reload can block it.
async fn maintain_backends(updates: Weak<OverrideUpdates>, changed: Arc<Notify>) {
    loop {
        {
            let Some(updates) = updates.upgrade() else { return };
            updates.snapshots.apply_overrides().await;
        }
        changed.notified().await;
        tokio::time::sleep(BATCH_INTERVAL).await;
    }
}

/// Closes open connections to failed or drained backends whenever `close_notify` is notified.
pub(crate) async fn close_connections_on_notify(workers: Weak<Workers>, close_notify: Arc<Notify>) {
    loop {
        close_notify.notified().await;
        let Some(workers) = workers.upgrade() else { return };
        workers.check_cuts();
    }
}

/// Sleeps until `deadline`, or forever if there is none.
async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
        None => std::future::pending().await,
    }
}
