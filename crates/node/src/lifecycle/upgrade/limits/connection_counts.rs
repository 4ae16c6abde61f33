//! The open connections of old processes, which the current process counts against its limits.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_base::common::{KeyHash, LimitId, PoolKey};
use tidegate_limits::{CapKey, CapUsage, ConnectionCaps, PermitStore, Recount, UsedPermits};
use tidegate_proxy::Snapshot;
use tidegate_proxy::upstream::InheritedLoad;

/// The open connections of one process, or the sum for several. Zero counts are omitted.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::lifecycle::upgrade) struct ConnectionCounts {
    /// All client connections.
    pub(in crate::lifecycle::upgrade) total: u64,
    /// Client connections by rule.
    rules: HashMap<String, u64>,
    /// The usage of local concurrency limits, by `rule` or `rule/route`.
    limits: HashMap<String, CapUsage>,
    /// Backend connections and requests by pool.
    backends: HashMap<String, HashMap<SocketAddr, u32>>,
    /// The usage of cluster-wide concurrency limits.
    permits: Vec<KeyPermits>,
}

/// The permits in use for one key of a cluster-wide limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::lifecycle::upgrade) struct KeyPermits {
    pub(in crate::lifecycle::upgrade) limit: LimitId,
    pub(in crate::lifecycle::upgrade) key: KeyHash,
    pub(super) used: u32,
    /// The configured limit.
    pub(super) cap: u32,
}

impl ConnectionCounts {
    /// Counts the connections of this process alone, of which there are `total`. Free permits are
    /// given up, because the current process does not count them.
    pub(in crate::lifecycle::upgrade) fn measure(
        snapshot: &Snapshot,
        permits: &PermitStore,
        total: u64,
    ) -> Self {
        let rules = snapshot.rules.iter();
        let rules = rules.map(|rule| (rule.plan.name.to_string(), rule.stats.local_active()));
        let limits = local_limits(snapshot).map(|(name, caps)| (name, caps.local_usage()));
        let pools = snapshot.pools();
        let backends = pools.map(|pool| {
            (pool.plan().rule.to_string(), HashMap::from_iter(pool.local_connections()))
        });
        let permits = permits.trim_to_usage().into_iter();
        let mut permits: Vec<_> = permits
            .map(|(CapKey { limit, key }, UsedPermits { used, cap })| KeyPermits {
                limit,
                key,
                used,
                cap,
            })
            .collect();
        permits.sort_unstable();
        ConnectionCounts {
            total,
            rules: rules.filter(|(_, count)| *count > 0).collect(),
            limits: limits.filter(|(_, usage)| usage.total > 0).collect(),
            backends: backends.filter(|(_, counts)| !counts.is_empty()).collect(),
            permits,
        }
    }

    /// Adds the connections of another process.
    pub(in crate::lifecycle::upgrade) fn add(&mut self, other: &ConnectionCounts) {
        self.total += other.total;
        for (rule, count) in &other.rules {
            *self.rules.entry(rule.clone()).or_default() += count;
        }
        for (name, usage) in &other.limits {
            self.limits.entry(name.clone()).or_default().add(usage);
        }
        for (pool, counts) in &other.backends {
            let sums = self.backends.entry(pool.clone()).or_default();
            counts.iter().for_each(|(backend, count)| *sums.entry(*backend).or_default() += count);
        }
        self.permits.extend(&other.permits);
    }

    pub(in crate::lifecycle::upgrade) fn add_permits(
        &mut self,
        permits: impl IntoIterator<Item = KeyPermits>,
    ) {
        self.permits.extend(permits);
    }

    /// Makes the counters and limits of `snapshot` include these connections, in place of the
    /// previously applied counts. Cluster-wide limits are updated only if `permits` is given.
    pub(in crate::lifecycle::upgrade) fn apply(
        mut self,
        (snapshot, permits): (&Snapshot, Option<&PermitStore>),
        backends: &mut InheritedLoad,
        recount: &Arc<dyn Recount>,
    ) {
        for rule in &snapshot.rules {
            rule.stats.set_inherited(self.rules.get(&*rule.plan.name.0).copied().unwrap_or(0));
        }
        for (name, caps) in local_limits(snapshot) {
            caps.set_inherited(self.limits.remove(&name).unwrap_or_default(), recount);
        }
        backends.update(snapshot.pools(), |pool, backend| {
            let counts = self.backends.get(&*pool.plan().rule.0);
            counts.and_then(|counts| counts.get(&backend)).copied().unwrap_or(0)
        });
        let Some(permits) = permits else { return };
        let mut used_permits: HashMap<CapKey, UsedPermits> = HashMap::new();
        for KeyPermits { limit, key, used, cap } in self.permits {
            let sum = used_permits.entry(CapKey { limit, key }).or_default();
            *sum = UsedPermits { used: sum.used + used, cap };
        }
        permits.set_inherited(&used_permits, recount);
    }
}

/// The concurrency limits of rules and routes that are not cluster-wide, with their names.
fn local_limits(snapshot: &Snapshot) -> impl Iterator<Item = (String, &Arc<ConnectionCaps>)> {
    let limits = snapshot.rules.iter().flat_map(|rule| {
        let name = &rule.plan.name;
        let routes = rule.http.iter().flat_map(|http| http.routes());
        let route_limits = routes.filter_map(move |route| {
            Some((PoolKey::route(&name.0, &route.name).to_string(), route.parts.caps.as_ref()?))
        });
        rule.caps.iter().map(|caps| (name.to_string(), caps)).chain(route_limits)
    });
    limits.filter(|(_, caps)| caps.plan().shared.is_none())
}
