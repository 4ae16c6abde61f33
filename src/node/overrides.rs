//! Overrides brought into effect on this node, from whichever node they come.
//!
//! Those that are ordered here take effect before the answer. A change of a rule's backends is like a reload of that
//! rule: pools keep what did not change, new backends are checked, live connections keep what they
//! began with; it waits for a reload that is under way.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ipnet::IpNet;
use tokio::sync::Notify;

use super::instance::{ClosingBans, Node};
use super::{build, overlay};
use crate::base::time;
use crate::cluster::overrides::{BackendRef, Override, OverrideKey, OverrideStore, OverrideValue};
use crate::config::Plan;
use crate::crdt::Register;
use crate::proxy::Snapshot;
use crate::traffic::Bans;

/// The target of this file's log events, as `log.level` names it.
const LOG: &str = "tidegate::node::acts";

/// The least time between two applications, so that many overrides at once are applied together.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);

/// Bans that are published at once with each new one.
const MOST_AT_ONCE: usize = 4096;

/// A ban, as `tidegate bans` shows it.
pub(super) struct BanEntry {
    pub(super) client: IpNet,
    pub(super) cut: bool,
    pub(super) ends: Option<Instant>,
    pub(super) by: String,
    /// About when it was made, milliseconds since 1970.
    pub(super) since_ms: u64,
}

impl Node {
    /// The bans in force, sorted by address.
    pub(super) fn bans(&self) -> Vec<BanEntry> {
        let now = time::now();
        let mut bans = self.overrides.with_store(|store| ban_entries(store, now));
        bans.sort_by_key(|ban| ban.client);
        bans
    }

    /// The number of bans in force.
    pub(super) fn ban_count(&self) -> usize {
        let now = time::now();
        self.overrides.with_store(|store| {
            store.clients().filter(|(_, register)| register.value.is_active(now)).count()
        })
    }

    /// The overrides of backends.
    pub(super) fn backend_overrides(&self) -> Vec<overlay::OverrideEntry> {
        let (plan, now) = (self.plan(), time::now());
        self.overrides.with_store(|store| overlay::entries(&plan, store, now))
    }

    /// The number of overrides in force, by kind.
    pub(super) fn override_counts(&self) -> Vec<(&'static str, u64)> {
        let now = time::now();
        let mut counts = [("ban", 0), ("drain", 0), ("backend", 0)];
        self.overrides.with_store(|store| {
            for (key, _) in store.iter().filter(|(_, register)| register.value.is_active(now)) {
                let at = match key {
                    OverrideKey::Client(_) => 0,
                    OverrideKey::Drain(_) => 1,
                    OverrideKey::Backend(_) => 2,
                };
                counts[at].1 += 1;
            }
        });
        counts.into()
    }

    /// Publishes the bans to the workers, and closes the live connections that new bans close.
    pub(super) fn publish_bans(&self) {
        // One at a time, or an older state might be published last.
        let mut before = self.closing_bans.lock();
        let now = time::now();
        let bans: Vec<(IpNet, bool, u64)> = self.overrides.with_store(|store| {
            store.clients().filter_map(|(key, register)| active_ban(key, register, now)).collect()
        });
        let closing: ClosingBans = bans
            .iter()
            .filter(|(_, cut, _)| *cut)
            .map(|(client, _, version)| (*client, *version))
            .collect();
        let plain: Vec<(IpNet, bool)> =
            bans.iter().map(|(client, cut, _)| (*client, *cut)).collect();
        self.bans.publish(Bans::new(plain));
        let changed = closing.iter().any(|(client, version)| before.get(client) != Some(version));
        *before = closing;
        drop(before);
        if changed {
            let cut = self.workers.cut_banned(&self.bans.current());
            if cut > 0 {
                tracing::info!(target: LOG, connections = cut, "closed connections of banned clients");
            }
        }
    }

    /// Gives each pool of `snapshot` the backends that take no new connections.
    pub(super) fn drain_pools(&self, plan: &Plan, snapshot: &Snapshot) {
        // One at a time, or an older state might be set last.
        let _turn = self.draining_pools.lock();
        let now = time::now();
        let mut drained = self.overrides.with_store(|store| overlay::drained(plan, store, now));
        let cuts = self.overrides.with_store(|store| overlay::cut_drains(plan, store, now));
        let mut before = self.cut_drains.lock();
        let is_new = |(target, version): &(&BackendRef, &u64)| before.get(*target) != Some(version);
        let new: Vec<&BackendRef> = cuts.iter().filter(is_new).map(|(target, _)| target).collect();
        for pool in snapshot.rules.iter().flat_map(|rule| rule.pools()) {
            let name = &pool.plan().rule;
            let cut = cuts.keys().filter(|target| target.rule == *name);
            pool.dismiss_clients(cut.map(|target| target.backend.clone()).collect());
            if let Some(drained) = drained.remove(name) {
                pool.drain(drained);
            }
            // After that: a connection that is being made is cut, or goes elsewhere.
            for target in new.iter().filter(|target| target.rule == *name) {
                pool.cut_drained(&target.backend);
            }
        }
        *before = cuts;
    }

    /// Brings new bans into effect before whoever ordered them goes on. Where there are many, that
    /// takes its time and is left to the task, which does it once for all that come together.
    pub(super) fn apply_bans_at_once(&self) {
        if self.ban_count() <= MOST_AT_ONCE {
            self.publish_bans();
        }
    }

    /// The same for drains and changes of backends; the latter wait for a reload that is under way.
    pub(super) fn apply_backends_at_once(&self) {
        self.drain_pools(&self.plan(), &self.snapshot.current());
        if let Ok(_order) = self.listeners.try_lock() {
            self.rebuild_pools();
        }
    }

    async fn apply_overrides(&self) {
        if !self.has_other_backends() {
            return;
        }
        // The lock orders reloads; one that came first has applied the overrides as well.
        let _order = self.listeners.lock().await;
        self.rebuild_pools();
    }

    /// Whether the pools at work differ from the plan with the overrides applied.
    fn has_other_backends(&self) -> bool {
        let running = self.running_plan();
        let snapshot = self.snapshot.current();
        running.rules.iter().any(|wanted| {
            let is = snapshot.rule(&wanted.name);
            is.is_some_and(|is| !overlay::same_backends(&is.plan, wanted))
        })
    }

    /// Rebuilds the pools whose backends differ from the plan with the overrides applied. The caller
    /// holds the lock that orders reloads.
    fn rebuild_pools(&self) {
        if !self.has_other_backends() {
            return;
        }
        let previous = self.snapshot.current();
        let next = match build::snapshot(&self.running_plan(), &previous, &self.rule_deps) {
            Ok(next) => next,
            // Only the access log can fail, which is open already.
            Err(error) => return tracing::error!(target: LOG, %error, "cannot change backends"),
        };
        self.publish_snapshot(next, &previous);
    }
}

fn active_ban(
    key: &OverrideKey,
    register: &Register<Override>,
    now: Instant,
) -> Option<(IpNet, bool, u64)> {
    match (key, register.value.value) {
        (OverrideKey::Client(client), OverrideValue::Ban { cut })
            if register.value.is_active(now) =>
        {
            Some((*client, cut, register.version))
        }
        _ => None,
    }
}

fn ban_entries(store: &OverrideStore, now: Instant) -> Vec<BanEntry> {
    let entry_of = |(key, register): (&OverrideKey, &Register<Override>)| {
        let (client, cut, since_ms) = active_ban(key, register, now)?;
        let entry = &register.value;
        Some(BanEntry { client, cut, ends: entry.ends, by: entry.by.to_string(), since_ms })
    };
    store.clients().filter_map(entry_of).collect()
}

/// Keeps bans and drains in effect, as they come and as they end.
pub(super) async fn maintain_bans_and_drains(node: Weak<Node>, changed: Arc<Notify>) {
    loop {
        let due = {
            let Some(node) = node.upgrade() else { return };
            let due = node.overrides.sweep(time::now());
            node.publish_bans();
            node.drain_pools(&node.plan(), &node.snapshot.current());
            due
        };
        tokio::select! {
            () = changed.notified() => {}
            () = sleep_until(due) => {}
        }
        tokio::time::sleep(BATCH_INTERVAL).await;
    }
}

/// Keeps changes of backends in effect. A task of its own, since a reload that is under way may
/// hold it up.
pub(super) async fn maintain_backends(node: Weak<Node>, changed: Arc<Notify>) {
    loop {
        {
            let Some(node) = node.upgrade() else { return };
            node.apply_overrides().await;
        }
        changed.notified().await;
        tokio::time::sleep(BATCH_INTERVAL).await;
    }
}

/// Ends live connections whose backend went down or was drained, whenever `cut` says that there are
/// some.
pub(super) async fn close_cut(node: Weak<Node>, cut: Arc<Notify>) {
    loop {
        cut.notified().await;
        let Some(node) = node.upgrade() else { return };
        node.workers.check_cuts();
    }
}

async fn sleep_until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due.into()).await,
        None => std::future::pending().await,
    }
}
