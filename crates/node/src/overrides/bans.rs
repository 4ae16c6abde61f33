//! Publishes the active bans to the workers.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use ipnet::IpNet;
use parking_lot::Mutex;
use tidegate_base::common::{Publisher, View, publish_and_view, time};
use tidegate_cluster::crdt::Register;
use tidegate_cluster::overrides::{
    Override, OverrideKey, OverrideStore, OverrideValue, Overrides, issued_at_ms,
};
use tidegate_limits::Bans;
use tidegate_proxy::Workers;

use super::LOG_TARGET;

/// Maximum number of bans for which a new ban is published synchronously.
const MAX_SYNC_BANS: usize = 4096;

/// The currently applied bans that close open connections, with their versions.
type ClosingBans = HashMap<IpNet, u64>;

/// Applies the bans among the overrides to new and open connections.
pub(crate) struct BanEnforcer {
    overrides: Arc<Overrides>,
    workers: Arc<Workers>,
    published: Publisher<Bans>,
    closing_bans: Mutex<ClosingBans>,
}

/// A ban, as `tidegate bans` shows it.
pub(crate) struct BanEntry {
    pub(crate) client: IpNet,
    pub(crate) close_connections: bool,
    pub(crate) expires_at: Option<Instant>,
    pub(crate) issued_by: String,
    /// Approximate issue time, in Unix milliseconds.
    pub(crate) since_ms: u64,
}

impl BanEnforcer {
    pub(crate) fn new(overrides: Arc<Overrides>, workers: Arc<Workers>) -> Self {
        BanEnforcer {
            overrides,
            workers,
            published: publish_and_view(Bans::default()).0,
            closing_bans: Mutex::default(),
        }
    }

    /// The active bans, sorted by address.
    pub(crate) fn list(&self) -> Vec<BanEntry> {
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
        self.published.publish(Bans::new(entries));
        let changed = closing.iter().any(|(client, version)| previous.get(client) != Some(version));
        *previous = closing;
        drop(previous);
        if changed {
            let closed = self.workers.cut_banned(&self.published.current());
            if closed > 0 {
                tracing::info!(target: LOG_TARGET, connections = closed, "closed connections of banned clients");
            }
        }
    }

    /// Publishes the bans to the workers immediately. With more than `MAX_SYNC_BANS` bans that is
    /// slow, so it is left to the background task, which batches updates.
    pub(crate) fn apply_bans_now(&self) {
        if self.ban_count() <= MAX_SYNC_BANS {
            self.publish_bans();
        }
    }

    /// The handle through which the workers read the bans.
    pub(crate) fn view(&self) -> View<Bans> {
        self.published.view()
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
