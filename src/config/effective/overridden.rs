//! Runtime backend overrides, merged into the effective configuration.

use super::defaults::rule_at;
use super::render::{Content, Node};
use crate::base::{Endpoint, RuleName};
use crate::config::plan::Plan;
use crate::upstream::PoolPlan;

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
    pub by: String,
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
    at: &str,
    plan: &Plan,
    overridden: &[OverriddenBackend],
) -> Vec<Node> {
    let Some(pool) = pool_at(at, plan) else { return items };
    let changes = overridden.iter().filter(|change| change.pool == pool.rule);
    let mut added = Vec::new();
    for OverriddenBackend { backend, change, by, .. } in changes {
        let found = pool.backends.iter().position(|plan| plan.address == *backend);
        let item = found.and_then(|found| items.get_mut(found));
        match (change, item) {
            (BackendChange::Added { weight }, None) => {
                let note = format!("added {by}");
                let address = Node::noted(Content::Scalar(backend.to_string().into()), &note);
                let weight = Node::noted(Content::Scalar((*weight).into()), &note);
                let entries = [("address", address), ("weight", weight)];
                let entries = entries.map(|(key, node)| (key.to_owned(), node));
                added.push(Node::of(Content::Section(entries.into())));
            }
            (BackendChange::Removed, Some(item)) => {
                *item = Node::of(Content::Remark(format!("{backend} was removed {by}")));
            }
            (BackendChange::Weight(weight), Some(item)) => {
                let weight = Content::Scalar((*weight).into());
                item.set("weight", Node::noted(weight, &format!("set {by}")));
            }
            (BackendChange::Drained, Some(item)) => item.note(&format!("drained {by}")),
            // The file has changed since the override was made.
            (BackendChange::Added { .. }, Some(_)) | (_, None) => {}
        }
    }
    items.extend(added);
    items
}

/// The pool whose backend list is the field `at`.
fn pool_at<'p>(at: &str, plan: &'p Plan) -> Option<&'p PoolPlan> {
    let owner = at.strip_suffix(".backends")?;
    let rule = rule_at(at, plan)?;
    let Some((_, route)) = owner.split_once(".routes[") else {
        return (!owner.contains('.')).then_some(&rule.pool);
    };
    let (route, group) = route.split_once(']')?;
    let route = rule.http.as_ref()?.routes.get(route.parse::<usize>().ok()?)?;
    let group = match group.strip_prefix(".groups[") {
        Some(group) => group.strip_suffix(']')?.parse().ok()?,
        None => 0,
    };
    route.action.groups().get(group).map(|group| &group.pool)
}
