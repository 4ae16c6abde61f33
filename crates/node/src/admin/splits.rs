//! The node's side of `tidegate split`: lists and issues splits, and confirms them to peers.

use std::sync::Arc;
use std::time::Duration;

use tidegate_admin::api::commands::CommandError;
use tidegate_admin::api::splits::{SplitGroup, SplitRequest, Splits};
use tidegate_admin::api_types::MissingNode;
use tidegate_base::common::events::EventKind;
use tidegate_base::common::{RuleName, time};
use tidegate_cluster::overrides::{MAX_SPLIT_GROUPS, Overrides, Split};

use super::commands::{OverrideDelivery, persistence_warning};
use crate::change::route_table::RouteTable;
use crate::change::snapshots::SnapshotPublisher;
use crate::lifecycle::upgrade::OldProcesses;
use crate::overrides::pools::PoolOverrides;
use crate::overrides::split_overrides::SplitRoute;
use crate::peers::peer_calls::PeerQuery;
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

impl SplitCommands {
    /// Waits until this node has applied `weights` to `route`. They are empty for a reset.
    ///
    /// # Errors
    /// A phrase to display after this node's name.
    pub(crate) async fn confirm_split(&self, route: &str, weights: &[u16]) -> Result<(), String> {
        let name = RuleName::from(route);
        let current = || self.pool_overrides.splits().remove(&name).map(|issued| issued.split);
        let applied = async {
            while current().map(|split| split.weights).unwrap_or_default() != weights {
                tokio::time::sleep(CONFIRM_INTERVAL).await;
            }
            self.snapshots.apply_overrides().await;
        };
        if tokio::time::timeout(CONFIRM_TIMEOUT, applied).await.is_err() {
            return Err("has not applied the split yet".to_owned());
        }
        let table = RouteTable::of_split_routes(&self.node.config.plan());
        let Some(split) = current() else { return Ok(()) };
        let route = SplitRoute::all(&table)
            .into_iter()
            .find(|route| route.name == name && route.accepts(&split));
        let route =
            route.ok_or("ignores the split, because it configures the route differently")?;
        let (available, unavailable) = self.groups_by_availability(&route, &split);
        match available.is_empty() {
            true => Err(format!(
                "rejects all clients of the route, because it has no available backend in group {}",
                unavailable.join(", ")
            )),
            false => Ok(()),
        }
    }

    pub(super) fn list_splits(&self, name: Option<&str>) -> Result<Splits, CommandError> {
        let (table, splits) =
            (RouteTable::of_split_routes(&self.node.config.plan()), self.pool_overrides.splits());
        let routes = match name {
            Some(name) => select_routes(&table, name)?,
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
        if !split.fits_wire_format() {
            return Err(CommandError::Conflict(format!(
                "a split allows up to {MAX_SPLIT_GROUPS} groups and a route name of 255 bytes; \
                 change the weights in the configuration"
            )));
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
        Ok(message + &self.delivery.absence_warnings())
    }

    async fn unconfirmed_nodes(&self, split: Split) -> Vec<MissingNode> {
        let local = self.confirm_split(&split.route.0, &split.weights).await.map(|()| true);
        let query = PeerQuery::Split { route: split.route.to_string(), weights: split.weights };
        self.node.peers.query_all::<bool>(&query, local).await.missing
    }

    /// Validates `request`, and returns its split and a description of the effect.
    fn plan_split(&self, request: &SplitRequest) -> Result<(Split, String), CommandError> {
        let (table, name) = (
            RouteTable::of_split_routes(&self.node.config.plan()),
            RuleName::from(request.route.as_str()),
        );
        let routes = match select_routes(&table, &request.route) {
            // A split can be reset even after its route has been removed from the configuration.
            Err(_) if request.reset && self.pool_overrides.splits().contains_key(&name) => {
                return Ok((Split::reset(name.clone()), format!("the split of {name} is removed")));
            }
            routes => routes?,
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
        let weights = route.describe(Some(&split));
        let mut message = match split.weights.is_empty() {
            true => format!("{name} uses its configured weights: {weights}"),
            false => format!("{name} is split {weights}"),
        };
        let (available, unavailable) = self.groups_by_availability(route, &split);
        if !unavailable.is_empty() {
            let problem = format!("no backend is available in group {}", unavailable.join(", "));
            if available.is_empty() && !request.force {
                return Err(CommandError::Conflict(format!(
                    "{problem}, so clients of {name} would be rejected; add `--force` to proceed"
                )));
            }
            message += &format!("; {problem}");
        }
        Ok((split, message))
    }

    /// The names of the groups with a weight under `split`: those with a usable backend, and the rest.
    fn groups_by_availability(
        &self,
        route: &SplitRoute<'_>,
        split: &Split,
    ) -> (Vec<String>, Vec<String>) {
        let snapshot = self.node.config.snapshot();
        let rules = snapshot.rules.iter().filter(|rule| *rule.plan.name.0 == *route.rule_name());
        let running = rules.flat_map(|rule| &rule.http).flat_map(|http| http.routes());
        let pools = running
            .filter(|running| *running.name == *route.route_name())
            .flat_map(|running| &running.parts.pools);
        let groups = route.group_names().into_iter().zip(route.weights(Some(split))).zip(pools);
        let (mut available, mut unavailable) = (Vec::new(), Vec::new());
        for ((name, _), pool) in groups.filter(|((_, weight), _)| *weight > 0) {
            match pool.snapshot().backends.iter().any(|backend| backend.is_usable()) {
                true => available.push(name),
                false => unavailable.push(name),
            }
        }
        (available, unavailable)
    }
}

/// The routes with several groups that `name`, a rule or `rule/route`, selects. There is at least one.
fn select_routes<'a>(
    table: &'a RouteTable,
    name: &str,
) -> Result<Vec<SplitRoute<'a>>, CommandError> {
    let mut routes = SplitRoute::all(table);
    routes.retain(|route| *route.name.0 == *name || route.rule_name() == name);
    if routes.is_empty() {
        return Err(CommandError::NotFound(format!(
            "`{name}` is not a route with several `groups`; list those with `tidegate split`"
        )));
    }
    Ok(routes)
}
