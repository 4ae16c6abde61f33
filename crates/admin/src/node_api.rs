//! The interface between the admin API and the node.

use std::net::IpAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde_json::value::RawValue;
use tidegate_base::auth::api_keys::KeyHash;
use tidegate_base::common::metrics::Sink;
use tidegate_credentials::Token;
use tidegate_net::tls::Certificate;
use tokio::sync::watch;

use crate::api::commands::CommandError;
use crate::api::event_query::EventQuery;
use crate::api_types;
use crate::operations::{Handlers, View};
use crate::overview::{Overview, SeriesByName};

/// The error message for a node that has stopped. Clients compare it, so it must not change.
pub const NODE_STOPPED: &str = "this node has stopped";

/// The error message for a change that reached a replaced process and had no effect. Clients compare
/// it to repeat the request, so it must not change.
pub const HANDED_OVER: &str = "this node has just been upgraded; repeat the request";

/// The kinds of requests that change a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// A change that finishes within a few seconds.
    Command,
    /// An apply or a rollback.
    SharedConfig,
}

/// The state of a token file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum TokenFile {
    /// The running configuration names no file.
    #[default]
    NotSet,
    /// The file is missing, unreadable or invalid.
    Unusable,
    /// The file contains this token.
    Valid(String),
}

/// Keeps the node from handing over to a new process until it is dropped.
pub type ChangePermit = Box<dyn Send>;

/// A response that may have to wait for peers.
pub type ApiFuture<'a, T> = BoxFuture<'a, T>;

/// The node's side of the admin API. Methods are called on the control runtime, never on a worker.
pub trait NodeApi: Handlers {
    /// The `view` of every node in the cluster.
    fn view_all_nodes(&self, view: View) -> ApiFuture<'_, api_types::NodeResponses<Box<RawValue>>>;
    /// Events of the whole cluster.
    ///
    /// # Errors
    /// `after` is not a valid cursor.
    fn events<'a>(
        &'a self,
        query: &'a EventQuery,
    ) -> ApiFuture<'a, Result<api_types::Events, String>>;
    /// Subscribes to the cluster overview, which is updated every second.
    fn subscribe_overview(&self) -> watch::Receiver<Arc<Overview>>;
    /// The time series of the last few minutes.
    fn overview_series(&self) -> ApiFuture<'_, SeriesByName>;
    /// Admits a request that changes the node. The caller holds the permit until the change is done.
    ///
    /// # Errors
    /// The change cannot be made, because of a binary upgrade.
    fn admit_change(&self, _kind: ChangeKind) -> ApiFuture<'_, Result<ChangePermit, CommandError>> {
        Box::pin(async { Ok(Box::new(()) as ChangePermit) })
    }
    /// Reports all metrics of the node.
    fn collect_metrics(&self, out: &mut dyn Sink);
    /// `Err` with the reasons when `/readyz` should fail.
    fn check_ready(&self) -> Result<(), Vec<String>>;
    /// The startup topics that may be outdated.
    fn unknown_topics(&self) -> Vec<String> {
        Vec::new()
    }
    /// The current certificate of the admin listener.
    fn admin_certificate(&self) -> Option<Arc<Certificate>>;
    /// The state of `admin.token_file`.
    fn admin_token(&self) -> TokenFile {
        TokenFile::NotSet
    }
    /// The state of `admin.read_token_file`.
    fn read_token(&self) -> TokenFile {
        TokenFile::NotSet
    }
    /// The valid token of the credential store that has this hash, if any.
    fn stored_token(&self, _hash: KeyHash) -> Option<Token> {
        None
    }
    /// Whether the node is starting, and cannot verify the tokens of the credential store yet.
    fn is_fetching_tokens(&self) -> bool {
        false
    }
    /// Records that a request failed authentication.
    fn record_auth_failure(&self, _client: IpAddr, _has_token: bool) {}
}
