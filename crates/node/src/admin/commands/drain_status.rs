//! Reports what a drained backend still serves, on this node and in the whole cluster.
//!
//! The pools' counters are cheap to poll, but they miss the connections of pools that a reload has
//! removed. Once they are zero on all nodes, a survey of the open connections confirms the result.

use std::collections::HashSet;
use std::sync::Arc;

use tidegate_admin::api::commands::{BackendId, BackendSelector, CommandError};
use tidegate_admin::api::drain_status::{DrainStatus, NodeDrainStatus};
use tidegate_admin::api_types::MissingNode;
use tidegate_base::common::{BackendSocket, Endpoint};

use super::backend_names::resolve_name;
use super::delivery::OverrideDelivery;
use super::scope::Scope;
use crate::admin::connections::LiveConnections;
use crate::admin::listed_pools::listed_pools;
use crate::lifecycle::upgrade::OldProcesses;
use crate::overrides::resolved_names::equivalent_hostnames;
use crate::peers::peer_calls::{DrainQuery, PeerQuery, Reply};
use crate::state::NodeHandles;

pub(crate) struct DrainMonitor {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) delivery: Arc<OverrideDelivery>,
    pub(crate) old_processes: Arc<OldProcesses>,
    pub(crate) connections: Arc<LiveConnections>,
}

/// The state of a drain according to this node's pools.
struct PoolCounts {
    status: NodeDrainStatus,
    /// The backend's addresses that belong to no other backend or pool. Every connection to them
    /// is therefore subject to the drain.
    exclusive_addresses: HashSet<BackendSocket>,
}

impl DrainMonitor {
    /// Collects the state of the drain from all nodes.
    ///
    /// # Errors
    /// The selector has an unknown rule, route, upstream or backend name.
    pub(crate) async fn cluster_status(
        &self,
        selector: &BackendSelector<BackendId>,
    ) -> Result<DrainStatus, CommandError> {
        let query = self.build_query(selector)?;
        let status = self.query_nodes(query.clone()).await;
        if !status.complete {
            return Ok(status);
        }
        Ok(self.query_nodes(DrainQuery { with_survey: true, ..query }).await)
    }

    /// The state of the drain on this node.
    ///
    /// # Errors
    /// A phrase to display after this node's name.
    pub(crate) async fn local_status(&self, query: &DrainQuery) -> Result<NodeDrainStatus, String> {
        // This also refreshes the counts that the pools inherit from the old processes.
        self.old_processes.confirm_overrides().await?;
        let PoolCounts { mut status, exclusive_addresses } =
            self.count_in_pools(query).ok_or("cannot parse the address of the backend")?;
        if query.with_survey && !exclusive_addresses.is_empty() {
            let surveyed = self.connections.count_connections_to(exclusive_addresses).await;
            status.connections = status.connections.max(surveyed);
        }
        Ok(status)
    }

    fn build_query(
        &self,
        selector: &BackendSelector<BackendId>,
    ) -> Result<DrainQuery, CommandError> {
        let file_plan = self.node.config.plan();
        Scope::from_selector(selector, &file_plan).pools()?;
        let BackendSelector { rule, route, upstream, backend } =
            resolve_name(selector, &file_plan)?;
        let (snapshot, hosts) = (self.node.config.snapshot(), self.node.member_hosts());
        let hostnames = equivalent_hostnames(&snapshot, &backend, &hosts);
        let aliases: HashSet<String> = hostnames.values().map(Endpoint::to_wire).collect();
        let (backend, aliases) = (backend.to_wire(), Vec::from_iter(aliases));
        Ok(DrainQuery { rule, route, upstream, backend, aliases, with_survey: false })
    }

    async fn query_nodes(&self, query: DrainQuery) -> DrainStatus {
        let (mut nodes, mut missing) = (Vec::new(), Vec::new());
        let peer_query = PeerQuery::DrainStatus(query.clone());
        let replies = self.delivery.query_every_node(&peer_query, self.local_status(&query)).await;
        for Reply { node, result } in replies {
            match result {
                Ok(status) => nodes.push(status),
                Err(why) => {
                    missing.push(MissingNode { node: node.to_string(), why: why.to_string() })
                }
            }
        }
        DrainStatus::new(nodes, missing)
    }

    /// Returns `None` if the query has an invalid address.
    fn count_in_pools(&self, query: &DrainQuery) -> Option<PoolCounts> {
        let DrainQuery { rule, route, upstream, backend, aliases, .. } = query.clone();
        let names = aliases.iter().chain([&backend]).map(|name| Endpoint::from_wire(name));
        let names: HashSet<Endpoint> = names.collect::<Option<_>>()?;
        let selector = BackendSelector { rule, route, upstream, backend };
        let (file_plan, snapshot) = (self.node.config.plan(), self.node.config.snapshot());
        // This node's configuration may lack the selected rule.
        let scope = Scope::from_selector(&selector, &file_plan).pools().unwrap_or_default();
        let scope: HashSet<_> = scope.iter().map(|pool| &pool.plan.rule).collect();

        let mut status =
            NodeDrainStatus { node: self.node.name.to_string(), ..NodeDrainStatus::default() };
        let mut addresses: HashSet<_> = names.iter().filter_map(Endpoint::fixed_address).collect();
        let mut other_addresses = HashSet::new();
        for listed in listed_pools(&snapshot) {
            let (pool, name) = (listed.pool, &listed.pool.plan().rule);
            let members = pool.members().into_iter().map(|(_, address)| address);
            if !scope.contains(name) {
                other_addresses.extend(members);
                continue;
            }
            let usage = pool.backend_usage(&names);
            status.has_backend |= !usage.addresses.is_empty();
            status.connections += u64::from(usage.connections);
            if usage.connections > 0 {
                status.busy_pools.push(name.to_string());
            }
            if usage.lacks_drain {
                status.undrained_pools.push(name.to_string());
            }
            let matching: HashSet<_> = usage.addresses.into_iter().collect();
            other_addresses.extend(members.filter(|address| !matching.contains(address)));
            addresses.extend(matching);
        }
        Some(PoolCounts { status, exclusive_addresses: &addresses - &other_addresses })
    }
}
