//! The running process's side of an upgrade.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use humantime::format_duration;
use rustix::process::Signal;
use tidegate_admin::api_types::{NodeProcess, Upgraded};
use tidegate_admin::caller::{self, Caller};
use tidegate_base::common::events::EventKind;
use tidegate_base::common::text::first_fault;
use tidegate_base::common::time;
use tidegate_base::common::version::version as local_version;
use tidegate_cluster::SuspendedState;
use tidegate_cluster::overrides::Overrides;
use tidegate_limits::LevelSink as _;
use tidegate_limits::LimiterRegistry;
use tidegate_net::socket_registry::{SocketRegistry, Transport};
use tidegate_net::tls::TicketKeys;
use tidegate_proxy::{QuicRouter, Workers};
use tokio::time::timeout;

use super::accounting::ProcessGroup;
use super::command_gate::{ClosedGate, CommandGate};
use super::flows::FlowTransfer;
use super::frame::Attachments;
use super::launch::{NewProcess, send_signal};
use super::limits::delegate::TokenDelegate;
use super::link::{CallError, Link, Requests};
use super::old_processes::OldProcesses;
use super::protocol::{
    Handover, HelloReply, Offer, PROTOCOL_VERSION, Prepared, ProcessState, Request,
};
use super::retired::{Retired, RetiredDeps};
use super::state;
use super::successor::{membership, wait_for_first_peer};
use crate::admin::servers::AdminServers;
use crate::admission::StateOwner;
use crate::change::carryover::{export_adaptive_limits, export_backends};
use crate::change::moved_pools::PoolLayout;
use crate::change::reload::FileRefresher;
use crate::change::reload_status::ReloadStatus;
use crate::change::warnings::{running_limits, unreported_limit_warnings};
use crate::lifecycle::requests::UpgradeRequest;
use crate::lifecycle::service_manager;
use crate::listeners::{Listeners, listen_addresses};
use crate::services::{Services, Upgrade, UpgradeCheck, cache};
use crate::state::{NodeHandles, ReloadLock};

const LOG_TARGET: &str = "tidegate::node::upgrade::handover";

/// Time allowed for the new process to import the state and resume gossip, which is suspended
/// meanwhile.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts a new process, and exports the state of the services to it.
pub(crate) struct Upgrader {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) overrides: Arc<Overrides>,
    pub(crate) sockets: SocketRegistry,
    pub(crate) listeners: Arc<tokio::sync::Mutex<Listeners>>,
    pub(crate) workers: Arc<Workers>,
    pub(crate) quic_router: Arc<QuicRouter>,
    pub(crate) admin_servers: Arc<AdminServers>,
    pub(crate) gate: Arc<CommandGate>,
    pub(crate) old_processes: Arc<OldProcesses>,
    pub(crate) delegate: Arc<TokenDelegate>,
    pub(crate) reload_lock: Arc<ReloadLock>,
    pub(crate) reload_status: Arc<ReloadStatus>,
    pub(crate) files: Arc<FileRefresher>,
    pub(crate) limiters: Arc<LimiterRegistry>,
    pub(crate) tickets: Arc<TicketKeys>,
    pub(crate) state_owner: Option<Arc<StateOwner>>,
    pub(crate) processes: Arc<ProcessGroup>,
    pub(crate) services: Arc<Services>,
    pub(crate) flows: Arc<FlowTransfer>,
    pub(crate) retired_deps: Arc<RetiredDeps>,
}

/// One attempt to hand the node over to a new process.
struct Attempt<'a> {
    upgrader: &'a Upgrader,
    binary: &'a Path,
    process: NewProcess,
    link: Arc<Link>,
    /// Set once admin commands have been suspended. They continue when the attempt is dropped.
    closed_gate: Option<ClosedGate>,
    /// Set once gossip has been suspended.
    suspended: Option<SuspendedState>,
    /// For each earlier process: the link to it, and its end of a link to the new process.
    links_to_switch: Vec<(Arc<Link>, OwnedFd)>,
}

impl Upgrader {
    /// Starts `binary` and hands the node over to it. Returns `None` if this process keeps running
    /// the node. If `stop` resolves first, the upgrade is canceled. If it resolves too late for that,
    /// the new process receives SIGTERM instead.
    pub(crate) async fn upgrade_binary(
        &self,
        request: UpgradeRequest,
        binary: &io::Result<PathBuf>,
        stop: impl Future<Output = ()>,
    ) -> Option<Retired> {
        self.services.upgrade(Upgrade::Requested).await;
        let _no_reloads = self.reload_lock.lock().await;
        self.services.upgrade(Upgrade::Announce).await;
        let result = match binary {
            Ok(binary) => {
                self.attempt_upgrade(binary, request.timeout, request.client.clone(), stop).await
            }
            Err(error) => Err(format!("cannot determine the path of the binary: {error}")),
        };
        match result {
            Ok((upgraded, link, requests)) => {
                let NodeProcess { pid, version } = &upgraded.current;
                tracing::info!(
                    target: LOG_TARGET, pid,
                    version,
                    connections = upgraded.connections,
                    "handed over to the new process"
                );
                let retired = Retired::new(Arc::clone(&self.retired_deps), link, requests, *pid);
                let _ = request.result.send(Ok(upgraded));
                Some(retired)
            }
            Err(reason) => {
                reason
                    .lines()
                    .for_each(|line| tracing::error!(target: LOG_TARGET, "upgrade failed: {line}"));
                let summary = first_fault(&reason, "see the log");
                let text = format!("{} was not upgraded: {summary}", self.node.name);
                caller::sync_scope(request.client, || {
                    self.node.events.tell(EventKind::UpgradeFailed, &self.node.name, text)
                });
                self.services.upgrade(Upgrade::Resume).await;
                self.node.phase.cancel_upgrade();
                let _ = request.result.send(Err(reason));
                None
            }
        }
    }

    /// Starts the new process, gives it `limit` to prepare, hands over the state, and commits. Any
    /// failure before the commit kills the new process and resumes this one. Returns the result for
    /// the operator, and the link to the new process with its incoming requests.
    async fn attempt_upgrade(
        &self,
        binary: &Path,
        limit: Duration,
        client: Option<Caller>,
        stop: impl Future<Output = ()>,
    ) -> Result<(Upgraded, Arc<Link>, Requests), String> {
        let _no_config_changes = self.gate.block_config_changes()?;
        self.files.check_no_emptied_list()?;
        self.services.check_upgrade(UpgradeCheck::Launch).await?;
        tracing::info!(target: LOG_TARGET, binary = %binary.display(), "upgrade: starting the new process");
        let (process, link, requests) = NewProcess::start(binary)
            .await
            .map_err(|error| format!("cannot start {}: {error}", binary.display()))?;
        self.processes.memory.share_limit_with(vec![process.pid]);
        let mut attempt = Attempt {
            upgrader: self,
            binary,
            process,
            link,
            closed_gate: None,
            suspended: None,
            links_to_switch: Vec::new(),
        };
        let mut stop = std::pin::pin!(stop);
        let prepared = tokio::select! {
            prepared = timeout(limit, attempt.prepare(client)) => prepared.unwrap_or_else(|_| Err(format!(
                "{} was not ready within {} and has been killed; if its first health checks take \
                 longer, raise --timeout",
                binary.display(),
                format_duration(limit)
            ))),
            () = &mut stop => Err("the node is shutting down".to_owned()),
        };
        let result = match prepared {
            Ok((version, prepared)) => {
                attempt.hand_over(&prepared).await.map(|()| (version, prepared))
            }
            Err(reason) => Err(reason),
        };
        let (version, prepared) = match result {
            Ok(ready) => ready,
            Err(reason) => {
                attempt.roll_back().await;
                return Err(reason);
            }
        };
        let (pid, link) = (attempt.process.pid, Arc::clone(&attempt.link));
        attempt.commit(&prepared).await;
        // The request to stop came too late to cancel the upgrade, so it is passed on.
        if stop.now_or_never().is_some() {
            send_signal(pid, Signal::TERM);
        }
        let previous = NodeProcess { pid: std::process::id(), version: local_version().to_owned() };
        let (current, connections) = (NodeProcess { pid, version }, self.workers.live());
        let mut warnings = prepared.warnings;
        warnings
            .iter()
            .for_each(|warning| tracing::warn!(target: LOG_TARGET, "upgrade: {warning}"));
        warnings.extend(unreported_limit_warnings(&self.reload_status));
        Ok((Upgraded { previous, current, connections, warnings }, link, requests))
    }
}

impl Attempt<'_> {
    /// Passes the sockets to the new process, and waits until it is ready to take over. Returns its
    /// version. The node is not affected.
    async fn prepare(&mut self, client: Option<Caller>) -> Result<(String, Prepared), String> {
        // Descriptors stay open while they are queued, so send none to a program that never reads.
        let hello = self.link.call(&Request::Hello { protocol: PROTOCOL_VERSION }).await;
        let HelloReply { version } = match hello {
            Ok(hello) => hello,
            Err(error) => return Err(self.describe(error).await),
        };
        let upgrader = self.upgrader;
        let quic_listeners = upgrader.listeners.lock().await.quic.bound_addresses();
        let groups = upgrader.sockets.export_groups();
        let groups = groups.map_err(|error| format!("cannot duplicate the sockets: {error}"))?;
        let identity = upgrader.node.identity_for_successor();
        let backends = export_backends(&upgrader.node.config.snapshot());
        let offer = Offer {
            binary: self.binary.to_owned(),
            sockets: groups.iter().map(|group| (group.description, group.sockets.len())).collect(),
            node: identity.as_ref().and_then(|identity| identity.node),
            address: identity.as_ref().and_then(|identity| identity.address),
            overrides: state::export_overrides(&upgrader.overrides),
            tickets: state::export_tickets(&upgrader.tickets),
            owner: upgrader.state_owner.as_deref().map(|owner| owner.record()),
            lookups: backends.lookups,
            health: backends.health,
            adaptive_limits: export_adaptive_limits(&upgrader.node.config.snapshot()),
            udp_listeners: listen_addresses(&upgrader.node.config.plan(), Transport::Udp).collect(),
            quic_listeners,
            limits: running_limits(&upgrader.node.config, &upgrader.limiters),
            usage_ids: upgrader.limiters.weighed_usage_ids().unwrap_or_default(),
            client: client.as_ref().map(|client| client.address),
            client_token: client.and_then(|client| client.token),
            admin_token: upgrader.admin_servers.generated_token.clone(),
            default_state_dir: upgrader.node.config.boot_plan.default_state_dir().map(Into::into),
        };
        let lock = identity.and_then(|identity| identity.state_lock).map(OwnedFd::from);
        let descriptors = groups.into_iter().flat_map(|group| group.sockets).chain(lock).collect();
        let attachments = Attachments { data: Vec::new(), descriptors };
        match self.link.call_with(&Request::Prepare(Box::new(offer)), attachments).await {
            Ok(prepared) => Ok((version, prepared)),
            Err(error) => Err(self.describe(error).await),
        }
    }

    /// Stops changing the node's state, sends it, and waits until the new process has imported it.
    async fn hand_over(&mut self, prepared: &Prepared) -> Result<(), String> {
        let upgrader = self.upgrader;
        // The new process would have to stop this one, with all of its connections.
        if upgrader.processes.memory.rejects_because_of_other_processes() {
            return Err("the running and the new process together exceed the memory limit; raise \
                        `max_memory` or the cgroup's limit, or restart the node instead"
                .to_owned());
        }
        self.closed_gate = Some(upgrader.gate.block_commands().await?);
        upgrader.services.check_upgrade(UpgradeCheck::Successor(prepared)).await?;
        upgrader.services.check_upgrade(UpgradeCheck::Handover).await?;
        upgrader.services.upgrade(Upgrade::Suspend).await;
        let keeps_membership = prepared.membership
            == membership(&upgrader.node.config.boot_plan, upgrader.node.cluster.as_deref());
        // Peers will not regard the new process as the same member, so this one leaves rather than
        // appear to fail.
        if !keeps_membership && let Some(cluster) = &upgrader.node.cluster {
            cluster.leave().await;
        }
        upgrader.node.phase.set_superseded(true);
        // Limited requests now wait for the new process, so the exported usage is final.
        upgrader.delegate.set_link(Some(Arc::clone(&self.link)));
        upgrader.limiters.set_delegate(Some(upgrader.delegate.clone()));
        if let Some(cluster) = &upgrader.node.cluster {
            // Set first, so that a rollback resumes gossip even if `suspend` fails.
            self.suspended = Some(SuspendedState::default());
            self.suspended =
                Some(cluster.suspend().await.ok_or("the gossip agent is not responding")?);
        }
        let (handover, attachments) =
            self.export().map_err(|error| format!("cannot create a socket pair: {error}"))?;
        let request = Request::TakeOver(Box::new(handover));
        match timeout(TAKEOVER_TIMEOUT, self.link.call_with(&request, attachments)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(self.describe(error).await),
            Err(_) => Err(format!(
                "{} did not take over within {} and has been killed",
                self.binary.display(),
                format_duration(TAKEOVER_TIMEOUT)
            )),
        }
    }

    /// Builds the `TakeOver` message. Its data is the local rate limit buckets, followed by the
    /// cluster's usage. Its descriptors are a new link to each earlier process, followed by the
    /// QUIC inboxes. The other ends of those links are kept in `links_to_switch` for the commit.
    fn export(&mut self) -> io::Result<(Handover, Attachments)> {
        let upgrader = self.upgrader;
        let mut data = state::export_buckets(&upgrader.limiters);
        let buckets_length = data.len();
        data.extend(self.suspended.iter().flat_map(|suspended| &suspended.usage));
        let (mut earlier, mut descriptors) = (Vec::new(), Vec::<OwnedFd>::new());
        for process in upgrader.old_processes.list() {
            let (old_end, new_end) = UnixStream::pair()?;
            earlier.push(process.state());
            descriptors.push(new_end.into());
            self.links_to_switch.push((Arc::clone(&process.link), old_end.into()));
        }
        let (quic, inboxes): (Vec<_>, Vec<_>) = upgrader.quic_router.export()?.into_iter().unzip();
        descriptors.extend(inboxes);
        let sender = ProcessState {
            pid: std::process::id(),
            version: local_version().to_owned(),
            replaced_at_ms: time::unix_ms(),
            remaining_ms: upgrader.node.config.plan().upgrade_timeout.as_millis() as u64,
            counts: upgrader.processes.connection_counts().0,
            metrics: upgrader.processes.metric_totals(),
        };
        let cluster_state = self.suspended.as_ref().map(|suspended| suspended.state.clone());
        let state = state::export_state(cluster_state.unwrap_or_default(), &upgrader.overrides);
        let mut services = upgrader.services.export();
        for pool in upgrader.node.config.snapshot().pools() {
            services
                .zone_rates
                .extend(pool.zone_rate().map(|rate| (pool.plan().rule.to_string(), rate)));
        }
        let pools = PoolLayout::new(upgrader.node.config.plan().rules.iter());
        let handover = Handover { state, buckets_length, sender, earlier, quic, pools, services };
        Ok((handover, Attachments { data, descriptors }))
    }

    /// Completes the upgrade, which can no longer be undone. The new process becomes the main
    /// process, and receives the listeners, the UDP flows and the earlier processes. This process
    /// only drains its connections from then on.
    async fn commit(self, prepared: &Prepared) {
        let Attempt { upgrader, process, link, links_to_switch, closed_gate, .. } = self;
        let pid = process.pid;
        process.detach().await;
        service_manager::hand_over(pid);
        for (earlier, descriptor) in links_to_switch {
            earlier.notify(
                &Request::Switch,
                Attachments { data: Vec::new(), descriptors: vec![descriptor] },
            );
        }
        // This process cannot forward to the new one, so it must stop reading first.
        let Prepared { quic_listeners, udp_listeners, .. } = prepared;
        upgrader.listeners.lock().await.quic.hand_over(quic_listeners, udp_listeners);
        link.notify(&Request::Commit, Attachments::default());
        upgrader.services.upgrade(Upgrade::Stop).await;
        upgrader.flows.send_flows(&link, &prepared.udp_listeners).await;
        upgrader.admin_servers.stop_accepting();
        // The waiting commands are rejected, and their clients retry with the new process.
        drop(closed_gate);
        upgrader.listeners.lock().await.hand_over(&prepared.listeners, &upgrader.workers).await;
        // Purges no longer reach this process.
        cache::empty_stores(&upgrader.node.config.snapshot());
        // A stopped admin server waits only briefly for the result of the upgrade, so all slow
        // steps come first.
        upgrader.admin_servers.stop();
        upgrader.processes.forget_old_processes();
        if let Some(cluster) = &upgrader.node.cluster {
            cluster.release();
        }
    }

    /// Kills the new process, and makes this process run the node again.
    async fn roll_back(self) {
        let Attempt { upgrader, process, suspended, closed_gate: _gate, .. } = self;
        process.kill().await;
        if let (Some(cluster), Some(suspended)) = (&upgrader.node.cluster, suspended) {
            match cluster.resume(suspended).await {
                true => wait_for_first_peer(cluster).await,
                false => tracing::error!(target: LOG_TARGET, "cannot resume the gossip agent"),
            }
        }
        upgrader.limiters.set_delegate(None);
        upgrader.delegate.set_link(None);
        upgrader.node.phase.set_superseded(false);
    }

    async fn describe(&mut self, error: CallError) -> String {
        let binary = self.binary.display();
        match error {
            CallError::Failed(reason) => format!("{binary} cannot take over: {reason}"),
            CallError::Closed => {
                let outcome = self.process.exit_description().await;
                format!("{binary} {outcome}; its output is in the node's log")
            }
        }
    }
}
