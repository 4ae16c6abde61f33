//! Lists and closes this node's open connections, for the admin API and for peers.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use futures_util::future::join_all;
use serde_json::value::{RawValue, to_raw_value};
use tidegate_admin::api::commands::{BackendSelector, CommandError};
use tidegate_admin::api::connections::{
    Connection, ConnectionFilter, ConnectionOperation, ConnectionQuery, ConnectionSelector,
    Connections, KillResult,
};
use tidegate_base::common::events::EventKind;
use tidegate_base::common::{BackendSocket, Endpoint, time};
use tidegate_cluster::calls::MAX_RESPONSE_SIZE;
use tidegate_proxy::{ConnectionOrder, LiveConnection, MOST_ROWS, SurveyAim, Workers};

use super::commands::resolve_name;
use crate::lifecycle::upgrade::OldProcesses;
use crate::overrides::resolved_names::backend_addresses;
use crate::peers::peer_calls::PeerQuery;
use crate::state::NodeHandles;

const LOG_TARGET: &str = "tidegate::node::connections";

/// Bytes reserved for the envelope around a response.
const ENVELOPE_BYTES: usize = 1024;

/// Finds open connections in the workers and in the old processes.
pub(crate) struct LiveConnections {
    node: Arc<NodeHandles>,
    workers: Arc<Workers>,
    old_processes: Arc<OldProcesses>,
}

impl LiveConnections {
    pub(crate) fn new(
        node: Arc<NodeHandles>,
        workers: Arc<Workers>,
        old_processes: Arc<OldProcesses>,
    ) -> Self {
        LiveConnections { node, workers, old_processes }
    }

    /// Emits the event of an operation that is about to close connections.
    ///
    /// # Errors
    /// The filter is invalid.
    pub(super) fn record_kill(
        &self,
        operation: &ConnectionOperation,
        all_nodes: bool,
    ) -> Result<(), CommandError> {
        let ConnectionOperation::Kill(filter) = operation else { return Ok(()) };
        self.selected_backend(filter)?;
        let ConnectionFilter { id, client, backend, rule } = filter;
        let fields = [("ID", id), ("client", client), ("backend", backend), ("rule", rule)];
        let conditions =
            fields.iter().filter_map(|(name, value)| Some(format!("{name} {}", value.as_ref()?)));
        let selection = Vec::from_iter(conditions).join(" and ");
        let nodes = if all_nodes { "all nodes" } else { &self.node.name.0 };
        let text = format!("the connections with {selection} were closed on {nodes}");
        self.node.events.tell(EventKind::ConnectionsClosed, selection, text);
        Ok(())
    }

    /// Runs the operation on this node. Drops rows as needed to keep the JSON within `max_bytes`.
    ///
    /// # Errors
    /// The filter is invalid.
    pub(crate) async fn run_connection_operation(
        &self,
        operation: &ConnectionOperation,
        max_bytes: usize,
    ) -> Result<Box<RawValue>, CommandError> {
        match &self.with_backend_address(operation.clone())? {
            ConnectionOperation::List(query) => {
                truncated_json(self.list_connections(query).await?, max_bytes)
            }
            ConnectionOperation::Kill(filter) => {
                to_raw_value(&self.kill_connections(filter).await?)
            }
        }
        .map_err(serialization_error)
    }

    /// Runs the operation on this node, with a result that fits into the response to a peer.
    pub(super) async fn respond_to_query(
        &self,
        operation: &ConnectionOperation,
    ) -> Result<Box<RawValue>, String> {
        let result =
            self.run_connection_operation(operation, MAX_RESPONSE_SIZE - ENVELOPE_BYTES).await;
        result.map_err(|rejection| rejection.message().into_owned())
    }

    /// Runs the operation on every node.
    ///
    /// # Errors
    /// The filter is invalid, or the response cannot be serialized.
    pub(super) async fn run_connection_operation_on_all_nodes(
        &self,
        operation: ConnectionOperation,
    ) -> Result<Box<RawValue>, CommandError> {
        let operation = self.with_backend_address(operation)?;
        let local = self.respond_to_query(&operation).await;
        let responses = self
            .node
            .peers
            .query_all::<Box<RawValue>>(&PeerQuery::Connections(operation), local)
            .await;
        to_raw_value(&responses).map_err(serialization_error)
    }

    /// Replaces a backend's name with its address, because peers and old processes may have another
    /// configuration.
    fn with_backend_address(
        &self,
        mut operation: ConnectionOperation,
    ) -> Result<ConnectionOperation, CommandError> {
        let filter = match &mut operation {
            ConnectionOperation::List(query) => &mut query.filter,
            ConnectionOperation::Kill(filter) => filter,
        };
        filter.backend = self.selected_backend(filter)?.map(|backend| backend.to_string());
        Ok(operation)
    }

    /// The backend that `filter` selects, if any. A backend's name is replaced with its configured
    /// address.
    fn selected_backend(
        &self,
        filter: &ConnectionFilter,
    ) -> Result<Option<Endpoint>, CommandError> {
        let Some(backend) = filter.to_selector()?.backend else { return Ok(None) };
        let selector =
            BackendSelector { rule: filter.rule.clone(), route: None, upstream: None, backend };
        Ok(Some(resolve_name(&selector, &self.node.config.plan())?.backend))
    }

    /// Lists the connections that match `query`.
    pub(crate) async fn list_connections(
        &self,
        query: &ConnectionQuery,
    ) -> Result<Connections, CommandError> {
        let action = SurveyAim::List(query.sort, query.limit);
        let old_processes = &self.old_processes;
        let (survey, old_lists) = tokio::join!(
            self.workers.survey(self.to_proxy_filter(&query.filter)?, action),
            old_processes.run_connection_operation(ConnectionOperation::List(query.clone()))
        );
        let now_ms = time::unix_ms();
        let connections: Vec<_> = survey
            .connections
            .into_iter()
            .map(|connection| api_connection(connection, now_ms))
            .collect();
        let list = Connections {
            live: self.workers.live() + self.workers.kernel_flows(),
            total: survey.matched,
            more: survey.matched > connections.len() as u64,
            unasked: survey.unasked,
            connections,
            ..Connections::default()
        };
        let mut list = old_lists.into_iter().fold(list, |list, old| merge_lists(list, old, query));
        self.add_backend_names(&mut list);
        Ok(list)
    }

    /// Counts the client connections that use one of `addresses`, in this process and the old ones.
    /// Connections that do not report in time are not counted.
    pub(crate) async fn count_connections_to(&self, addresses: HashSet<BackendSocket>) -> u64 {
        let sort = ConnectionOrder::default();
        let mut old_lists = Vec::new();
        for address in &addresses {
            let filter =
                ConnectionFilter { backend: Some(address.to_string()), ..Default::default() };
            let operation = ConnectionOperation::List(ConnectionQuery { filter, sort, limit: 0 });
            old_lists.push(self.old_processes.run_connection_operation::<Connections>(operation));
        }
        let backends = Some(Vec::from_iter(addresses));
        let filter = tidegate_proxy::ConnectionFilter { backends, ..Default::default() };
        let (survey, old_lists) = tokio::join!(
            self.workers.survey(filter, SurveyAim::List(sort, 0)),
            join_all(old_lists)
        );
        let old_lists = old_lists.into_iter().flatten().flatten();
        survey.matched + old_lists.map(|list| list.total).sum::<u64>()
    }

    /// Names the backends in `list`. If a rule has several names for an address, the first is used.
    fn add_backend_names(&self, list: &mut Connections) {
        let mut unnamed: HashMap<&str, HashSet<&String>> = HashMap::new();
        for connection in &list.connections {
            unnamed.entry(&connection.rule).or_default().extend(&connection.backends);
        }
        let snapshot = self.node.config.snapshot();
        for rule in &snapshot.rules {
            let Some(addresses) = unnamed.get_mut(&*rule.plan.name.0) else { continue };
            for backend in rule.pools().flat_map(|pool| pool.snapshot().backends) {
                let (Some(name), Some(address)) = (backend.label, backend.address) else {
                    continue;
                };
                let address = address.to_string();
                if addresses.remove(&address) {
                    let names = list.backend_names.entry(rule.plan.name.to_string()).or_default();
                    names.insert(address, name.to_string());
                }
            }
        }
    }

    /// Closes the connections that match `filter`. The result also counts, as `unasked`, the
    /// connections that could not be inspected in time.
    async fn kill_connections(
        &self,
        filter: &ConnectionFilter,
    ) -> Result<KillResult, CommandError> {
        let proxy_filter = self.to_proxy_filter(filter)?;
        let old_processes = &self.old_processes;
        let (survey, old_results) = tokio::join!(
            self.workers.survey(proxy_filter, SurveyAim::Kill),
            old_processes.run_connection_operation(ConnectionOperation::Kill(filter.clone()))
        );
        let (mut killed, mut unasked) = (survey.matched, survey.unasked);
        for result in old_results {
            let old = result.unwrap_or_else(|unasked| KillResult { killed: 0, unasked });
            (killed, unasked) = (killed + old.killed, unasked + old.unasked);
        }
        let filter_json = serde_json::to_string(filter).unwrap_or_default();
        tracing::info!(target: LOG_TARGET, killed, unasked, filter = filter_json, "connections closed by an operator");
        Ok(KillResult { killed, unasked })
    }

    /// Parses an admin API filter into the workers' form, with a backend name replaced by its
    /// addresses.
    fn to_proxy_filter(
        &self,
        filter: &ConnectionFilter,
    ) -> Result<tidegate_proxy::ConnectionFilter, CommandError> {
        let ConnectionSelector { id, client, rule, .. } = filter.to_selector()?;
        let backends = self
            .selected_backend(filter)?
            .map(|backend| backend_addresses(&self.node.config.snapshot(), &backend));
        Ok(tidegate_proxy::ConnectionFilter { id, client, backends, rule })
    }
}

/// Adds the connections of an old process to `list`. The error is the number of connections in a
/// process that did not reply.
fn merge_lists(
    mut list: Connections,
    old: Result<Connections, u64>,
    query: &ConnectionQuery,
) -> Connections {
    let old =
        old.unwrap_or_else(|live| Connections { live, unasked: live, ..Connections::default() });
    let rank = |connection: &Connection| match query.sort {
        ConnectionOrder::Bytes => connection.bytes_up as f64 + connection.bytes_down as f64,
        ConnectionOrder::Upload => connection.bytes_up as f64,
        ConnectionOrder::Download => connection.bytes_down as f64,
        ConnectionOrder::Oldest => connection.age_s,
        ConnectionOrder::Newest => -connection.age_s,
        ConnectionOrder::Idle => connection.idle_s.unwrap_or(0.0),
    };
    list.connections.extend(old.connections);
    list.connections.sort_by(|a, b| rank(b).total_cmp(&rank(a)));
    list.connections.truncate(query.limit.min(MOST_ROWS));
    (list.live, list.total) = (list.live + old.live, list.total + old.total);
    list.unasked += old.unasked;
    list.more = list.total > list.connections.len() as u64;
    list
}

/// Serializes `view` with as many connections as fit in `max_bytes`.
fn truncated_json(mut view: Connections, max_bytes: usize) -> serde_json::Result<Box<RawValue>> {
    loop {
        let json = to_raw_value(&view)?;
        let (length, rows) = (json.get().len(), view.connections.len());
        if length <= max_bytes || rows == 0 {
            return Ok(json);
        }
        view.more = true;
        // Estimate how many rows fit, and drop at least one so that the loop ends.
        view.connections.truncate((rows - 1).min(rows * max_bytes / length));
    }
}

/// Serializing the API types is not expected to fail.
fn serialization_error(error: serde_json::Error) -> CommandError {
    CommandError::Conflict(format!("cannot serialize the response as JSON: {error}"))
}

fn api_connection(connection: LiveConnection, now_ms: u64) -> Connection {
    let since = now_ms.saturating_sub(connection.age.as_millis() as u64);
    Connection {
        id: connection.id.to_string(),
        client: connection.client.to_string(),
        listener: connection.listener.to_string(),
        rule: connection.rule.to_string(),
        backends: connection.backends.iter().map(ToString::to_string).collect(),
        protocol: connection.protocol.label().to_owned(),
        forwarding: connection.is_kernel.then(|| "kernel".to_owned()),
        state: connection.activity.label().to_owned(),
        since: time::rfc3339(since),
        age_s: connection.age.as_secs_f64(),
        idle_s: connection.idle.map(|idle| idle.as_secs_f64()),
        requests: connection.requests.map(|requests| requests as u64),
        bytes_up: connection.up,
        bytes_down: connection.down,
        tls_version: connection.tls.map(str::to_owned),
        server_name: connection.server_name.map(Into::into),
        identity: connection.identity.map(Into::into),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_response_is_truncated_and_marked() {
        let connections = vec![Connection::default(); 1000];
        let view = Connections { total: 1000, connections, ..Connections::default() };
        let complete = truncated_json(view.clone(), usize::MAX).unwrap();
        let read = |json: &RawValue| serde_json::from_str::<Connections>(json.get()).unwrap();
        assert_eq!(read(&complete), view);
        let half = truncated_json(view.clone(), complete.get().len() / 2).unwrap();
        assert!(half.get().len() <= complete.get().len() / 2);
        let half = read(&half);
        assert!((490..=500).contains(&half.connections.len()), "{}", half.connections.len());
        assert!(half.more && half.total == 1000);
        assert!(read(&truncated_json(view, 1).unwrap()).connections.is_empty());
    }
}
