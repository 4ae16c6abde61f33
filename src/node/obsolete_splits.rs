//! Reports and ends the splits whose routes have changed in the configuration.
//!
//! A split ends only when no node can apply it. Ending it at the first reload would return the other
//! nodes to their old configured weights, and a failed `apply` could not restore it.

use std::collections::{HashMap, HashSet};
use std::sync::Weak;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::instance::Node;
use super::moved_pools::PoolLayout;
use super::peer_calls::{PeerQuery, is_unsupported, parse_envelope};
use super::shared_config::has_final_rules;
use super::split_overrides::{SplitRoute, is_renamed};
use crate::base::{RuleName, stable_hash, time};
use crate::cluster::overrides::{IssuedSplit, Split};
use crate::config::Plan;
use crate::internal::events::EventKind;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Ends the splits that a restart, an apply or a departed peer has made obsolete.
pub(super) async fn maintain_splits(node: Weak<Node>) {
    let mut logged = HashSet::new();
    while let Some(node) = node.upgrade() {
        // Restarts and upgrades can also edit groups, and they produce no reload warnings.
        let edited = node.edited_splits();
        for (route, weights) in edited.difference(&logged) {
            tracing::warn!(%route, %weights, "split applies to changed inline groups");
        }
        logged = edited;
        node.end_obsolete_splits().await;
        drop(node);
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

impl Node {
    /// One warning for each active split that `next` ends, or whose inline groups it edits.
    pub(super) fn split_warnings(&self, next: &Plan) -> Vec<String> {
        let (plan, splits) = (self.plan(), self.splits());
        let warning = |route: SplitRoute<'_>| {
            let name = &route.name;
            let split = &splits.get(name).filter(|issued| route.accepts(&issued.split))?.split;
            let ended = format!(
                "the configured groups of {name} change, which ends its split {}",
                route.describe(Some(split))
            );
            let Some(edited) = SplitRoute::all(next).find(|edited| edited.name == *name) else {
                return Some(ended);
            };
            let weights = edited.describe_backends(split);
            if !edited.accepts(split) {
                return Some(format!("{ended}; the weights become {weights}"));
            }
            (edited.backend_hashes() != route.backend_hashes()).then(|| {
                format!(
                    "the inline groups of {name} change, and its split still applies by position: \
                     {weights}; change the weights with `tidegate split {name}`"
                )
            })
        };
        SplitRoute::all(&plan).filter_map(warning).collect()
    }

    /// Fails if `next` would end a split or swap its weights by moving or renaming its groups. Such a
    /// change is not meant to shift traffic, but it would restart a stopped canary.
    pub(super) fn check_moved_splits(&self, next: &Plan) -> Result<(), String> {
        let (plan, splits) = (self.plan(), self.splits());
        let routes: HashMap<_, _> =
            SplitRoute::all(&plan).map(|route| (route.name.clone(), route)).collect();
        for route in SplitRoute::all(&plan) {
            let Some(split) = splits.get(&route.name).map(|issued| &issued.split) else { continue };
            let swaps_weights = |moved: SplitRoute<'_>| {
                moved.name == route.name && moved.swaps_weights(split, &route.layout())
            };
            if route.accepts(split) && SplitRoute::all(next).any(swaps_weights) {
                return Err(swap_error(&route.name));
            }
            let ends_split = |moved: SplitRoute<'_>| {
                moved.name == route.name && !moved.accepts(split) && moved.has_groups_of(&route)
            };
            let layout_of =
                |name: &RuleName| routes.get(name).map(SplitRoute::layout).unwrap_or_default();
            // Another route may take over the old name, or all backends may change.
            let has_other_name = || {
                let heirs =
                    Vec::from_iter(SplitRoute::all(next).filter(|r| r.has_match_of(&route)));
                let is_new = |heir: &SplitRoute<'_>| {
                    heir.fingerprint() == split.fingerprint
                        && !routes.get(&heir.name).is_some_and(|old| old.has_match_of(&route))
                };
                heirs.iter().all(|heir| heir.name != route.name) && heirs.iter().any(is_new)
            };
            if route.accepts(split)
                && (SplitRoute::all(next).any(ends_split)
                    || is_renamed(next, split, layout_of)
                    || has_other_name())
            {
                let (name, weights) = (&route.name, route.describe(Some(split)));
                return Err(format!(
                    "renaming {name} or moving its groups would end its split {weights}; write these \
                     weights into the configuration, or first run `tidegate split {name} --reset`"
                ));
            }
        }
        Ok(())
    }

    /// Like [`Node::check_moved_splits`], for an upgrade from a process with the `previous` layout.
    pub(super) fn check_inherited_splits(&self, previous: &PoolLayout) -> Result<(), String> {
        let (plan, splits) = (self.plan(), self.splits());
        for (name, IssuedSplit { split, .. }) in &splits {
            let groups = previous.groups(name);
            let is_moved = match SplitRoute::all(&plan).find(|route| route.name == *name) {
                Some(route) if route.swaps_weights(split, &groups) => return Err(swap_error(name)),
                Some(route) => {
                    route.fingerprint() != split.fingerprint
                        && route.fingerprint_as(&groups) == Some(split.fingerprint)
                }
                None => false,
            };
            if is_moved || is_renamed(&plan, split, |name| previous.groups(name)) {
                return Err(format!(
                    "renaming {name} or moving its groups would end its split; write the weights \
                     that `tidegate split {name}` shows into the configuration"
                ));
            }
        }
        Ok(())
    }

    /// Resets the splits that match no node's configuration, so that they cannot apply again.
    pub(super) async fn end_obsolete_splits(&self) {
        let mut splits = self.splits();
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
        for (route, issued) in splits {
            if !remote.contains(&required_id(&issued.split))
                && self.overrides.end_split(time::now(), &issued)
            {
                tracing::warn!(%route, "split ended by a configuration change");
                let text = format!("the split of {route} has ended: its configured groups changed");
                self.rule_deps.events.tell(EventKind::BackendChanged, route.to_string(), text);
            }
        }
    }

    /// Identifies the routes that can be split. Returns `None` while the rules are provisional.
    pub(super) fn split_route_ids(&self) -> Option<HashSet<u64>> {
        let is_final = self.serving.load(Relaxed)
            && !self.is_superseded()
            && !self.is_taking_over()
            && has_final_rules(self);
        is_final.then(|| self.route_ids(&self.plan()))
    }

    /// The route and weights of each active split whose inline groups changed after it was issued.
    fn edited_splits(&self) -> HashSet<(RuleName, String)> {
        let (plan, splits) = (self.plan(), self.splits());
        if splits.is_empty() {
            return HashSet::new();
        }
        let edited = |route: SplitRoute<'_>| {
            let split = &splits.get(&route.name)?.split;
            (route.accepts(split) && !route.backend_hashes().starts_with(&split.backend_hashes))
                .then(|| (route.name.clone(), route.describe_backends(split)))
        };
        SplitRoute::all(&plan).filter_map(edited).collect()
    }

    /// The IDs of the routes in `plan`, except for an ID that would keep an inapplicable split.
    fn route_ids(&self, plan: &Plan) -> HashSet<u64> {
        let splits = self.splits();
        let ids = SplitRoute::all(plan).filter_map(|route| {
            let id = route_id(&route.name, route.fingerprint());
            let split = splits.get(&route.name).map(|issued| &issued.split);
            split.is_none_or(|split| required_id(split) != id || route.accepts(split)).then_some(id)
        });
        ids.collect()
    }

    /// The union of the peers' [`Node::split_route_ids`]. Returns `None` if a peer does not report
    /// them, or if this node may be in the minority of a partition.
    async fn peer_split_route_ids(&self) -> Option<HashSet<u64>> {
        let mut ids = HashSet::new();
        let Some(cluster) = &self.cluster else { return Some(ids) };
        let query = serde_json::to_vec(&PeerQuery::SplitRoutes).ok()?;
        let responses = cluster.call_peers(None, query).await;
        if self.is_waiting_for_peers() || cluster.absent_peers().len() > responses.len() {
            return None;
        }
        for response in responses.into_iter().filter(|response| !is_unsupported(response)) {
            let reported: Option<Vec<u64>> = parse_envelope(&response.result.ok()?).ok()?;
            ids.extend(reported?);
        }
        Some(ids)
    }
}

fn swap_error(route: &RuleName) -> String {
    format!(
        "reordering the inline groups of {route} would swap the weights of its split; keep their \
         order, or write the weights that `tidegate split {route}` shows into the configuration"
    )
}

/// The ID of the route that `split` was issued for.
fn required_id(split: &Split) -> u64 {
    route_id(&split.route, split.fingerprint)
}

/// Identifies a route with its configured groups. Nodes exchange this hash, so it must never change.
fn route_id(name: &RuleName, fingerprint: u64) -> u64 {
    stable_hash(fingerprint, name.0.as_bytes())
}
