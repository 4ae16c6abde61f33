//! Runtime backend overrides, merged into the effective configuration.

use tidegate_base::common::{Endpoint, PoolKey, RuleName};
use tidegate_proxy::plan::http_plan::RoutePlan;
use tidegate_proxy::upstream::PoolPlan;

use super::defaults::rule_at;
use super::render::{Content, Node};
use crate::plan::Plan;

/// An active operator override of a backend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OverriddenBackend {
    /// The name of the rule, route or group, as used in commands.
    pub pool: RuleName,
    /// The backend's address.
    pub backend: Endpoint,
    /// The effect of the override.
    pub change: BackendChange,
    /// Human-readable text that says who made the change and when.
    pub attribution: String,
}

/// The effect of a backend override.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackendChange {
    /// The backend was added at run time and is not in the file.
    Added {
        /// The weight of the added backend.
        weight: u32,
    },
    /// The backend is in the file but was removed at run time.
    Removed,
    /// The backend's weight is overridden.
    Weight(u32),
    /// The backend receives no new connections.
    Drained,
}

/// Applies overrides to `items` if they are the backends of a pool.
pub(super) fn with_overrides(
    mut items: Vec<Node>,
    field: &str,
    plan: &Plan,
    overrides: &[OverriddenBackend],
) -> Vec<Node> {
    if overrides.is_empty() {
        return items;
    }
    let Some(pool) = pool_at(field, plan, overrides) else { return items };
    let changes = overrides.iter().filter(|change| change.pool == pool.rule);
    let mut added = Vec::new();
    for OverriddenBackend { backend, change, attribution, .. } in changes {
        let index = pool.backends.iter().position(|plan| plan.address == *backend);
        let item = index.and_then(|index| items.get_mut(index));
        match (change, item) {
            (BackendChange::Added { weight }, None) => {
                let note = format!("added {attribution}");
                let address =
                    Node::from_override(Content::Scalar(backend.to_string().into()), &note);
                let weight = Node::from_override(Content::Scalar((*weight).into()), &note);
                let entries = [("address", address), ("weight", weight)];
                let entries = entries.map(|(key, node)| (key.to_owned(), node));
                added.push(Node::new(Content::Section(entries.into())));
            }
            (BackendChange::Removed, Some(item)) => {
                *item = Node::new(Content::Comment(format!("{backend} was removed {attribution}")));
            }
            (BackendChange::Weight(weight), Some(item)) => {
                let weight = Content::Scalar((*weight).into());
                item.set("weight", Node::from_override(weight, &format!("set {attribution}")));
            }
            (BackendChange::Drained, Some(item)) => {
                item.set_comment(&format!("drained {attribution}"))
            }
            // The file has changed since the override was made.
            (BackendChange::Added { .. }, Some(_)) | (_, None) => {}
        }
    }
    items.extend(added);
    items
}

/// Returns the pool whose backend list is at `field`, such as `rules[0].routes[1].backends`.
/// Returns `None` for an upstream without `overrides`, to avoid searching all pools for it.
fn pool_at<'p>(
    field: &str,
    plan: &'p Plan,
    overrides: &[OverriddenBackend],
) -> Option<&'p PoolPlan> {
    let owner = field.strip_suffix(".backends")?;
    if let Some(index) = owner.strip_prefix("upstreams[") {
        let name = plan.rules.upstreams.get(index.strip_suffix(']')?.parse::<usize>().ok()?)?;
        let key = PoolKey::Upstream(name).to_name();
        if overrides.iter().all(|change| change.pool != key) {
            return None;
        }
        return plan.rules.pools().find(|pool| pool.upstream.as_ref() == Some(name));
    }
    let rule = rule_at(field, plan)?;
    let mirror_pool = |route: &str| {
        let key = PoolKey::Mirror { rule: &rule.name.0, route }.to_name();
        rule.pool_uses().find(|pool| pool.rule == key)
    };
    let Some((_, route)) = owner.split_once(".routes[") else {
        if owner.ends_with(".mirror") {
            return mirror_pool("");
        }
        return (!owner.contains('.')).then_some(&rule.pool);
    };
    let (route, group) = route_at(route, &rule.http.as_ref()?.routes)?;
    let group = match group.strip_prefix(".groups[") {
        Some(group) => group.strip_suffix(']')?.parse().ok()?,
        None if group == ".mirror" => return mirror_pool(&route.name),
        // A route that lists its backends directly has a single group.
        None => 0,
    };
    route.action.groups().get(group).map(|group| &*group.pool)
}

/// Finds the route for the `path` that follows `.routes[`, and returns it with the rest of the path.
fn route_at<'p, 't>(path: &'t str, routes: &'p [RoutePlan]) -> Option<(&'p RoutePlan, &'t str)> {
    let (index, rest) = path.split_once(']')?;
    // The plan lists nested routes directly before their parent, so each top-level route ends a
    // family.
    let mut families = routes.split_inclusive(|route| route.parent.is_none());
    let (parent, nested) = families.nth(index.parse().ok()?)?.split_last()?;
    let Some(path) = rest.strip_prefix(".routes[") else { return Some((parent, rest)) };
    let (index, rest) = path.split_once(']')?;
    Some((nested.get(index.parse::<usize>().ok()?)?, rest))
}
