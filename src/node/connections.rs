//! Lists and closes this node's open connections, for the admin API and for peers.

use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::value::{RawValue, to_raw_value};

use super::instance::Node;
use super::peer_calls::Query;
use crate::admin::commands::CommandError;
use crate::admin::connections::{
    AboutConnections, Connection, ConnectionFilter, ConnectionQuery, ConnectionSelector,
    Connections, Killed,
};
use crate::base::{Endpoint, time};
use crate::proxy::{self, LiveConnection, SurveyAim};

impl Node {
    /// Handles the request on this node. Drops rows as needed to keep the JSON within `max` bytes.
    ///
    /// # Errors
    /// The filter is invalid.
    pub(super) async fn about_connections(
        &self,
        request: &AboutConnections,
        max: usize,
    ) -> Result<Box<RawValue>, CommandError> {
        match request {
            AboutConnections::List(query) => truncated_json(self.connections(query).await?, max),
            AboutConnections::Kill(filter) => to_raw_value(&self.kill_connections(filter).await?),
        }
        .map_err(serialization_error)
    }

    /// Handles the request on every node.
    ///
    /// # Errors
    /// The response cannot be serialized.
    pub(super) async fn about_connections_everywhere(
        self: &Arc<Self>,
        request: AboutConnections,
    ) -> Result<Box<RawValue>, CommandError> {
        let all = self.query_all::<Box<RawValue>>(&Query::Connections(request)).await;
        to_raw_value(&all).map_err(serialization_error)
    }

    /// Lists the connections that match `query`.
    async fn connections(&self, query: &ConnectionQuery) -> Result<Connections, CommandError> {
        let aim = SurveyAim::List(query.sort, query.limit);
        let found = self.workers.survey(self.selected(&query.filter)?, aim).await;
        let now_ms = time::unix_ms();
        let connections: Vec<_> =
            found.connections.into_iter().map(|one| api_connection(one, now_ms)).collect();
        Ok(Connections {
            live: self.workers.live(),
            total: found.matched,
            more: found.matched > connections.len() as u64,
            unasked: found.unasked,
            connections,
        })
    }

    /// Closes the connections that match `filter`.
    async fn kill_connections(&self, filter: &ConnectionFilter) -> Result<Killed, CommandError> {
        let selected = self.selected(filter)?;
        let found = self.workers.survey(selected, SurveyAim::Kill).await;
        let (killed, unasked) = (found.matched, found.unasked);
        let named = serde_json::to_string(filter).unwrap_or_default();
        tracing::info!(killed, unasked, filter = named, "connections closed by an operator");
        Ok(Killed { killed, unasked })
    }

    fn selected(&self, filter: &ConnectionFilter) -> Result<proxy::ConnectionFilter, CommandError> {
        let ConnectionSelector { id, client, backend, rule } = filter.read()?;
        let backends = backend.map(|backend| self.addresses(&backend));
        Ok(proxy::ConnectionFilter { id, client, backends, rule })
    }

    /// A backend's addresses: the literal address, even if it is no longer configured, or the
    /// current addresses of its hostname.
    fn addresses(&self, backend: &Endpoint) -> Vec<SocketAddr> {
        if let Some(address) = backend.literal() {
            return vec![address];
        }
        let snapshot = self.snapshot.current();
        let pools = snapshot.rules.iter().flat_map(|rule| rule.pools());
        let backends = pools.flat_map(|pool| pool.snapshot().backends);
        backends.filter(|of| of.name == *backend).filter_map(|of| Some(of.address?.0)).collect()
    }
}

/// Serializes `view` with as many connections as fit in `max` bytes.
fn truncated_json(mut view: Connections, max: usize) -> serde_json::Result<Box<RawValue>> {
    loop {
        let json = to_raw_value(&view)?;
        let (length, rows) = (json.get().len(), view.connections.len());
        if length <= max || rows == 0 {
            return Ok(json);
        }
        view.more = true;
        view.connections.truncate((rows - 1).min(rows * max / length));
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
        let whole = truncated_json(view.clone(), usize::MAX).unwrap();
        let read = |json: &RawValue| serde_json::from_str::<Connections>(json.get()).unwrap();
        assert_eq!(read(&whole), view);
        let half = truncated_json(view.clone(), whole.get().len() / 2).unwrap();
        assert!(half.get().len() <= whole.get().len() / 2);
        let half = read(&half);
        assert!((490..=500).contains(&half.connections.len()), "{}", half.connections.len());
        assert!(half.more && half.total == 1000);
        assert!(read(&truncated_json(view, 1).unwrap()).connections.is_empty());
    }
}
