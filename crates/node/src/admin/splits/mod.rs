//! The node's side of `tidegate split`: lists and issues splits, and confirms them to peers.

mod health;
mod load;

use std::sync::Arc;
use std::time::Duration;

use tidegate_admin::api::commands::CommandError;
use tidegate_admin::api::splits::{SplitGroup, SplitRequest, Splits};
use tidegate_admin::api_types::MissingNode;
use tidegate_base::common::events::EventKind;
use tidegate_base::common::{RuleName, time};
use tidegate_cluster::overrides::{MAX_SPLIT_GROUPS, Overrides, Split};
use tidegate_proxy::upstream::Pool;

use super::commands::{OverrideDelivery, persistence_warning};
use crate::change::route_table::RouteTable;
use crate::change::snapshots::SnapshotPublisher;
use crate::lifecycle::upgrade::OldProcesses;
use crate::overrides::pools::PoolOverrides;
use crate::overrides::split_overrides::{SplitRoute, cache_note};
use crate::peers::peer_calls::{PeerQuery, SplitQuery};
use crate::state::NodeHandles;

const LOG_TARGET: &str = "tidegate::node::splits";

/// How long a node waits for a split to arrive. This is shorter than the timeout of a peer call.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(1500);
const CONFIRM_INTERVAL: Duration = Duration::from_millis(20);

/// Serves `tidegate split`.
pub(crate) struct SplitCommands {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) overrides: Arc<Overrides>,
    pub(crate) old_processes: Arc<OldProcesses>,
    pub(crate) delivery: Arc<OverrideDelivery>,
    pub(crate) pool_overrides: Arc<PoolOverrides>,
    pub(crate) snapshots: Arc<SnapshotPublisher>,
}

/// One group of a split on this node.
struct Group {
    name: String,
    pool: Arc<Pool>,
    /// The weight in effect.
    current: u32,
    /// The weight under the split.
    next: u32,
}

impl From<&Split> for SplitQuery {
    fn from(split: &Split) -> Self {
        let (route, weights) = (split.route.to_string(), split.weights.clone());
        SplitQuery { route, weights, fingerprint: split.fingerprint }
    }
}

impl From<SplitQuery> for Split {
    fn from(SplitQuery { route, weights, fingerprint }: SplitQuery) -> Self {
        Split { weights, fingerprint, ..Split::reset(RuleName::from(route.as_str())) }
    }
}

impl SplitCommands {
    /// Waits until this node has applied `weights` to `route`, and checks that it can serve them. The
    /// weights are empty for a reset.
    ///
    /// # Errors
    /// A phrase to display after this node's name.
    pub(crate) async fn confirm_split(&self, route: &str, weights: &[u16]) -> Result<(), String> {
        let Some(split) = self.await_split(&RuleName::from(route), weights).await? else {
            return Ok(());
        };
        let groups = self.groups(&split)?;
        let unavailable = unavailable_groups(&groups);
        if unavailable.len() < groups.iter().filter(|group| group.next > 0).count() {
            return Ok(());
        }
        Err(format!(
            "rejects all clients of the route, because it has no available backend in group {}",
            unavailable.join(", ")
        ))
    }

    pub(super) fn list_splits(&self, name: Option<&str>) -> Result<Splits, CommandError> {
        let (table, splits) =
            (RouteTable::of_split_routes(&self.node.config.plan()), self.pool_overrides.splits());
        let routes = match name {
            Some(name) => SplitRoute::select(&table, name).map_err(CommandError::NotFound)?,
            None => SplitRoute::all(&table),
        };
        let mut groups = Vec::new();
        for route in routes {
            let weights = route.weights(splits.get(&route.name).map(|issued| &issued.split));
            let total: f64 = weights.iter().copied().map(f64::from).sum();
            let rows = route.group_names().into_iter().zip(weights).zip(route.weights(None));
            groups.extend(rows.map(|((group, weight), configured_weight)| SplitGroup {
                route: route.name.to_string(),
                group,
                weight,
                configured_weight,
                share: f64::from(weight) / total,
            }));
        }
        Ok(Splits { groups })
    }

    /// Issues a split to the whole cluster. The result names the nodes that did not confirm it.
    pub(super) async fn set_split(&self, request: &SplitRequest) -> Result<String, CommandError> {
        let (split, mut message) = self.plan_split(request)?;
        let mut warnings = self.guard_split(&split, request.force).await?;
        let groups = self.groups(&split).unwrap_or_default();
        let weights = Vec::from_iter(groups.iter().map(|group| group.next));
        warnings += cache_note(&self.node.config.plan(), &split.route, &weights);
        warnings += &self.shared_group_warnings(&split, &groups);
        let unavailable = unavailable_groups(&groups);
        if !unavailable.is_empty() {
            message += &format!("; no backend is available in group {}", unavailable.join(", "));
        }
        let keys =
            self.overrides.issue_split(time::now(), time::unix_ms(), &split).map_err(|error| {
                CommandError::Conflict(format!("{error}: change the weights in the configuration"))
            })?;
        self.snapshots.apply_backends_now();
        tracing::info!(target: LOG_TARGET, "command accepted: {message}");
        self.node.events.tell(EventKind::BackendChanged, split.route.to_string(), &message);
        self.old_processes.update_overrides().await;
        if !split.weights.is_empty() {
            message.extend(persistence_warning(
                &self.node.config.boot_plan,
                self.node.cluster.as_deref(),
            ));
        }
        let (disk, missing) = tokio::join!(self.delivery.save(keys), self.unconfirmed_nodes(split));
        message.extend(disk);
        message.extend(
            missing.iter().map(|MissingNode { node, why }| format!("\nwarning: {node} {why}")),
        );
        Ok(message + &warnings + &self.delivery.absence_warnings())
    }

    async fn unconfirmed_nodes(&self, split: Split) -> Vec<MissingNode> {
        let local = self.confirm_split(&split.route.0, &split.weights).await.map(|()| true);
        let query = PeerQuery::Split { route: split.route.to_string(), weights: split.weights };
        self.node.peers.query_all::<bool>(&query, local).await.missing
    }

    /// Waits until this node runs the rules with `weights`. Returns the split, unless it is a reset.
    async fn await_split(
        &self,
        route: &RuleName,
        weights: &[u16],
    ) -> Result<Option<Split>, String> {
        let current = || self.pool_overrides.splits().remove(route).map(|issued| issued.split);
        let applied = async {
            while current().map(|split| split.weights).unwrap_or_default() != weights {
                tokio::time::sleep(CONFIRM_INTERVAL).await;
            }
            self.snapshots.apply_overrides().await;
        };
        match tokio::time::timeout(CONFIRM_TIMEOUT, applied).await {
            Ok(()) => Ok(current()),
            Err(_) => Err("has not applied the split yet".to_owned()),
        }
    }

    /// Validates `request`, and returns its split and a description of the effect.
    fn plan_split(&self, request: &SplitRequest) -> Result<(Split, String), CommandError> {
        let (table, name) = (RouteTable::of_split_routes(&self.node.config.plan()), &request.route);
        let routes = match SplitRoute::select(&table, name) {
            Ok(routes) => routes,
            Err(problem) => {
                // A split can be reset even after its route has been removed from the configuration.
                let splits = self.pool_overrides.splits();
                let mut names = SplitRoute::stored_names(name).into_iter();
                let stored = names.find(|name| request.reset && splits.contains_key(name));
                let name = stored.ok_or(CommandError::NotFound(problem))?;
                return Ok((Split::reset(name.clone()), format!("the split of {name} is removed")));
            }
        };
        let [route] = &routes[..] else {
            return Err(CommandError::Invalid(format!(
                "{name} has several routes with groups; select one, such as {}",
                routes[0].name
            )));
        };
        let name = &route.name;
        let split = route.split(&request.weights).map_err(|problem| {
            let groups = route.describe(None);
            CommandError::Invalid(format!("{problem}; {name} is configured with {groups}"))
        })?;
        if !split.fits_wire_format() {
            return Err(CommandError::Conflict(format!(
                "a split allows up to {MAX_SPLIT_GROUPS} groups and a route name of 255 bytes; \
                 change the weights in the configuration"
            )));
        }
        let weights = route.describe(Some(&split));
        let message = match split.weights.is_empty() {
            true => format!("{name} uses its configured weights: {weights}"),
            false => format!("{name} is split {weights}"),
        };
        Ok((split, message))
    }

    /// The groups of `split` on this node. The reset of a route that this node lacks has none.
    ///
    /// # Errors
    /// A phrase to display after this node's name.
    fn groups(&self, split: &Split) -> Result<Vec<Group>, String> {
        let table = RouteTable::of_split_routes(&self.node.config.plan());
        let is_reset = split.weights.is_empty();
        let route = match SplitRoute::by_name(&table).remove(&split.route) {
            Some(route) if is_reset || route.accepts(split) => route,
            None if is_reset => return Ok(Vec::new()),
            _ => {
                return Err("ignores the split, because it configures the route differently".into());
            }
        };
        let issued = self.pool_overrides.splits().remove(&split.route);
        let current = route.weights(issued.as_ref().map(|issued| &issued.split));
        let (next, snapshot) = (route.weights(Some(split)), self.node.config.snapshot());
        let mut groups = Vec::new();
        for (index, name) in route.group_names().into_iter().enumerate() {
            let key = route.groups[index].pool;
            let pool = snapshot.pools().find(|pool| pool.plan().rule == *key);
            let pool = Arc::clone(pool.ok_or("is not running the route yet")?);
            groups.push(Group { name, pool, current: current[index], next: next[index] });
        }
        Ok(groups)
    }
}

/// The names of the groups that have a weight under the split, but no usable backend.
fn unavailable_groups(groups: &[Group]) -> Vec<String> {
    let is_usable =
        |pool: &Pool| pool.snapshot().backends.iter().any(|backend| backend.is_usable());
    let unavailable = groups.iter().filter(|group| group.next > 0 && !is_usable(&group.pool));
    unavailable.map(|group| group.name.clone()).collect()
}

/// The names by which old processes find the pools of `groups`.
fn pool_names<'a>(groups: impl IntoIterator<Item = &'a Group>) -> Vec<String> {
    groups.into_iter().map(|group| group.pool.plan().rule.to_string()).collect()
}
