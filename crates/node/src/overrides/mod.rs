//! Applies overrides to this node, whichever node issued them.
//!
//! Overrides issued here take effect before the response is sent. A backend change works like a
//! reload of its rule: unchanged state is kept, new backends are health-checked, and open
//! connections are unaffected. It waits for any reload in progress.

pub(crate) mod backend_overrides;
pub(crate) mod resolved_names;
pub(crate) mod split_overrides;

use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ipnet::IpNet;
use split_overrides::group_weights;
use tidegate_base::common::time;
use tidegate_cluster::crdt::Register;
use tidegate_cluster::overrides::{
    BackendRef, Override, OverrideKey, OverrideStore, OverrideValue, issued_at_ms,
};
use tidegate_config::Plan;
use tidegate_limits::Bans;
use tidegate_proxy::Snapshot;
use tidegate_proxy::upstream::Source;
use tokio::sync::Notify;

use crate::change::build;
use crate::instance::{ClosingBans, Node};

/// The log target of this file, which operators may use in `log.level`.
const LOG_TARGET: &str = "tidegate::node::acts";

/// Minimum time between updates, so that a burst of overrides is applied as one batch.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);

/// Maximum number of bans for which a new ban is published synchronously.
const MAX_SYNC_BANS: usize = 4096;

/// A ban, as `tidegate bans` shows it.
pub(crate) struct BanEntry {
    pub(crate) client: IpNet,
    pub(crate) close_connections: bool,
    pub(crate) expires_at: Option<Instant>,
    pub(crate) issued_by: String,
    /// Approximate issue time, in Unix milliseconds.
    pub(crate) since_ms: u64,
}

impl Node {
    /// The active bans, sorted by address.
    pub(crate) fn bans(&self) -> Vec<BanEntry> {
        let now = time::now();
        let mut bans = self.overrides.with_store(|store| ban_entries(store, now));
        bans.sort_by_key(|ban| ban.client);
        bans
    }

    /// The number of active bans.
    pub(crate) fn ban_count(&self) -> usize {
        let now = time::now();
        self.overrides.with_store(|store| {
            store.clients().filter(|(_, register)| register.value.is_active(now)).count()
        })
    }

    /// The overrides of backends, without those that a move has superseded.
    pub(crate) fn backend_overrides(&self) -> Vec<backend_overrides::OverrideEntry> {
        let (plan, now) = (self.plan(), time::now());
        let superseded = self.superseded_keys();
        let mut entries =
            self.overrides.with_store(|store| backend_overrides::list_overrides(&plan, store, now));
        entries.retain(|entry| {
            !superseded.contains(&match entry.value {
                OverrideValue::Drain { .. } => OverrideKey::Drain(entry.target.clone()),
                _ => OverrideKey::Backend(entry.target.clone()),
            })
        });
        entries
    }

    /// The keys of the overrides that a move has superseded, each with the key of a copy.
    pub(crate) fn superseded_overrides(&self) -> Vec<(OverrideKey, OverrideKey)> {
        let (plan, now) = (self.plan(), time::now());
        self.overrides
            .with_store(|store| crate::change::moved_pools::superseded_overrides(&plan, store, now))
    }

    fn superseded_keys(&self) -> HashSet<OverrideKey> {
        self.superseded_overrides().into_iter().map(|(original, _)| original).collect()
    }

    /// The number of active overrides, by kind.
    pub(crate) fn override_counts(&self) -> Vec<(&'static str, u64)> {
        let now = time::now();
        let superseded = self.superseded_keys();
        let mut counts = [("ban", 0), ("drain", 0), ("backend", 0), ("split", 0)];
        self.overrides.with_store(|store| {
            counts[3].1 = store.splits().len() as u64;
            let entries = store
                .clients()
                .chain(store.backends().filter(|(key, _)| !superseded.contains(*key)));
            for (key, _) in entries.filter(|(_, register)| register.value.is_active(now)) {
                let index = match key {
                    OverrideKey::Client(_) => 0,
                    OverrideKey::Drain(_) => 1,
                    OverrideKey::Backend(_) => 2,
                };
                counts[index].1 += 1;
            }
        });
        counts.into()
    }

    /// Publishes the bans to the workers, and closes open connections for new bans that require it.
    pub(crate) fn publish_bans(&self) {
        // Hold the lock throughout, or an older state might be published last.
        let mut previous = self.closing_bans.lock();
        let now = time::now();
        let bans: Vec<(IpNet, bool, u64)> = self.overrides.with_store(|store| {
            store.clients().filter_map(|(key, register)| active_ban(key, register, now)).collect()
        });
        let closing: ClosingBans = bans
            .iter()
            .filter(|(_, close_connections, _)| *close_connections)
            .map(|(client, _, version)| (*client, *version))
            .collect();
        let entries: Vec<(IpNet, bool)> = bans
            .iter()
            .map(|(client, close_connections, _)| (*client, *close_connections))
            .collect();
        self.bans.publish(Bans::new(entries));
        let changed = closing.iter().any(|(client, version)| previous.get(client) != Some(version));
        *previous = closing;
        drop(previous);
        if changed {
            let closed = self.workers.cut_banned(&self.bans.current());
            if closed > 0 {
                tracing::info!(target: LOG_TARGET, connections = closed, "closed connections of banned clients");
            }
        }
    }

    /// Gives each pool of `snapshot` the backends that `tidegate backend add` has added.
    pub(crate) fn update_added_backends(&self, plan: &Plan, snapshot: &Snapshot) {
        // Serialized, so that an older list cannot overwrite a newer one.
        let _guard = self.pool_update_lock.lock();
        let added = self
            .overrides
            .with_store(|store| backend_overrides::added_backends(plan, store, time::now()));
        for pool in snapshot.pools() {
            let backends = added.get(&pool.plan().rule).cloned().unwrap_or_default();
            pool.update(Source::Admin, backends);
        }
    }

    /// The plan from which pools are built: the configuration file with the operator's backend
    /// removals, weight changes and splits applied.
    pub(crate) fn plan_for_build<'a>(&self, plan: &'a Plan) -> Cow<'a, Plan> {
        self.overrides.with_store(|store| {
            let overridden = backend_overrides::plan_for_build(plan, store, time::now());
            split_overrides::apply(overridden, plan, &store.splits())
        })
    }

    /// Updates the added and drained backends of each pool in `snapshot`.
    pub(crate) fn sync_pool_overrides(&self, plan: &Plan, snapshot: &Snapshot) {
        self.update_added_backends(plan, snapshot);
        // Hold the lock throughout, or an older state might be set last.
        let _guard = self.pool_update_lock.lock();
        let now = time::now();
        let mut drained = self
            .overrides
            .with_store(|store| backend_overrides::drained_backends(plan, store, now));
        let closing_drains =
            self.overrides.with_store(|store| backend_overrides::closing_drains(plan, store, now));
        let mut previous = self.closing_drains.lock();
        let is_new =
            |(target, version): &(&BackendRef, &u64)| previous.get(*target) != Some(version);
        let new_drains: Vec<&BackendRef> =
            closing_drains.iter().filter(is_new).map(|(target, _)| target).collect();
        for pool in snapshot.pools() {
            let name = &pool.plan().rule;
            let pool_drains = closing_drains.keys().filter(|target| target.rule == *name);
            pool.dismiss_clients(pool_drains.map(|target| target.backend.clone()).collect());
            if let Some(drained) = drained.remove(name) {
                pool.drain(drained);
            }
            // Close after draining, so that a connection in progress is either closed or sent
            // elsewhere.
            for target in new_drains.iter().filter(|target| target.rule == *name) {
                pool.cut_drained(&target.backend);
            }
        }
        *previous = closing_drains;
    }

    /// Publishes the bans to the workers immediately. With more than `MAX_SYNC_BANS` bans that is
    /// slow, so it is left to the background task, which batches updates.
    pub(crate) fn apply_bans_now(&self) {
        if self.ban_count() <= MAX_SYNC_BANS {
            self.publish_bans();
        }
    }

    /// Applies drains and backend changes before the caller continues. During a reload, backend
    /// changes are left to the background task.
    pub(crate) fn apply_backends_now(&self) {
        self.sync_pool_overrides(&self.plan(), &self.snapshot.current());
        if let Ok(_guard) = self.listeners.try_lock() {
            self.rebuild_pools();
        }
    }

    /// Rebuilds the pools whose backends an operator has changed, after any reload in progress.
    pub(crate) async fn apply_overrides(&self) {
        if !self.backends_changed() {
            return;
        }
        // The lock serializes reloads, and a reload that ran first has applied the overrides too.
        let _guard = self.listeners.lock().await;
        self.rebuild_pools();
    }

    /// Whether the active pools differ from the plan with the overrides applied.
    fn backends_changed(&self) -> bool {
        let (plan, snapshot) = (self.plan(), self.snapshot.current());
        let rules = build::rules_by_name(&snapshot);
        self.plan_for_build(&plan).rules.iter().any(|desired| {
            let current = rules.get(&desired.name);
            current.is_some_and(|current| {
                !backend_overrides::same_backends(&current.plan, desired)
                    || group_weights(&current.plan).ne(group_weights(desired))
            })
        })
    }

    /// Rebuilds the pools whose backends differ from the plan with the overrides applied. The
    /// caller must hold the `listeners` lock.
    pub(crate) fn rebuild_pools(&self) {
        if !self.backends_changed() {
            return;
        }
        let previous = self.snapshot.current();
        let file_plan = self.plan();
        let plan = self.plan_for_build(&file_plan);
        let next = match build::build_snapshot(&plan, &previous, &self.rule_deps) {
            Ok(next) => next,
            // Only opening the access log could fail, and it is already open.
            Err(error) => {
                return tracing::error!(target: LOG_TARGET, %error, "cannot change backends");
            }
        };
        self.publish_snapshot(next, &previous);
    }
}

/// Returns the network, whether to close its connections, and the version, if this is an active
/// ban.
fn active_ban(
    key: &OverrideKey,
    register: &Register<Override>,
    now: Instant,
) -> Option<(IpNet, bool, u64)> {
    match (key, register.value.value) {
        (OverrideKey::Client(client), OverrideValue::Ban { close_connections })
            if register.value.is_active(now) =>
        {
            Some((*client, close_connections, register.version))
        }
        _ => None,
    }
}

fn ban_entries(store: &OverrideStore, now: Instant) -> Vec<BanEntry> {
    let to_entry = |(key, register): (&OverrideKey, &Register<Override>)| {
        let (client, close_connections, _) = active_ban(key, register, now)?;
        let entry = &register.value;
        Some(BanEntry {
            client,
            close_connections,
            expires_at: entry.expires_at,
            issued_by: entry.issued_by.to_string(),
            since_ms: issued_at_ms(register),
        })
    };
    store.clients().filter_map(to_entry).collect()
}

/// Applies bans and drains as they are issued and as they expire.
pub(crate) async fn maintain_bans_and_drains(node: Weak<Node>, changed: Arc<Notify>) {
    loop {
        let next_expiry = {
            let Some(node) = node.upgrade() else { return };
            let next_expiry = node.overrides.sweep(time::now());
            node.publish_bans();
            node.sync_pool_overrides(&node.plan(), &node.snapshot.current());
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
pub(crate) async fn maintain_backends(node: Weak<Node>, changed: Arc<Notify>) {
    loop {
        {
            let Some(node) = node.upgrade() else { return };
            node.apply_overrides().await;
        }
        changed.notified().await;
        tokio::time::sleep(BATCH_INTERVAL).await;
    }
}

/// Closes open connections to failed or drained backends whenever `close_notify` is notified.
pub(crate) async fn close_connections_on_notify(node: Weak<Node>, close_notify: Arc<Notify>) {
    loop {
        close_notify.notified().await;
        let Some(node) = node.upgrade() else { return };
        node.workers.check_cuts();
    }
}

/// Sleeps until `deadline`, or forever if there is none.
async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
        None => std::future::pending().await,
    }
}
