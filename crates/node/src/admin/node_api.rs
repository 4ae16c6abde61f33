//! Implements the admin server's interface to a node.

use std::net::IpAddr;
use std::sync::{Arc, Weak};

use serde_json::value::RawValue;
use tidegate_admin::api::commands::CommandError;
use tidegate_admin::api::event_query::EventQuery;
use tidegate_admin::node_api::{
    ApiFuture, ChangeKind, ChangePermit, NODE_STOPPED, NodeApi, TokenFile,
};
use tidegate_admin::operations::{Handler, Handlers, Reply};
use tidegate_admin::overview::{Overview, SeriesByName};
use tidegate_admin::{View, api_types};
use tidegate_base::auth::api_keys::KeyHash;
use tidegate_base::common::file::source_path::SourcePath;
use tidegate_base::common::metrics::Sink;
use tidegate_credentials::Token;
use tidegate_net::tls::Certificate;
use tokio::sync::watch;

use super::change_records::run_recorded;
use super::handlers::{AdminApi, Serve};
use crate::peers::peer_calls::PeerQuery;

/// A weak reference, so that the admin listener does not keep its node alive.
pub(crate) struct AdminView(pub(crate) Weak<AdminApi>);

impl AdminView {
    /// Calls `view` with the API, or returns the default value if the node has been dropped.
    fn with_api<T: Default>(&self, view: impl FnOnce(&AdminApi) -> T) -> T {
        self.0.upgrade().map(|api| view(&api)).unwrap_or_default()
    }

    /// Reads a view of this node for a query of all nodes.
    pub(super) async fn read(&self, view: View) -> Result<Box<RawValue>, String> {
        view.read(self).await.map_err(|error| error.message().into_owned())
    }
}

impl Handlers for AdminView {}

impl<O: Serve> Handler<O> for AdminView {
    fn handle(&self, request: O::Request) -> ApiFuture<'_, Reply<O>> {
        match self.0.upgrade() {
            Some(api) => Box::pin(async move {
                let (events, history) = (api.node.events.clone(), api.history.clone());
                run_recorded(O::ID, &events, &history, O::serve(api, request)).await
            }),
            None => Box::pin(async { Err(CommandError::Conflict(NODE_STOPPED.to_owned())) }),
        }
    }
}

impl NodeApi for AdminView {
    fn view_all_nodes(&self, view: View) -> ApiFuture<'_, api_types::NodeResponses<Box<RawValue>>> {
        Box::pin(async move {
            match self.0.upgrade() {
                Some(api) => {
                    api.node.peers.query_all(&PeerQuery::View(view), self.read(view).await).await
                }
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
                Some(api) => api.event_feed.cluster_events(query).await,
                None => Err(NODE_STOPPED.to_owned()),
            }
        })
    }

    fn subscribe_overview(&self) -> watch::Receiver<Arc<Overview>> {
        match self.0.upgrade() {
            Some(api) => api.overview.subscribe_overview(),
            // The sender is dropped, so subscribers end immediately.
            None => watch::channel(Arc::default()).1,
        }
    }

    fn overview_series(&self) -> ApiFuture<'_, SeriesByName> {
        Box::pin(async move {
            match self.0.upgrade() {
                Some(api) => api.overview.overview_series().await,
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
                .gate
                .admit_change(kind)
                .await
                .map_err(CommandError::Conflict)
        })
    }

    fn collect_metrics(&self, out: &mut dyn Sink) {
        self.with_api(|api| api.metrics.collect_metrics(out));
    }

    fn check_ready(&self) -> Result<(), Vec<String>> {
        match self.0.upgrade() {
            Some(api) => api.readiness.check_ready(),
            None => Err(vec!["stopped".to_owned()]),
        }
    }

    fn unknown_topics(&self) -> Vec<String> {
        self.with_api(|api| api.node.topics.lock().unknown())
    }

    fn admin_certificate(&self) -> Option<Arc<Certificate>> {
        self.with_api(|api| api.node.config.plan().admin.tls.clone())
    }

    fn read_token(&self) -> TokenFile {
        self.with_api(|api| {
            let plan = api.node.config.plan();
            token_file(&plan.admin.read_token_file, plan.admin.read_token.as_deref())
        })
    }

    fn stored_token(&self, hash: KeyHash) -> Option<Token> {
        self.with_api(|api| api.credentials.store.token(hash))
    }

    fn is_fetching_tokens(&self) -> bool {
        self.with_api(|api| api.credentials.store.is_catching_up())
    }

    fn record_auth_failure(&self, client: IpAddr, has_token: bool) {
        let now = tidegate_base::common::time::now();
        self.with_api(|api| api.auth_failures.lock().record(now, client, has_token));
    }

    fn admin_token(&self) -> TokenFile {
        self.with_api(|api| {
            // Only a restart replaces a generated token with a file.
            if api.node.config.boot_plan.admin.token_file.0.is_none() {
                return TokenFile::NotSet;
            }
            let plan = api.node.config.plan();
            token_file(&plan.admin.token_file, plan.admin.token.as_deref())
        })
    }
}

fn token_file(path: &SourcePath, token: Option<&str>) -> TokenFile {
    match (&path.0, token) {
        (_, Some(token)) => TokenFile::Valid(token.to_owned()),
        (Some(_), None) => TokenFile::Unusable,
        (None, None) => TokenFile::NotSet,
    }
}
