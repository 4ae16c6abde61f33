//! Implements the admin API for a node. Each request reads the node's current state.

mod backends;
mod bans;
mod limits;
mod members;
mod requests;
mod rules;
mod status;

use std::sync::{Arc, Weak};

use serde_json::value::RawValue;
use tokio::sync::watch;

use super::instance::Node;
use crate::admin::commands::{Command, CommandError};
use crate::admin::connections::AboutConnections;
use crate::admin::event_query::EventQuery;
use crate::admin::limited_clients::{ClientFilter, LimitedClients};
use crate::admin::node_api::{ApiFuture, NodeApi, STOPPED};
use crate::admin::overview::{Overview, Plots};
use crate::admin::shown_config::{ConfigQuery, ShownConfig};
use crate::admin::{View, api_types};
use crate::base::metrics::Sink;
use crate::net::tls::Certificate;

/// A weak reference, so that the admin listener does not keep its node alive.
pub(super) struct AdminView(pub(super) Weak<Node>);

impl AdminView {
    fn read<T: Default>(&self, view: impl FnOnce(&Node) -> T) -> T {
        self.0.upgrade().map(|node| view(&node)).unwrap_or_default()
    }
}

impl NodeApi for AdminView {
    fn status(&self) -> api_types::Status {
        self.read(status::view)
    }

    fn members(&self) -> api_types::Members {
        self.read(members::view)
    }

    fn rules(&self) -> api_types::Rules {
        self.read(rules::view)
    }

    fn backends(&self) -> api_types::Backends {
        self.read(backends::view)
    }

    fn limits(&self) -> api_types::Limits {
        self.read(limits::view)
    }

    fn bans(&self) -> api_types::Bans {
        self.read(bans::view)
    }

    fn limited_clients(&self, filter: ClientFilter) -> ApiFuture<'_, LimitedClients> {
        Box::pin(async move {
            match self.0.upgrade() {
                Some(node) => node.select_limited_clients(&filter).await,
                None => LimitedClients::default(),
            }
        })
    }

    fn config(&self, query: &ConfigQuery) -> Result<ShownConfig, String> {
        match self.0.upgrade() {
            Some(node) => node.shown_config(query),
            None => Err(STOPPED.to_owned()),
        }
    }

    fn view_of_all(&self, view: View) -> ApiFuture<'_, api_types::FromNodes<Box<RawValue>>> {
        Box::pin(async move {
            match self.0.upgrade() {
                Some(node) => node.view_of_all(view).await,
                None => api_types::FromNodes { nodes: Vec::new(), missing: Vec::new() },
            }
        })
    }

    fn peer_links(&self) -> ApiFuture<'_, api_types::PeerLinks> {
        Box::pin(async move {
            match self.0.upgrade() {
                Some(node) => node.peer_links().await,
                None => api_types::PeerLinks::default(),
            }
        })
    }

    fn events<'a>(
        &'a self,
        query: &'a EventQuery,
    ) -> ApiFuture<'a, Result<api_types::Events, String>> {
        Box::pin(async move {
            match self.0.upgrade() {
                Some(node) => node.cluster_events(query).await,
                None => Err(STOPPED.to_owned()),
            }
        })
    }

    fn overviews(&self) -> watch::Receiver<Arc<Overview>> {
        match self.0.upgrade() {
            Some(node) => node.overviews(),
            // The sender is dropped, so subscribers end immediately.
            None => watch::channel(Arc::default()).1,
        }
    }

    fn overview_plots(&self) -> ApiFuture<'_, Plots> {
        Box::pin(async move {
            match self.0.upgrade() {
                Some(node) => node.overview_plots().await,
                None => Plots::new(),
            }
        })
    }

    fn about_connections(
        &self,
        operation: AboutConnections,
        all_nodes: bool,
    ) -> ApiFuture<'_, Result<Box<RawValue>, CommandError>> {
        Box::pin(async move {
            let stopped = || CommandError::Conflict(STOPPED.to_owned());
            let node = self.0.upgrade().ok_or_else(stopped)?;
            match all_nodes {
                false => node.about_connections(&operation, usize::MAX).await,
                true => node.about_connections_everywhere(operation).await,
            }
        })
    }

    fn run_command(&self, command: Command) -> ApiFuture<'_, Result<String, CommandError>> {
        Box::pin(async move {
            match self.0.upgrade() {
                Some(node) => node.run_command(command).await,
                None => Err(CommandError::Conflict(STOPPED.to_owned())),
            }
        })
    }

    fn collect(&self, out: &mut dyn Sink) {
        self.read(|node| node.collect(out));
    }

    fn ready(&self) -> Result<(), Vec<String>> {
        match self.0.upgrade() {
            Some(node) => node.ready(),
            None => Err(vec!["stopped".to_owned()]),
        }
    }

    fn reload(&self) -> Result<u64, String> {
        match self.0.upgrade() {
            Some(node) => node.request_reload(),
            None => Err(STOPPED.to_owned()),
        }
    }

    fn admin_certificate(&self) -> Option<Arc<Certificate>> {
        self.read(|node| node.plan().admin.tls.clone())
    }

    fn admin_token(&self) -> Option<String> {
        // Whether a token is required can only change with a restart.
        let is_required = |node: &Node| node.boot_plan.admin.token.is_some();
        self.read(|node| node.plan().admin.token.clone().filter(|_| is_required(node)))
    }

    fn leave(&self) {
        self.read(|node| node.leave_request.notify_one());
    }
}
