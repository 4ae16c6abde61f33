//! The configuration that the node is running.

use std::sync::Arc;

use arc_swap::ArcSwap;
use tidegate_base::common::{Publisher, View, publish_and_view};
use tidegate_config::Plan;
use tidegate_proxy::Snapshot;

/// Serializes reloads, applies and upgrades from reading to applying, so that one cannot undo another.
pub(crate) type ReloadLock = tokio::sync::Mutex<()>;

/// The running plan, and the snapshot that was built from it.
pub(crate) struct ActiveConfig {
    /// The plan at startup, without its rules. Its `workers`, `admin` and `cluster` settings apply
    /// until a restart.
    pub(crate) boot_plan: Plan,
    plan: ArcSwap<Plan>,
    snapshot: Publisher<Snapshot>,
    digest: Publisher<String>,
    zone: Publisher<Option<Arc<str>>>,
}

impl ActiveConfig {
    /// Starts with `plan` and an empty snapshot.
    pub(crate) fn new(plan: Plan) -> Self {
        ActiveConfig {
            boot_plan: plan.clone().without_rules(),
            digest: publish_and_view(plan.digest.clone()).0,
            zone: publish_and_view(plan.zone.clone()).0,
            snapshot: publish_and_view(Snapshot::empty()).0,
            plan: ArcSwap::from_pointee(plan),
        }
    }

    pub(crate) fn plan(&self) -> Arc<Plan> {
        self.plan.load_full()
    }

    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshot.current()
    }

    /// The handle through which the workers read the snapshot.
    pub(crate) fn snapshot_view(&self) -> View<Snapshot> {
        self.snapshot.view()
    }

    /// The handle through which gossip reads the digest that it advertises.
    pub(crate) fn digest_view(&self) -> View<String> {
        self.digest.view()
    }

    /// The handle through which gossip reads the zone that it advertises.
    pub(crate) fn zone_view(&self) -> View<Option<Arc<str>>> {
        self.zone.view()
    }

    pub(crate) fn set_plan(&self, plan: Arc<Plan>) {
        self.plan.store(plan);
    }

    pub(crate) fn set_snapshot(&self, snapshot: Arc<Snapshot>) {
        self.snapshot.publish_shared(snapshot);
    }

    /// Passes the zone and the digest of `plan` to gossip.
    pub(crate) fn advertise(&self, plan: &Plan) {
        // Gossip reads the zone when it sees a new digest, so the zone must come first.
        self.zone.publish(plan.zone.clone());
        self.digest.publish(plan.digest.clone());
    }
}
