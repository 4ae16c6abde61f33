//! The new process's side of the handover.

use std::sync::Arc;
use std::time::Duration;

use tidegate_admin::caller::{self, Caller};
use tidegate_base::common::events::EventKind;
use tidegate_base::common::time;
use tidegate_base::common::version::version;
use tidegate_cluster::overrides::Overrides;
use tidegate_cluster::state::State;
use tidegate_cluster::{Cluster, StartupSync, SuspendedState};
use tidegate_config::Plan;
use tidegate_limits::LimiterRegistry;
use tidegate_net::socket_registry::{SocketRegistry, Transport};
use tidegate_proxy::QuicRouter;
use tidegate_proxy::upstream::{Carryover, SharedCarryover};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::accounting::ProcessGroup;
use super::frame::Attachments;
use super::link::{Incoming, Link};
use super::monitor::ProcessMonitor;
use super::protocol::{Handover, Membership, Offer, Prepared, Request};
use super::state;
use super::takeover::{PREDECESSOR_GONE, Takeover};
use crate::barrier::Barrier;
use crate::barrier::search::DEADLINE;
use crate::change::check::{Change, ChangeCheck};
use crate::change::moved_pools::MovedPools;
use crate::change::snapshots::SnapshotPublisher;
use crate::change::warnings::{Activation, limit_warnings, running_limits};
use crate::lifecycle::requests::RunRequests;
use crate::listeners::{PendingListeners, listen_addresses};
use crate::overrides::bans::BanEnforcer;
use crate::overrides::pools::PoolOverrides;
use crate::services::{Services, Upgrade};
use crate::state::{NodeHandles, Tasks};

const LOG_TARGET: &str = "tidegate::node::upgrade::successor";

/// Maximum time for which rate limit decisions wait for this process to rejoin its peers.
const REJOIN_TIMEOUT: Duration = Duration::from_millis(300);

/// Imports the state of the running process into the services of this one.
pub(crate) struct Successor {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) overrides: Arc<Overrides>,
    pub(crate) sockets: SocketRegistry,
    pub(crate) quic_router: Arc<QuicRouter>,
    pub(crate) limiters: Arc<LimiterRegistry>,
    pub(crate) carryover: SharedCarryover,
    pub(crate) bans: Arc<BanEnforcer>,
    pub(crate) pool_overrides: Arc<PoolOverrides>,
    pub(crate) snapshots: Arc<SnapshotPublisher>,
    pub(crate) processes: Arc<ProcessGroup>,
    pub(crate) moved_pools: Arc<MovedPools>,
    pub(crate) check: Arc<ChangeCheck>,
    pub(crate) services: Arc<Services>,
    pub(crate) requests: Arc<RunRequests>,
    pub(crate) monitor: Arc<ProcessMonitor>,
}

impl Successor {
    /// Reports that this process is ready, imports the state of the running process and continues
    /// its gossip. Returns when the upgrade can no longer fail, and this process must start accepting.
    /// The caller holds the `listeners` lock.
    pub(crate) async fn take_over(
        &self,
        takeover: &Takeover,
        bound: &mut PendingListeners,
        barrier: &Barrier,
        tasks: &Tasks,
    ) -> Result<(), String> {
        let adopted = bound.quic.adopt(&self.sockets, &takeover.offer.quic_listeners);
        adopted.map_err(|error| error.to_string())?;
        self.sockets.close_unused_inherited();
        let channels = (takeover.pending.lock().take(), takeover.requests.lock().take());
        let (Some(responder), Some(mut requests)) = channels else { return Ok(()) };
        let listeners = listen_addresses(&self.node.config.plan(), Transport::Tcp).collect();
        let udp_listeners = listen_addresses(&self.node.config.plan(), Transport::Udp).collect();
        let services = self.services.loaded_state();
        let limits = running_limits(&self.node.config, &self.limiters);
        let warnings = limit_warnings(&takeover.offer.limits, &limits, Activation::Upgrade);
        let prepared = Prepared {
            membership: membership(&self.node.config.boot_plan, self.node.cluster.as_deref()),
            listeners,
            udp_listeners,
            quic_listeners: bound.quic.bound_addresses(),
            has_lookups: true,
            warnings,
            services,
        };
        responder.reply(prepared).await;

        // Token requests can arrive first, because the running process delegates before it exports.
        let mut early_requests = Vec::new();
        let (handover, Attachments { mut data, mut descriptors }) = loop {
            match requests.recv().await.ok_or(PREDECESSOR_GONE)? {
                Incoming { request: Request::TakeOver(handover), attachments, responder } => {
                    *takeover.pending.lock() = Some(responder);
                    break (handover, attachments);
                }
                other => early_requests.push(other),
            }
        };
        let Handover { state, buckets_length, sender, earlier, quic, pools, services } = *handover;
        let state = state::import_state(&state, &self.overrides)?;
        check_first_key(&takeover.offer, &state, &self.node.config.boot_plan, time::unix_ms())?;
        let map = self.moved_pools.map_from(Some(pools));
        self.check.check_change(Change::Upgrade(&map)).await?;
        self.moved_pools.inherit_overrides_at_upgrade(&map);
        let usage = data.split_off(buckets_length.min(data.len()));
        state::import_buckets(&data, &self.limiters)?;
        self.bans.publish_bans();
        self.snapshots.rebuild_pools();
        self.pool_overrides
            .sync_pool_overrides(&self.node.config.plan(), &self.node.config.snapshot());
        *self.carryover.lock() = Carryover::default();

        let mut processes = Vec::new();
        let inboxes = descriptors.split_off(earlier.len().min(descriptors.len()));
        self.quic_router.import(quic.into_iter().zip(inboxes));
        for (process, socket) in earlier.into_iter().zip(descriptors) {
            let (link, requests) = Link::open(socket).map_err(|error| error.to_string())?;
            processes.push((self.processes.add_old_process(process, link), requests));
        }
        takeover.previous_version.lock().clone_from(&sender.version);
        let previous = self.processes.add_old_process(sender, Arc::clone(&takeover.link));
        self.processes.apply_inherited_counts();
        for pool in self.node.config.snapshot().pools() {
            if let Some(rate) = services.zone_rates.get(&pool.plan().rule.to_string()) {
                pool.inherit_zone_rate(*rate);
            }
        }
        self.services.upgrade(Upgrade::Import(&services)).await;
        let activated = self.sockets.activate_replacements();
        activated.map_err(|error| format!("cannot listen on a changed address: {error}"))?;
        if let Some(cluster) = &self.node.cluster {
            if !cluster.resume(SuspendedState { state, usage }).await {
                return Err("the gossip agent did not start".to_owned());
            }
            wait_for_first_peer(cluster).await;
        }
        self.node.phase.finish_takeover();
        // The inherited leases must be renewed even if the commit is delayed.
        self.services.upgrade(Upgrade::Resume).await;

        for (process, requests) in processes {
            self.monitor.supervise(process, (Vec::new(), requests), Arc::default(), tasks);
        }
        let committed = Arc::new(Notify::new());
        self.monitor.supervise(previous, (early_requests, requests), Arc::clone(&committed), tasks);
        if takeover.offer.node.is_none() && self.node.cluster.is_some() {
            // A standalone node has none of the cluster's state to hand over. The previous process
            // does not wait for a long transfer.
            let _ = timeout(2 * DEADLINE, barrier.wait(time::now())).await;
            self.bans.publish_bans();
        } else {
            barrier.resume().await;
        }
        let pending = takeover.pending.lock().take();
        if let Some(responder) = pending {
            responder.reply(()).await;
        }
        committed.notified().await;
        self.requests.accept_run_loop_commands();
        Ok(())
    }

    /// Reports the completed upgrade, once this process handles signals.
    pub(crate) fn report_upgrade(&self, takeover: &Takeover) {
        // Log rotation during the upgrade has signaled only the previous process.
        self.processes.reopen_access_log();
        let (from, to) = (takeover.previous_version.lock().clone(), version());
        tracing::info!(target: LOG_TARGET, from, to, "upgraded");
        let text = format!("{} was upgraded from version {from} to {to}", self.node.name);
        let token = takeover.offer.client_token.clone();
        caller::sync_scope(takeover.offer.client.map(|address| Caller { address, token }), || {
            self.node.events.tell(EventKind::NodeUpgraded, &self.node.name, text)
        });
    }
}

/// Rejects a first key that would separate the node from its live plaintext peers. Each side would
/// grant the whole quota and keep its own bans.
fn check_first_key(offer: &Offer, state: &State, plan: &Plan, now_ms: u64) -> Result<(), String> {
    let (Some(running), Some(address), Some(next)) = (&offer.owner, offer.address, &plan.cluster)
    else {
        return Ok(());
    };
    let adds_first_key = !running.has_keys() && next.keys.is_some();
    let accepts_plaintext = next.plaintext_until.is_some_and(|until| until > now_ms);
    if !adds_first_key || accepts_plaintext {
        return Ok(());
    }
    let Some(peer) = state.live_peers(address).next() else { return Ok(()) };
    Err(format!(
        "the new key would separate this node from its plaintext peers, such as {peer}; on every \
         node, set `cluster.accept_plaintext_until` to a future time by which all nodes will be \
         upgraded"
    ))
}

/// Waits until the node no longer counts as isolated, since that could reject limited requests.
pub(super) async fn wait_for_first_peer(cluster: &Cluster) {
    let rejoined = async {
        while !cluster.has_active_peer() && cluster.startup_sync() != StartupSync::Complete {
            sleep(Duration::from_millis(1)).await;
        }
    };
    let _ = timeout(REJOIN_TIMEOUT, rejoined).await;
}

/// The cluster and address under which peers know this process.
pub(super) fn membership(boot_plan: &Plan, cluster: Option<&Cluster>) -> Option<Membership> {
    let (cluster, plan) = (cluster?, boot_plan.cluster.as_ref()?);
    Some(Membership { label: plan.label.clone(), address: cluster.address().0 })
}
