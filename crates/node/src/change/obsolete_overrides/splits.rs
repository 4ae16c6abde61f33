//! Reports and ends the splits whose routes have changed in the configuration.

use std::collections::HashSet;

use tidegate_base::common::events::EventKind;
use tidegate_base::common::{RuleName, stable_hash, time};
use tidegate_cluster::overrides::Split;

use super::{LOG_TARGET, ObsoleteOverrides};
use crate::change::route_table::RouteTable;
use crate::overrides::split_overrides::SplitRoute;
use crate::peers::peer_calls::PeerQuery;

impl ObsoleteOverrides {
    /// Resets the splits that match no node's configuration, so that they cannot apply again.
    pub(super) async fn end_obsolete_splits(&self) {
        let mut splits = self.pool_overrides.splits();
        if splits.is_empty() {
            return;
        }
        let Some(local) = self.split_route_ids() else { return };
        splits.retain(|_, issued| !local.contains(&required_id(&issued.split)));
        if splits.is_empty() {
            return;
        }
        let Some(remote) = self.peer_split_route_ids().await else { return };
        // The configuration may have changed during the call.
        if self.split_route_ids() != Some(local) {
            return;
        }
        let active = self.pool_overrides.splits();
        for (route, issued) in splits {
            // The split of a renamed route continues as its copy, so its end is not reported.
            if !remote.contains(&required_id(&issued.split))
                && self.overrides.end_split(time::now(), &issued)
                && !active.values().any(|other| other.is_copy_of(&issued))
            {
                tracing::warn!(target: LOG_TARGET, %route, "split ended by a configuration change");
                let text = format!("the split of {route} has ended: its configured groups changed");
                self.node.events.tell(EventKind::BackendChanged, route.to_string(), text);
            }
        }
    }

    /// Identifies the routes that can be split. Returns `None` while the rules are provisional.
    pub(crate) fn split_route_ids(&self) -> Option<HashSet<u64>> {
        self.has_final_rules()
            .then(|| self.route_ids(&RouteTable::of_split_routes(&self.node.config.plan())))
    }

    /// The route and weights of each active split whose inline groups changed after it was issued.
    pub(super) fn edited_splits(&self) -> HashSet<(RuleName, String)> {
        let splits = self.pool_overrides.splits();
        if splits.is_empty() {
            return HashSet::new();
        }
        let table = RouteTable::of_split_routes(&self.node.config.plan());
        let mut edited = HashSet::new();
        for route in SplitRoute::all(&table) {
            let Some(issued) = splits.get(&route.name) else { continue };
            let split = &issued.split;
            if route.accepts(split) && !route.backend_hashes().starts_with(&split.backend_hashes) {
                edited.insert((route.name.clone(), route.describe_backends(Some(split))));
            }
        }
        edited
    }

    /// The IDs of the routes in `table` that can be split. A split is kept as long as any node
    /// reports its route's ID, so a route is left out if its ID matches a split that it cannot
    /// apply.
    fn route_ids(&self, table: &RouteTable) -> HashSet<u64> {
        let splits = self.pool_overrides.splits();
        let ids = SplitRoute::all(table).into_iter().filter_map(|route| {
            let id = route_id(&route.name, route.fingerprint());
            let split = splits.get(&route.name).map(|issued| &issued.split);
            split.is_none_or(|split| required_id(split) != id || route.accepts(split)).then_some(id)
        });
        ids.collect()
    }

    /// The union of the peers' [`ObsoleteOverrides::split_route_ids`]. Returns `None` if a peer does not report
    /// them, or if this node may be in the minority of a partition.
    async fn peer_split_route_ids(&self) -> Option<HashSet<u64>> {
        let mut ids = HashSet::new();
        for reported in self.survey::<Option<Vec<u64>>>(&PeerQuery::SplitRoutes).await? {
            ids.extend(reported?);
        }
        Some(ids)
    }
}

/// The ID of the route that `split` was issued for.
fn required_id(split: &Split) -> u64 {
    route_id(&split.route, split.fingerprint)
}

/// Identifies a route with its configured groups. Nodes exchange this hash, so it must never change.
fn route_id(name: &RuleName, fingerprint: u64) -> u64 {
    stable_hash(fingerprint, name.0.as_bytes())
}
