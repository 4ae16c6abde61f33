//! The interface between admin and the node: what admin shows, and what an operator may change.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde_json::value::{RawValue, to_raw_value};
use tokio::sync::watch;

use super::api_types;
use super::commands::{Command, CommandError};
use super::connections::AboutConnections;
use super::event_query::EventQuery;
use super::limited_clients::{ClientFilter, LimitedClients};
use super::overview::{Overview, Plots};
use super::shown_config::{ConfigQuery, ShownConfig};
use super::views::View;
use crate::base::metrics::Sink;
use crate::net::tls::Certificate;

/// What is said of a node that is no more.
pub const STOPPED: &str = "this node has stopped";

/// An answer that takes its time: peers are asked for it.
pub type Waiting<'a, T> = BoxFuture<'a, T>;

/// The node as admin sees it. Called on the control runtime, never on a worker.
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
    /// `/api/v1/limits/clients`.
    fn limited_clients(&self, filter: ClientFilter) -> Waiting<'_, LimitedClients>;
    /// `/api/v1/config`.
    ///
    /// # Errors
    /// There is no such rule.
    fn config(&self, query: &ConfigQuery) -> Result<ShownConfig, String>;
    /// What a view shows of this node, as JSON.
    ///
    /// # Errors
    /// It cannot be written as JSON, which no type of the API gives cause for.
    fn view(&self, view: View) -> serde_json::Result<Box<RawValue>> {
        match view {
            View::Status => to_raw_value(&self.status()),
            View::Members => to_raw_value(&self.members()),
            View::Rules => to_raw_value(&self.rules()),
            View::Backends => to_raw_value(&self.backends()),
            View::Limits => to_raw_value(&self.limits()),
            View::Bans => to_raw_value(&self.bans()),
        }
    }
    /// What a view shows of every node of the cluster.
    fn view_of_all(&self, view: View) -> Waiting<'_, api_types::FromNodes<Box<RawValue>>>;
    /// Whether this node and its peers hear each other.
    fn peer_links(&self) -> Waiting<'_, api_types::PeerLinks>;
    /// Events of the whole cluster.
    ///
    /// # Errors
    /// `after` is none that a node gave out.
    fn events<'a>(
        &'a self,
        query: &'a EventQuery,
    ) -> Waiting<'a, Result<api_types::Events, String>>;
    /// The overview of the cluster, anew every second.
    fn overviews(&self) -> watch::Receiver<Arc<Overview>>;
    /// The plots of the last minutes.
    fn overview_plots(&self) -> Waiting<'_, Plots>;
    /// Lists or ends live connections of this node, or `everywhere`; the answer as JSON.
    ///
    /// # Errors
    /// Why this node cannot.
    fn about_connections(
        &self,
        asked: AboutConnections,
        everywhere: bool,
    ) -> Waiting<'_, Result<Box<RawValue>, CommandError>>;
    /// Runs a command for the whole cluster; returns its effect, in words.
    ///
    /// # Errors
    /// Why it was not carried out.
    fn run_command(&self, command: Command) -> Waiting<'_, Result<String, CommandError>>;
    /// Reports all metrics of the node.
    fn collect(&self, out: &mut dyn Sink);
    /// `Err` with the reasons when `/readyz` should fail.
    fn ready(&self) -> Result<(), Vec<String>>;
    /// Opens the access log anew and has the configuration read again; returns the number of the
    /// reload that will have read it as it is now (`config.reloads` of the status).
    ///
    /// # Errors
    /// This node reads none, or not now.
    fn reload(&self) -> Result<u64, String>;
    /// The certificate of the admin listener, as it is now.
    fn admin_certificate(&self) -> Option<Arc<Certificate>>;
    /// The token of the admin listener, as it is now; `None`: the one before stays, if there is one.
    fn admin_token(&self) -> Option<String> {
        None
    }
    /// Makes the node leave the cluster and stop, as SIGTERM does.
    fn leave(&self);
}
