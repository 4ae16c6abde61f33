//! Starts and ends the maintenance of this node or of a peer.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use tidegate_admin::api::commands::CommandError;
use tidegate_admin::node_api::ChangeKind;
use tidegate_admin::operations::MaintenanceRequest;
use tidegate_base::common::events::EventKind;
use tidegate_base::common::metrics::Sink;
use tidegate_base::common::{NodeName, time};
use tidegate_cluster::MemberView;
use tokio::time::timeout;

use super::records::MaintenanceRecord;
use super::state::{Maintenance, send_records};
use crate::lifecycle::upgrade::CommandGate;
use crate::peers::peer_calls::PeerQuery;
use crate::replicated::Replicated as _;
use crate::services::Service;
use crate::services::floating_ips::FloatingIpService;
use crate::services::readiness::Readiness;
use crate::state::NodeHandles;

const LOG_TARGET: &str = "tidegate::node::maintenance";

/// The time to find a ready peer. It is shorter than the peer call that may carry the command.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(1200);
/// The time after which a switch stops waiting for the disk. It includes the search, and is also
/// shorter than a peer call, which would otherwise report a failure for a change that took effect.
const SWITCH_TIMEOUT: Duration = Duration::from_millis(1700);

/// Runs the maintenance commands, and keeps the peers informed.
pub(crate) struct MaintenanceControl {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) gate: Arc<CommandGate>,
    pub(crate) maintenance: Arc<Maintenance>,
    pub(crate) floating_ips: Arc<FloatingIpService>,
    pub(crate) readiness: Arc<Readiness>,
}

/// A node's response to a change of its state. The field names are a wire format.
#[derive(Serialize, Deserialize)]
pub(crate) struct Switched {
    records: Vec<MaintenanceRecord>,
    warnings: Vec<String>,
}

impl MaintenanceControl {
    /// Changes this node's state for a command that a peer has received.
    pub(crate) async fn switch_maintenance(
        &self,
        enabled: bool,
        force: bool,
    ) -> Result<Switched, String> {
        let _permit = self
            .gate
            .admit_change(ChangeKind::Command)
            .await
            .map_err(|error| format!("rejected the command: {error}"))?;
        self.switch(enabled, force).await
    }

    /// Starts or ends the maintenance of the requested node, which is this node by default, and informs
    /// all peers. Returns the message for the operator, including any warnings.
    pub(crate) async fn set_maintenance(
        &self,
        request: MaintenanceRequest,
    ) -> Result<String, CommandError> {
        let MaintenanceRequest { enabled, force, .. } = request;
        let target = match &request.node {
            Some(name) if *name != *self.node.name.0 => self.find_member(name)?,
            _ => self.node.name.clone(),
        };
        let result = if target == self.node.name {
            self.switch(enabled, force).await
        } else {
            let query = PeerQuery::SetMaintenance { enabled, force };
            self.node.peers.call_one(&target, &query).await.map_err(|error| error.to_string())
        };
        let Switched { records, mut warnings } =
            result.map_err(|error| CommandError::Conflict(format!("{target} {error}")))?;
        // The host may be switched off as soon as the command returns.
        send_records(&self.node, None, &records).await;
        self.maintenance.add(&records);

        let (kind, mut message) = if enabled {
            (EventKind::NodeStopping, format!("{target} is in maintenance"))
        } else {
            (EventKind::NodeStarted, format!("{target} is out of maintenance"))
        };
        // The cause keeps the event apart from a start or a stop of the node.
        self.node.events.tell_with_cause(kind, &target, &message, Some("maintenance"));
        if enabled {
            for address in self.floating_ips.wait_for_moves_from(&target.0).await {
                warnings.push(format!("{target} keeps {address} until another node can take it"));
            }
        }
        for warning in warnings {
            message += &format!("\nwarning: {warning}");
        }
        Ok(message)
    }

    /// Returns the full name of the running member that `text` identifies.
    fn find_member(&self, text: &str) -> Result<NodeName, CommandError> {
        let members =
            self.node.cluster.as_deref().map(|cluster| cluster.members()).unwrap_or_default();
        let mut running =
            members.iter().filter(|member| member.state.is_active() && is_called(member, text));
        let text = text.escape_debug();
        match (running.next(), running.next()) {
            (Some(member), None) => Ok(member.name.clone()),
            (Some(_), Some(_)) => Err(CommandError::Conflict(format!(
                "several members are called `{text}`; run the command on the node itself, without a name"
            ))),
            (None, _) => Err(CommandError::NotFound(format!(
                "no running member is called `{text}`; `tidegate members` lists the names and states"
            ))),
        }
    }

    /// Changes and saves this node's state. An error is a phrase to display after the node's name.
    async fn switch(&self, enabled: bool, force: bool) -> Result<Switched, String> {
        let started = time::now();
        let maintenance = &self.maintenance;
        // Peers do not count on a node that is switching, so concurrent commands cannot remove all nodes.
        let _switching = maintenance.switching.lock().await;
        if enabled && !force && self.readiness.check_ready().is_ok() {
            let Ok(has_ready_peer) = timeout(SEARCH_TIMEOUT, self.find_ready_peer()).await else {
                return Err(
                    "may be the last ready node, because no ready peer responded in time; \
                            try again, or use --force"
                        .to_owned(),
                );
            };
            if !has_ready_peer {
                return Err(
                    "is the last ready node, so clients would have no node to connect to; \
                            use --force to proceed anyway"
                        .to_owned(),
                );
            }
        }
        maintenance.set(
            &self.node.name,
            self.node.cluster.as_deref().map(|cluster| cluster.address().0),
            enabled,
        );
        tracing::info!(target: LOG_TARGET, enabled, "maintenance state changed");
        let remaining = SWITCH_TIMEOUT.saturating_sub(time::now() - started);
        let is_flushed = maintenance.replica.file.flush_within(remaining).await;

        let mut warnings = Vec::new();
        if enabled && maintenance.replica.file.dir().is_none() {
            let name = &self.node.name;
            warnings.push(format!(
                "{name} has no `state_dir`, so maintenance will not survive a restart"
            ));
        }
        if let Some(problem) = maintenance.replica.file.problem() {
            warnings.push(format!("{}; a restart may undo this command", problem.text));
        } else if !is_flushed {
            warnings.push(format!(
                "{} is still saving the maintenance state, so a restart may undo this command",
                self.node.name
            ));
        }
        let mut records = maintenance.records();
        records.retain(|record| record.node == *self.node.name.0);
        Ok(Switched { records, warnings })
    }

    /// Returns true as soon as one peer confirms that it stays ready.
    async fn find_ready_peer(&self) -> bool {
        let Some(cluster) = &self.node.cluster else { return false };
        let members = cluster.members();
        let mut queries = FuturesUnordered::new();
        for member in members.iter() {
            if member.is_live_peer() {
                queries
                    .push(self.node.peers.call_one::<bool>(&member.name, &PeerQuery::StaysReady));
            }
        }
        while let Some(response) = queries.next().await {
            if response == Ok(true) {
                return true;
            }
        }
        false
    }
}

impl Service for Arc<MaintenanceControl> {
    fn metrics(&self, out: &mut dyn Sink) {
        let help = "1 while this node is in maintenance.";
        out.flag("tidegate_maintenance", help, &[], self.maintenance.is_enabled());
    }
}

/// Whether `text` is the name of `member`. A default node name ends with the gossip port, which an
/// operator may omit.
fn is_called(member: &MemberView, text: &str) -> bool {
    *member.name.0 == *text || *member.name.0 == format!("{text}:{}", member.address.0.port())
}
