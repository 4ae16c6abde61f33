//! The interface between the admin API and the node.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde_json::value::{RawValue, to_raw_value};
use tokio::sync::watch;

use super::api_types;
use super::commands::{Command, CommandError};
use super::connections::ConnectionOperation;
use super::event_query::EventQuery;
use super::explain_query::ExplainQuery;
use super::key_usage::{KeyAction, KeyRequest, KeyUsage};
use super::limited_clients::{ClientFilter, LimitedClients};
use super::overview::{Overview, SeriesByName};
use super::purge::PurgeResult;
use super::running_config::{ConfigQuery, RunningConfig};
use super::shared_config::{ApplyReport, ChangeOptions, ConfigChange, ConfigHistory};
use super::views::View;
use crate::base::metrics::Sink;
use crate::cache::Purge;
use crate::net::tls::Certificate;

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

/// Keeps the node from handing over to a new process until it is dropped.
pub type ChangePermit = Box<dyn Send>;

/// A response that may have to wait for peers.
pub type ApiFuture<'a, T> = BoxFuture<'a, T>;

/// The node's side of the admin API. Methods are called on the control runtime, never on a worker.
pub trait NodeApi: Send + Sync {
    /// `/api/v1/status`.
    fn status(&self) -> api_types::Status;
    /// `/api/v1/members`.
    fn members(&self) -> api_types::Members;
    /// `/api/v1/rules`.
    fn rules(&self) -> api_types::Rules;
    /// `/api/v1/backends`.
    fn backends(&self) -> api_types::Backends;
    /// `/api/v1/limits`.
    fn limits(&self) -> api_types::Limits;
    /// `/api/v1/bans`.
    fn bans(&self) -> api_types::Bans;
    /// `/api/v1/ips`.
    fn floating_ips(&self) -> api_types::FloatingIps;
    /// `/api/v1/certificates`.
    fn certificates(&self) -> api_types::Certificates;
    /// `/api/v1/limits/clients`.
    fn limited_clients(&self, filter: ClientFilter) -> ApiFuture<'_, LimitedClients>;
    /// Shows or resets the usage of a rate limit key on all nodes.
    ///
    /// # Errors
    /// No limit can count the key, or the node has stopped.
    fn key_usage(
        &self,
        request: KeyRequest,
        action: KeyAction,
    ) -> ApiFuture<'_, Result<KeyUsage, CommandError>>;
    /// `/api/v1/cache/explain` for this node or for all nodes, as JSON.
    ///
    /// # Errors
    /// There is no such rule, or the node has stopped.
    fn explain_cache(
        &self,
        query: ExplainQuery,
        all_nodes: bool,
    ) -> ApiFuture<'_, Result<Box<RawValue>, CommandError>>;
    /// `/api/v1/config`.
    ///
    /// # Errors
    /// There is no such rule.
    fn config(&self, query: &ConfigQuery) -> Result<RunningConfig, String>;
    /// This node's `view`, as JSON.
    ///
    /// # Errors
    /// Serialization failed, which does not happen for the API types.
    fn view(&self, view: View) -> serde_json::Result<Box<RawValue>> {
        match view {
            View::Status => to_raw_value(&self.status()),
            View::Members => to_raw_value(&self.members()),
            View::Rules => to_raw_value(&self.rules()),
            View::Backends => to_raw_value(&self.backends()),
            View::Limits => to_raw_value(&self.limits()),
            View::Bans => to_raw_value(&self.bans()),
            View::Ips => to_raw_value(&self.floating_ips()),
            View::Certificates => to_raw_value(&self.certificates()),
        }
    }
    /// The `view` of every node in the cluster.
    fn view_all_nodes(&self, view: View) -> ApiFuture<'_, api_types::NodeResponses<Box<RawValue>>>;
    /// Tests connectivity to and from each peer.
    fn probe_peers(&self) -> ApiFuture<'_, api_types::PeerLinks>;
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
    /// Lists or closes connections on this node or on all nodes, and returns the result as JSON.
    ///
    /// # Errors
    /// The request is invalid or the node has stopped.
    fn run_connection_operation(
        &self,
        operation: ConnectionOperation,
        all_nodes: bool,
    ) -> ApiFuture<'_, Result<Box<RawValue>, CommandError>>;
    /// Admits a request that changes the node. The caller holds the permit until the change is done.
    ///
    /// # Errors
    /// The change cannot be made, because of a binary upgrade.
    fn admit_change(&self, _kind: ChangeKind) -> ApiFuture<'_, Result<ChangePermit, CommandError>> {
        Box::pin(async { Ok(Box::new(()) as ChangePermit) })
    }
    /// Runs a command for the whole cluster and returns a description of its effect.
    ///
    /// # Errors
    /// The command was rejected.
    fn run_command(&self, command: Command) -> ApiFuture<'_, Result<String, CommandError>>;
    /// Purges the caches of all nodes, and returns their confirmations.
    ///
    /// # Errors
    /// The node has stopped.
    fn purge(
        &self,
        purges: Vec<Purge>,
    ) -> ApiFuture<'_, Result<api_types::NodeResponses<PurgeResult>, CommandError>>;
    /// Changes the shared configuration of all nodes.
    ///
    /// # Errors
    /// The change was rejected before any peer saw it.
    fn change_config(
        &self,
        change: ConfigChange,
        options: ChangeOptions,
    ) -> ApiFuture<'_, Result<ApplyReport, CommandError>>;
    /// `/api/v1/config/history`.
    ///
    /// # Errors
    /// The node does not use shared configuration.
    fn config_history(&self) -> Result<ConfigHistory, CommandError>;
    /// Reports all metrics of the node.
    fn collect_metrics(&self, out: &mut dyn Sink);
    /// `Err` with the reasons when `/readyz` should fail.
    fn check_ready(&self) -> Result<(), Vec<String>>;
    /// Reopens the access log and requests a reload. Returns the value that `config.reloads` in the
    /// status will have once the current file has been read.
    ///
    /// # Errors
    /// The node cannot reload, either at all or at the moment.
    fn reload(&self) -> Result<u64, String>;
    /// Replaces the running binary. The new process must be ready within `timeout`.
    ///
    /// # Errors
    /// The reason why the running process stays in use.
    fn upgrade(
        &self,
        timeout: Duration,
    ) -> ApiFuture<'_, Result<api_types::Upgraded, CommandError>>;
    /// The current certificate of the admin listener.
    fn admin_certificate(&self) -> Option<Arc<Certificate>>;
    /// The current token of the admin listener. `None` keeps the previous token, if any.
    fn admin_token(&self) -> Option<String> {
        None
    }
    /// Makes the node leave the cluster and stop, as SIGTERM does.
    fn leave(&self);
}
