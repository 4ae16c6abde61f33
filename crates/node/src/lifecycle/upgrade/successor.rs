//! The new process's side of the handover.

use std::sync::Arc;
use std::time::Duration;

use tidegate_admin::caller;
use tidegate_base::common::events::EventKind;
use tidegate_base::common::version::version;
use tidegate_cluster::{Cluster, StartupSync, SuspendedState};
use tidegate_net::socket_registry::Transport;
use tidegate_proxy::upstream::Carryover;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::frame::Attachments;
use super::link::{Incoming, Link};
use super::protocol::{Handover, Membership, Prepared, Request};
use super::state;
use super::takeover::{PREDECESSOR_GONE, Takeover};
use crate::change::check::Change;
use crate::change::warnings::{Activation, limit_warnings};
use crate::instance::Node;
use crate::lifecycle::startup_wait::wait_for_peers;
use crate::listeners::{PendingListeners, listen_addresses};
use crate::services::{LoadedState, Upgrade};

const LOG_TARGET: &str = "tidegate::node::upgrade::successor";

/// Maximum time for which rate limit decisions wait for this process to rejoin its peers.
const REJOIN_TIMEOUT: Duration = Duration::from_millis(300);

impl Takeover {
    /// Reports the completed upgrade of `node`, which now handles signals.
    pub(crate) fn complete(&self, node: &Node) {
        // Log rotation during the upgrade has signaled only the previous process.
        node.reopen_access_log();
        let (from, to) = (self.previous_version.lock().clone(), version());
        tracing::info!(target: LOG_TARGET, from, to, "upgraded");
        let text = format!("{} was upgraded from version {from} to {to}", node.name);
        caller::sync_scope(self.offer.client, || node.emit_event(EventKind::NodeUpgraded, text));
    }
}

impl Node {
    /// Reports that this process is ready, imports the state of the running process and continues
    /// its gossip. Returns when the upgrade can no longer fail, and this process must start accepting.
    /// The caller holds the `listeners` lock.
    pub(crate) async fn take_over(
        self: &Arc<Self>,
        bound: &mut PendingListeners,
    ) -> Result<(), String> {
        let Some(takeover) = self.upgrade.takeover.lock().clone() else { return Ok(()) };
        let adopted = bound.quic.adopt(&self.sockets, &takeover.offer.quic_listeners);
        adopted.map_err(|error| error.to_string())?;
        self.sockets.close_unused_inherited();
        let channels = (takeover.pending.lock().take(), takeover.requests.lock().take());
        let (Some(responder), Some(mut requests)) = channels else { return Ok(()) };
        let listeners = listen_addresses(&self.plan(), Transport::Tcp).collect();
        let udp_listeners = listen_addresses(&self.plan(), Transport::Udp).collect();
        let mut services = LoadedState::default();
        self.services.all().iter().for_each(|service| service.report_loaded(self, &mut services));
        let warnings = match &takeover.offer.limits {
            Some(previous) => limit_warnings(previous, &self.limit_summary(), Activation::Upgrade),
            None => Vec::new(),
        };
        let prepared = Prepared {
            membership: self.membership(),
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
        if takeover.offer.lookups.is_none() {
            // That version does not restore the files that this process has just read.
            let needs_files =
                self.services.shared_config.is_some() || !self.plan().acme.names.is_empty();
            if needs_files && takeover.is_state_deleted {
                return Err(
                    "`state_dir` was deleted while the node was running, so shared rules or \
                            certificates would be lost; restart the node instead"
                        .to_owned(),
                );
            }
            self.check_resolved_names(&sender.metrics)?;
        }
        let state = state::import_state(&state, &self.overrides)?;
        // Splits and the pool layout appeared in the same version.
        let applies_splits = pools.is_some();
        let routes = self.previous_routes(pools);
        self.check_change(Change::Upgrade { previous: &routes, applies_splits }).await?;
        self.inherit_overrides_at_upgrade(&routes);
        let usage = data.split_off(buckets_length.min(data.len()));
        state::import_buckets(&data, &self.rule_deps.limiters)?;
        self.publish_bans();
        self.rebuild_pools();
        self.sync_pool_overrides(&self.plan(), &self.snapshot.current());
        *self.rule_deps.carryover.lock() = Carryover::default();

        let mut processes = Vec::new();
        let inboxes = descriptors.split_off(earlier.len().min(descriptors.len()));
        self.quic_router.import(quic.into_iter().zip(inboxes));
        for (process, socket) in earlier.into_iter().zip(descriptors) {
            let (link, requests) = Link::open(socket).map_err(|error| error.to_string())?;
            processes.push((self.add_old_process(process, link), requests));
        }
        takeover.previous_version.lock().clone_from(&sender.version);
        let previous = self.add_old_process(sender, Arc::clone(&takeover.link));
        self.apply_inherited_counts();
        for pool in self.snapshot.current().pools() {
            if let Some(rate) = services.zone_rates.get(&pool.plan().rule.to_string()) {
                pool.inherit_zone_rate(*rate);
            }
        }
        self.services.upgrade(self, Upgrade::Import(&services)).await;
        let activated = self.sockets.activate_replacements();
        activated.map_err(|error| format!("cannot listen on a changed address: {error}"))?;
        if let Some(cluster) = &self.cluster {
            if !cluster.resume(SuspendedState { state, usage }).await {
                return Err("the gossip agent did not start".to_owned());
            }
            wait_for_first_peer(cluster).await;
        }
        *self.upgrade.takeover.lock() = None;
        // The inherited leases must be renewed even if the commit is delayed.
        self.services.upgrade(self, Upgrade::Resume).await;

        for (process, requests) in processes {
            self.supervise(process, (Vec::new(), requests), Arc::default());
        }
        let committed = Arc::new(Notify::new());
        self.supervise(previous, (early_requests, requests), Arc::clone(&committed));
        if takeover.offer.node.is_none()
            && let Some(cluster) = &self.cluster
        {
            // A standalone node has none of the cluster's state to hand over.
            wait_for_peers(|| cluster.startup_sync()).await;
            self.publish_bans();
        }
        let pending = takeover.pending.lock().take();
        if let Some(responder) = pending {
            responder.reply(()).await;
        }
        committed.notified().await;
        self.accept_run_loop_commands();
        Ok(())
    }

    /// The cluster and address under which peers know this process.
    pub(super) fn membership(&self) -> Option<Membership> {
        let (cluster, plan) = (self.cluster.as_ref()?, self.boot_plan.cluster.as_ref()?);
        Some(Membership { label: plan.label.clone(), address: cluster.address().0 })
    }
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
