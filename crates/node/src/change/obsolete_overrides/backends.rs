//! Ends the additions, removals and weights that the configurations of all nodes have superseded.

use std::collections::{BTreeMap, HashSet};

use tidegate_base::common::events::EventKind;
use tidegate_base::common::text::phrases::{pluralize, short_list};
use tidegate_base::common::time;
use tidegate_cluster::overrides::Overrides;

use super::evaluation::{Effect, EvaluatedOverride, evaluate};
use super::warnings::{Listing, override_warnings};
use super::{LOG_TARGET, ObsoleteOverrides};
use crate::change::pool_map::{PlanChange, PoolMap};
use crate::change::route_table::RouteTable;
use crate::peers::peer_calls::PeerQuery;

impl ObsoleteOverrides {
    /// Lists the backend overrides that `change` ends, and those that mask it. `next_overrides` are
    /// the overrides after they have followed the backends that it moves.
    pub(crate) fn backend_warnings(
        &self,
        change: &PlanChange<'_>,
        next_overrides: &Overrides,
        listing: Listing,
    ) -> Vec<String> {
        let before = self.evaluate_running();
        if before.is_empty() {
            return Vec::new();
        }
        let PoolMap { old, new, .. } = change.map();
        let after = next_overrides.with_store(|store| evaluate(new, store));
        override_warnings(old, &before, new, &after, listing)
    }

    /// Identifies the backend overrides that this node's configuration has superseded.
    pub(super) fn obsolete_backend_ids(&self) -> HashSet<u64> {
        self.locally_obsolete().iter().map(EvaluatedOverride::id).collect()
    }

    /// Lifts the backend overrides that are obsolete on this node and on every active peer.
    pub(super) async fn end_obsolete_backend_overrides(&self) {
        let mut ids = self.obsolete_backend_ids();
        // An override that never applied here may belong to a backend that only the absent node has.
        if self.may_miss_a_configuration() {
            ids = &ids & &*self.applied_here.lock();
        }
        if ids.is_empty() {
            return;
        }
        let Some(ids) = self.confirm_with_peers(ids).await else { return };
        // The configuration may have changed during the call.
        let mut ended: BTreeMap<_, Vec<EvaluatedOverride>> = BTreeMap::new();
        for entry in self.locally_obsolete() {
            if ids.contains(&entry.id())
                && self.overrides.end(time::now(), &entry.key, entry.version)
            {
                // The overrides of one command share their backend and version.
                ended.entry((entry.target.backend.clone(), entry.version)).or_default().push(entry);
            }
        }
        for ((backend, _), entries) in ended {
            let rule = short_list(entries.iter().map(|entry| &*entry.target.rule.0));
            tracing::info!(target: LOG_TARGET, %rule, %backend, "override ended by a configuration change");
            let others = match entries.len() - 1 {
                0 => String::new(),
                count => format!(" and {}", pluralize(count, "other pool")),
            };
            let text =
                format!("{}{others} has ended: the backend's configuration changed", entries[0]);
            self.node.events.tell(EventKind::BackendChanged, backend.to_string(), text);
        }
    }

    /// Returns the `ids` that are obsolete on all active peers, or `None` if that is unknown.
    pub(super) async fn confirm_with_peers(&self, mut ids: HashSet<u64>) -> Option<HashSet<u64>> {
        for reported in self.survey::<HashSet<u64>>(&PeerQuery::ObsoleteOverrides).await? {
            ids.retain(|id| reported.contains(id));
        }
        Some(ids)
    }

    /// The overrides that the running rules supersede. Provisional rules supersede nothing.
    fn locally_obsolete(&self) -> Vec<EvaluatedOverride> {
        let mut entries = self.evaluate_running();
        entries.retain(|entry| entry.effect == Effect::Obsolete);
        if self.has_final_rules() { entries } else { Vec::new() }
    }

    /// Evaluates the overrides under the running rules, and updates `applied_here`.
    fn evaluate_running(&self) -> Vec<EvaluatedOverride> {
        let pools = self.pool_overrides.pools_with_active_overrides();
        if pools.is_empty() {
            return Vec::new();
        }
        let table = RouteTable::of_pools(&self.node.config.plan(), &pools);
        let entries = self.overrides.with_store(|store| evaluate(&table, store));
        let mut applied = self.applied_here.lock();
        let earlier = std::mem::take(&mut *applied);
        for entry in &entries {
            let id = entry.id();
            if entry.effect == Effect::Applies || earlier.contains(&id) {
                applied.insert(id);
            }
        }
        entries
    }

    /// Whether a node is away, and will return with its own rules.
    pub(super) fn may_miss_a_configuration(&self) -> bool {
        let Some(cluster) = &self.node.cluster else { return false };
        let has_inactive = cluster.members().iter().any(|member| !member.state.is_active());
        self.shared_config.is_none() && (has_inactive || !cluster.absent_peers().is_empty())
    }
}
