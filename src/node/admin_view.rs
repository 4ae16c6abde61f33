//! Implements the admin API for a node. Each request reads the node's current state.

mod backends;
mod bans;
mod cache;
mod certificates;
mod limits;
mod members;
mod problems;
mod requests;
mod rules;
mod status;

use std::sync::{Arc, Weak};
use std::time::Duration;

use serde_json::value::RawValue;
use tokio::sync::watch;

use super::instance::Node;
use crate::admin::commands::{Command, CommandError};
use crate::admin::connections::ConnectionOperation;
use crate::admin::event_query::EventQuery;
use crate::admin::explain_query::ExplainQuery;
use crate::admin::key_usage::{KeyAction, KeyRequest, KeyUsage};
use crate::admin::limited_clients::{ClientFilter, LimitedClients};
use crate::admin::node_api::{ApiFuture, ChangeKind, ChangePermit, NODE_STOPPED, NodeApi};
use crate::admin::overview::{Overview, SeriesByName};
use crate::admin::purge::PurgeResult;
use crate::admin::running_config::{ConfigQuery, RunningConfig};
use crate::admin::shared_config::{ApplyReport, ChangeOptions, ConfigChange, ConfigHistory};
use crate::admin::{View, api_types};
use crate::base::metrics::Sink;
use crate::cache::Purge;
use crate::net::tls::Certificate;

pub(super) use cache::cache_stats;
pub(super) use certificates::acme_view;
pub(super) use problems::current_problems;

/// A weak reference, so that the admin listener does not keep its node alive.
pub(super) struct AdminView(pub(super) Weak<Node>);

impl AdminView {
    /// Calls `view` with the node, or returns the default value if the node has been dropped.
    fn with_node<T: Default>(&self, view: impl FnOnce(&Node) -> T) -> T {
        self.0.upgrade().map(|node| view(&node)).unwrap_or_default()
    }
}

impl NodeApi for AdminView {
    fn status(&self) -> api_types::Status {
        self.with_node(status::view)
    }

    fn members(&self) -> api_types::Members {
        self.with_node(members::view)
    }

    fn rules(&self) -> api_types::Rules {
        self.with_node(rules::view)
    }

    fn backends(&self) -> api_types::Backends {
        self.with_node(backends::view)
    }

    fn limits(&self) -> api_types::Limits {
        self.with_node(limits::view)
    }

    fn bans(&self) -> api_types::Bans {
        self.with_node(bans::view)
    }

    fn floating_ips(&self) -> api_types::FloatingIps {
        self.with_node(|node| node.services.floating_ips.view())
    }

    fn certificates(&self) -> api_types::Certificates {
        self.with_node(certificates::view)
    }

    fn limited_clients(&self, filter: ClientFilter) -> ApiFuture<'_, LimitedClients> {
        Box::pin(async move {
            match self.0.upgrade() {
                Some(node) => node.select_limited_clients(&filter).await,
                None => LimitedClients::default(),
            }
        })
    }

    fn explain_cache(
        &self,
        query: ExplainQuery,
        all_nodes: bool,
    ) -> ApiFuture<'_, Result<Box<RawValue>, CommandError>> {
        Box::pin(async move {
            let stopped = || CommandError::Conflict(NODE_STOPPED.to_owned());
            self.0.upgrade().ok_or_else(stopped)?.explain_cache(query, all_nodes).await
        })
    }

    fn config(&self, query: &ConfigQuery) -> Result<RunningConfig, String> {
        match self.0.upgrade() {
            Some(node) => node.running_config(query),
            None => Err(NODE_STOPPED.to_owned()),
        }
    }

    fn view_all_nodes(&self, view: View) -> ApiFuture<'_, api_types::NodeResponses<Box<RawValue>>> {
        Box::pin(async move {
            match self.0.upgrade() {
                Some(node) => node.view_all_nodes(view).await,
                None => api_types::NodeResponses { nodes: Vec::new(), missing: Vec::new() },
            }
        })
    }

    fn probe_peers(&self) -> ApiFuture<'_, api_types::PeerLinks> {
        Box::pin(async move {
            match self.0.upgrade() {
                Some(node) => node.probe_peers().await,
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
                None => Err(NODE_STOPPED.to_owned()),
            }
        })
    }

    fn subscribe_overview(&self) -> watch::Receiver<Arc<Overview>> {
        match self.0.upgrade() {
            Some(node) => node.subscribe_overview(),
            // The sender is dropped, so subscribers end immediately.
            None => watch::channel(Arc::default()).1,
        }
    }

    fn overview_series(&self) -> ApiFuture<'_, SeriesByName> {
        Box::pin(async move {
            match self.0.upgrade() {
                Some(node) => node.overview_series().await,
                None => SeriesByName::new(),
            }
        })
    }

    fn run_connection_operation(
        &self,
        operation: ConnectionOperation,
        all_nodes: bool,
    ) -> ApiFuture<'_, Result<Box<RawValue>, CommandError>> {
        Box::pin(async move {
            let stopped = || CommandError::Conflict(NODE_STOPPED.to_owned());
            let node = self.0.upgrade().ok_or_else(stopped)?;
            match all_nodes {
                false => node.run_connection_operation(&operation, usize::MAX).await,
                true => node.run_connection_operation_on_all_nodes(operation).await,
            }
        })
    }

    fn admit_change(&self, kind: ChangeKind) -> ApiFuture<'_, Result<ChangePermit, CommandError>> {
        Box::pin(async move {
            let stopped = || CommandError::Conflict(NODE_STOPPED.to_owned());
            self.0
                .upgrade()
                .ok_or_else(stopped)?
                .admit_change(kind)
                .await
                .map_err(CommandError::Conflict)
        })
    }

    fn run_command(&self, command: Command) -> ApiFuture<'_, Result<String, CommandError>> {
        Box::pin(async move {
            match self.0.upgrade() {
                Some(node) => node.run_command(command).await,
                None => Err(CommandError::Conflict(NODE_STOPPED.to_owned())),
            }
        })
    }

    fn key_usage(
        &self,
        request: KeyRequest,
        action: KeyAction,
    ) -> ApiFuture<'_, Result<KeyUsage, CommandError>> {
        Box::pin(async move {
            match self.0.upgrade() {
                Some(node) => node.key_usage(&request, action).await,
                None => Err(CommandError::Conflict(NODE_STOPPED.to_owned())),
            }
        })
    }

    fn purge(
        &self,
        purges: Vec<Purge>,
    ) -> ApiFuture<'_, Result<api_types::NodeResponses<PurgeResult>, CommandError>> {
        Box::pin(async move {
            match self.0.upgrade() {
                Some(node) => Ok(super::purges::purge(&node, purges).await),
                None => Err(CommandError::Conflict(NODE_STOPPED.to_owned())),
            }
        })
    }

    fn change_config(
        &self,
        change: ConfigChange,
        options: ChangeOptions,
    ) -> ApiFuture<'_, Result<ApplyReport, CommandError>> {
        Box::pin(async move {
            let stopped = || CommandError::Conflict(NODE_STOPPED.to_owned());
            super::shared_config::change_shared_config(
                self.0.upgrade().ok_or_else(stopped)?,
                change,
                options,
            )
            .await
        })
    }

    fn config_history(&self) -> Result<ConfigHistory, CommandError> {
        let stopped = || CommandError::Conflict(NODE_STOPPED.to_owned());
        super::shared_config::config_history(&*self.0.upgrade().ok_or_else(stopped)?)
    }

    fn collect_metrics(&self, out: &mut dyn Sink) {
        self.with_node(|node| node.collect_metrics(out));
    }

    fn check_ready(&self) -> Result<(), Vec<String>> {
        match self.0.upgrade() {
            Some(node) => node.check_ready(),
            None => Err(vec!["stopped".to_owned()]),
        }
    }

    fn reload(&self) -> Result<u64, String> {
        match self.0.upgrade() {
            Some(node) => node.request_reload(),
            None => Err(NODE_STOPPED.to_owned()),
        }
    }

    fn upgrade(
        &self,
        timeout: Duration,
    ) -> ApiFuture<'_, Result<api_types::Upgraded, CommandError>> {
        Box::pin(async move {
            let node =
                self.0.upgrade().ok_or_else(|| CommandError::Conflict(NODE_STOPPED.to_owned()))?;
            node.request_upgrade(timeout).await.map_err(CommandError::Conflict)
        })
    }

    fn admin_certificate(&self) -> Option<Arc<Certificate>> {
        self.with_node(|node| node.plan().admin.tls.clone())
    }

    fn admin_token(&self) -> Option<String> {
        // Whether a token is required can only change with a restart.
        let is_required = |node: &Node| node.boot_plan.admin.token.is_some();
        self.with_node(|node| node.plan().admin.token.clone().filter(|_| is_required(node)))
    }

    fn leave(&self) {
        self.with_node(|node| node.leave_request.notify_one());
    }
}
