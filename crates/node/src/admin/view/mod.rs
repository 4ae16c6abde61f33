//! Implements the admin API for a node. Each request reads the node's current state.

mod backends;
mod bans;
mod cache;
mod certificates;
mod handlers;
mod limits;
mod members;
mod problems;
mod requests;
mod rules;
mod status;

use std::net::IpAddr;
use std::sync::{Arc, Weak};

pub(crate) use cache::cache_stats;
pub(crate) use limits::view as limits_view;
pub(crate) use problems::current_problems;
use serde_json::value::RawValue;
pub(crate) use status::view as status_view;
use tidegate_admin::api::commands::CommandError;
use tidegate_admin::api::event_query::EventQuery;
use tidegate_admin::node_api::{ApiFuture, ChangeKind, ChangePermit, NODE_STOPPED, NodeApi};
use tidegate_admin::operations::{Handler, Handlers, Reply};
use tidegate_admin::overview::aggregate::LocalViews;
use tidegate_admin::overview::{Overview, SeriesByName};
use tidegate_admin::{View, api_types};
use tidegate_base::common::metrics::Sink;
use tidegate_net::tls::Certificate;
use tokio::sync::watch;

use super::serve::Serve;
use crate::instance::Node;

/// This node's part of the overview.
pub(super) fn local_views(node: &Node) -> LocalViews {
    LocalViews {
        status: status::view(node),
        members: members::view(node),
        rules: rules::view(node),
        backends: backends::view(node),
        limits: limits::view(node),
        bans: bans::view(node),
        acme: certificates::acme_view(node),
    }
}

/// A weak reference, so that the admin listener does not keep its node alive.
pub(crate) struct AdminView(pub(crate) Weak<Node>);

impl AdminView {
    /// Calls `view` with the node, or returns the default value if the node has been dropped.
    fn with_node<T: Default>(&self, view: impl FnOnce(&Node) -> T) -> T {
        self.0.upgrade().map(|node| view(&node)).unwrap_or_default()
    }
}

impl Handlers for AdminView {}

impl<O: Serve> Handler<O> for AdminView {
    fn handle(&self, request: O::Request) -> ApiFuture<'_, Reply<O>> {
        match self.0.upgrade() {
            Some(node) => O::serve(node, request),
            None => Box::pin(async { Err(CommandError::Conflict(NODE_STOPPED.to_owned())) }),
        }
    }
}

impl NodeApi for AdminView {
    fn view_all_nodes(&self, view: View) -> ApiFuture<'_, api_types::NodeResponses<Box<RawValue>>> {
        Box::pin(async move {
            match self.0.upgrade() {
                Some(node) => node.view_all_nodes(view).await,
                None => api_types::NodeResponses { nodes: Vec::new(), missing: Vec::new() },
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

    fn collect_metrics(&self, out: &mut dyn Sink) {
        self.with_node(|node| node.collect_metrics(out));
    }

    fn check_ready(&self) -> Result<(), Vec<String>> {
        match self.0.upgrade() {
            Some(node) => node.check_ready(),
            None => Err(vec!["stopped".to_owned()]),
        }
    }

    fn admin_certificate(&self) -> Option<Arc<Certificate>> {
        self.with_node(|node| node.plan().admin.tls.clone())
    }

    fn is_token_file_unusable(&self) -> bool {
        self.with_node(|node| {
            // Only a failed reload justifies reading the file for an unauthenticated client.
            let has_file_error = node.certificates_error.lock().is_some();
            has_file_error && node.plan().admin.is_token_file_unusable()
        })
    }

    fn read_token(&self) -> Option<String> {
        self.with_node(|node| node.plan().admin.read_token.clone())
    }

    fn record_auth_failure(&self, client: IpAddr, has_token: bool) {
        let now = tidegate_base::common::time::now();
        self.with_node(|node| node.auth_failures.lock().record(now, client, has_token));
    }

    fn admin_token(&self) -> Option<String> {
        // Whether a token is required can only change with a restart.
        self.with_node(|node| {
            let is_required = node.boot_plan.admin.token.is_some();
            if is_required { node.plan().admin.token.clone() } else { None }
        })
    }
}
