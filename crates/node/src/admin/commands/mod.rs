//! Turns admin API commands into overrides: selects the affected backends, validates the command
//! against the running configuration, and describes its effect.

mod backend_names;
mod backends;
mod confirmations;
mod consequences;
mod delivery;
mod drain_status;
mod forget;
mod renew;
mod scope;
mod undrain;

use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use tidegate_admin::api::commands::{BackendId, BackendSelector, Command, CommandError};
use tidegate_base::common::events::EventKind;
use tidegate_base::common::time;
use tidegate_cluster::Cluster;
use tidegate_cluster::overrides::{OverrideKey, OverrideValue, Overrides, format_client};
use tidegate_config::Plan;

pub(crate) use self::backend_names::resolve_name;
pub(crate) use self::backends::BackendPlanner;
pub(crate) use self::confirmations::Confirmations;
pub(crate) use self::consequences::persistence_warning;
pub(crate) use self::delivery::OverrideDelivery;
pub(crate) use self::drain_status::DrainMonitor;
pub(crate) use self::renew::CertificateCommands;
use crate::change::moved_pools::MovedPools;
use crate::change::snapshots::SnapshotPublisher;
use crate::lifecycle::upgrade::OldProcesses;
use crate::overrides::bans::BanEnforcer;
use crate::overrides::pools::PoolOverrides;
use crate::services::attendance::Attendance;
use crate::state::NodeHandles;

/// The log target of this file, which operators may use in `log.level`.
const LOG_TARGET: &str = "tidegate::node::orders";

/// The overrides to issue, their lifetime (`None` for no expiry), and a description of the effect.
type PlannedCommand = (Vec<(OverrideKey, OverrideValue)>, Option<Duration>, String);

/// Issues an operator's commands to the cluster.
pub(crate) struct Commands {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) overrides: Arc<Overrides>,
    pub(crate) old_processes: Arc<OldProcesses>,
    pub(crate) attendance: Arc<Attendance>,
    pub(crate) bans: Arc<BanEnforcer>,
    pub(crate) pool_overrides: Arc<PoolOverrides>,
    pub(crate) snapshots: Arc<SnapshotPublisher>,
    pub(crate) moved_pools: Arc<MovedPools>,
    pub(crate) delivery: Arc<OverrideDelivery>,
    pub(crate) planner: Arc<BackendPlanner>,
    pub(crate) renewals: Arc<CertificateCommands>,
}

/// The event kind and subject that a command produces.
fn command_event(command: &Command, file_plan: &Plan) -> Result<(EventKind, String), CommandError> {
    let backend = |selector: &BackendSelector<BackendId>| {
        resolve_name(selector, file_plan).map(|selector| selector.backend.to_string())
    };
    Ok(match command {
        Command::Ban { client, .. } => (EventKind::ClientBanned, format_client(*client)),
        Command::Unban { client } => (EventKind::ClientUnbanned, format_client(*client)),
        Command::Drain { selector, .. } => (EventKind::BackendDrained, backend(selector)?),
        Command::Forget { node } => (EventKind::NodeLeft, node.clone()),
        Command::Renew { name }
        | Command::DeleteCertificate { name }
        | Command::DeleteFallback { name } => (EventKind::CertificatesRenewed, name.clone()),
        Command::Undrain(selector) => (EventKind::BackendUndrained, backend(selector)?),
        Command::Add { selector, .. }
        | Command::Remove { selector, .. }
        | Command::SetWeight { selector, .. } => (EventKind::BackendChanged, backend(selector)?),
    })
}

impl Commands {
    /// Issues `command` to the whole cluster and returns a description of its effect.
    ///
    /// # Errors
    /// The command is invalid or conflicts with the running configuration.
    pub(super) async fn run_command(&self, command: Command) -> Result<String, CommandError> {
        let file_plan = self.node.config.plan();
        let (kind, subject) = command_event(&command, &file_plan)?;
        let resolve = |selector: BackendSelector<BackendId>| resolve_name(&selector, &file_plan);
        let (overrides, duration, message) = match command {
            Command::Ban { client, duration, close_connections } => {
                self.check_joined()?;
                self.plan_ban(client, duration, close_connections)
            }
            Command::Forget { node } => return self.forget_node(&node, kind).await,
            Command::Renew { name } => return self.renewals.renew_certificate(&name),
            Command::DeleteCertificate { name } => {
                return self.renewals.delete_certificate(&name);
            }
            Command::DeleteFallback { name } => {
                return self.renewals.delete_fallback(&name, &self.node.peers).await;
            }
            Command::Unban { client } => self.plan_unban(client)?,
            Command::Drain { selector, keep_last, close_connections } => {
                let (selector, hosts) = (resolve(selector)?, self.node.member_hosts());
                let keep_last = self.planner.recheck_if(keep_last, &selector).await;
                self.planner.drain_backend(
                    &selector,
                    &hosts,
                    keep_last.as_ref(),
                    close_connections,
                )?
            }
            Command::Undrain(selector) => self.planner.undrain_backend(&resolve(selector)?)?,
            Command::Add { selector, weight } => {
                let selector = resolve(selector)?;
                let addresses = self.planner.resolve_backend(&selector.backend).await;
                self.planner.add_backend(&selector, &addresses, weight)?
            }
            Command::Remove { selector, keep_last } => {
                let selector = resolve(selector)?;
                let keep_last = self.planner.recheck_if(keep_last, &selector).await;
                self.planner.remove_backend(&selector, keep_last.as_ref())?
            }
            Command::SetWeight { selector, weight, keep_last } => {
                let selector = resolve(selector)?;
                let keep_last = self.planner.recheck_if(keep_last && weight == 0, &selector).await;
                self.planner.set_backend_weight(&selector, weight, keep_last.as_ref())?
            }
        };
        for (key, _) in &overrides {
            if let OverrideKey::Drain(target) | OverrideKey::Backend(target) = key
                && !target.fits_wire_format()
            {
                let problem = "is too long for an override; give the route a shorter `name`";
                return Err(CommandError::Conflict(format!("`{}` {problem}", target.rule)));
            }
        }
        let is_ban_command = overrides.iter().any(|(key, _)| matches!(key, OverrideKey::Client(_)));
        let hint = if is_ban_command {
            "remove some bans, or ban whole networks instead".to_owned()
        } else {
            format!(
                "nothing was changed; the command needs {}, one for each rule or route with its \
                 own list of backends; undo other backend changes, or move the backends into an \
                 upstream, which needs only one",
                overrides.len()
            )
        };
        let overrides = match is_ban_command {
            true => overrides,
            false => crate::change::moved_pools::with_originals(
                &overrides,
                &self.pool_overrides.superseded_overrides(),
            ),
        };
        self.overrides
            .issue(time::now(), time::unix_ms(), &overrides, duration)
            .map_err(|error| CommandError::Conflict(format!("{error}: {hint}")))?;
        // Apply the override now, so that the caller's next request sees it. The background tasks
        // run slightly later.
        match is_ban_command {
            true => self.bans.publish_bans(),
            false => self.snapshots.apply_backends_now(),
        }
        tracing::info!(target: LOG_TARGET, "command accepted: {message}");
        // Only the issuing node emits the event, although every node applies the override.
        self.node.events.tell(kind, subject, &message);
        self.old_processes.update_overrides().await;
        let only_lifts = overrides.iter().all(|(_, value)| *value == OverrideValue::Lifted);
        let loss_warning = if only_lifts {
            None
        } else {
            persistence_warning(&self.node.config.boot_plan, self.node.cluster.as_deref())
        };
        let keys = overrides.into_iter().map(|(key, _)| key).collect();
        let warnings = Box::pin(self.deliver(keys, is_ban_command)).await;
        Ok(message + &loss_warning.unwrap_or_default() + &warnings)
    }

    /// Waits for the disk and the peers, and returns the warnings. The steps run concurrently, so
    /// that their timeouts do not add up.
    async fn deliver(&self, keys: Vec<OverrideKey>, is_ban_command: bool) -> String {
        let sync_moves = async {
            match is_ban_command {
                true => String::new(),
                false => self.moved_pools.sync_moves_after_command().await,
            }
        };
        let (disk, peers, moves) = tokio::join!(
            self.delivery.save(keys.clone()),
            self.delivery.confirm(&keys),
            sync_moves
        );
        disk.unwrap_or_default() + &peers + &moves
    }

    /// Fails on a node that is waiting for its cluster's rules. Such a node does not know the
    /// cluster's overrides either, so an earlier `unban` could replace its ban.
    fn check_joined(&self) -> Result<(), CommandError> {
        let is_cut_off = |cluster: &Cluster| {
            // The list of absent peers is empty until the agent has resolved the seeds.
            let is_joining = !self.node.phase.is_serving() && !cluster.has_peer_responded();
            !cluster.has_active_peer() && (is_joining || !cluster.absent_peers().is_empty())
        };
        if self.node.config.plan().rules.is_empty()
            && self.node.cluster.as_deref().is_some_and(is_cut_off)
        {
            let problem =
                "this node has not joined its cluster yet; send the command to another node";
            return Err(CommandError::Conflict(problem.to_owned()));
        }
        Ok(())
    }

    /// Returns the override that bans `client`, its lifetime, and the message for the operator.
    fn plan_ban(
        &self,
        client: IpNet,
        duration: Option<Duration>,
        close_connections: bool,
    ) -> PlannedCommand {
        let duration_text = match duration {
            Some(duration) => format!(" for {}", humantime::format_duration(duration)),
            None => " permanently".to_owned(),
        };
        let closed_note = if close_connections { "; its open connections are closed" } else { "" };
        let message = format!("{} is banned{duration_text}{closed_note}", format_client(client));
        (
            vec![(OverrideKey::Client(client), OverrideValue::Ban { close_connections })],
            duration,
            message,
        )
    }

    /// Returns the override that lifts the ban on exactly `client`. Fails if there is no such ban.
    fn plan_unban(&self, client: IpNet) -> Result<PlannedCommand, CommandError> {
        let key = OverrideKey::Client(client);
        if self.overrides.active(time::now(), &key).is_none() {
            let enclosing_bans: Vec<String> = self
                .bans
                .list()
                .iter()
                .filter(|ban| ban.client.contains(&client))
                .map(|ban| format_client(ban.client))
                .collect();
            let problem = format!("{} is not banned", format_client(client));
            return Err(CommandError::NotFound(match enclosing_bans.first() {
                Some(wider) => {
                    format!("{problem} individually, but is part of the banned network {wider}")
                }
                None => format!("{problem}; list bans with `tidegate bans`"),
            }));
        }
        let message = format!("{} is no longer banned", format_client(client));
        Ok((vec![(key, OverrideValue::Lifted)], None, message))
    }
}
