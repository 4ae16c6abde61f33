//! Derives the node's fitness to hold floating IPs from its readiness, workers and backends.

use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidegate_base::common::time;
use tidegate_cluster::floating_ips::Fitness;
use tidegate_proxy::{Snapshot, Workers};
use tokio::time::{sleep, timeout};

use super::backends::BackendMonitor;
use super::context::Context;
use super::service::FloatingIpService;
use super::{gateways, served_pools};
use crate::lifecycle::upgrade::OldProcesses;
use crate::services::maintenance::Maintenance;
use crate::services::readiness::Readiness;
use crate::state::NodeHandles;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const BACKEND_INTERVAL: Duration = Duration::from_millis(500);
/// A worker that takes longer to respond is stalled rather than busy.
const WORKER_TIMEOUT: Duration = Duration::from_secs(3);

/// Connects the floating IPs to the node's health and lifecycle.
pub(crate) struct FloatingIpMonitor {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) workers: Arc<Workers>,
    pub(crate) old_processes: Arc<OldProcesses>,
    pub(crate) maintenance: Arc<Maintenance>,
    pub(crate) floating_ips: Arc<FloatingIpService>,
    pub(crate) readiness: Arc<Readiness>,
}

impl FloatingIpMonitor {
    /// Gives the driver the state of the pools before its first run. After an upgrade, it would
    /// otherwise rate this node as ready for a gateway, which a holder of 0.8.0 would hand over.
    pub(super) fn report_initial_pools(&self) {
        let addresses = self.addresses();
        if !addresses.is_empty() {
            let snapshot = self.node.config.snapshot();
            let pools = BackendMonitor::default().update(time::now(), &snapshot, &addresses);
            self.floating_ips.update_inputs(|inputs| inputs.pools = pools);
        }
    }

    fn addresses(&self) -> Vec<IpAddr> {
        self.node.config.plan().floating_ips.iter().map(|ip| ip.address).collect()
    }
}

/// Periodically reports this node's fitness and the state of its pools for the elections. Runs
/// until the node is dropped, and sleeps while no address is configured.
pub(super) async fn monitor_health(monitor: Weak<FloatingIpMonitor>) {
    let (mut backends, mut next_count) = (BackendMonitor::default(), time::now());
    loop {
        let Some(monitor) = monitor.upgrade() else { return };
        if monitor.node.config.plan().floating_ips.is_empty() {
            let configured = Arc::clone(&monitor.floating_ips.configured);
            drop(monitor);
            configured.notified().await;
            continue;
        }
        let previous = monitor.floating_ips.context.inputs.lock().health;
        let health = if monitor.readiness.may_be_cut_off() {
            Fitness::Ineligible
        } else if monitor.maintenance.is_enabled() {
            Fitness::Leaving
        } else if monitor.node.phase.is_waiting_for_peers(monitor.node.cluster.as_deref()) {
            // A new node stays ineligible, because it may not have reached the holder yet. A node
            // that rejoins after a failed upgrade keeps its addresses.
            previous
        } else if !workers_respond(&monitor.workers).await {
            Fitness::Stalled
        } else if monitor.readiness.check_ready().is_err() {
            Fitness::Unready
        } else {
            Fitness::Ready
        };
        // A node that has become ready must report its backends before it is offered an address.
        if health != previous || time::now() >= next_count {
            let snapshot = monitor.node.config.snapshot();
            let mut pools = backends.update(time::now(), &snapshot, &monitor.addresses());
            let lacks_active_backend =
                snapshot.active_standby_pools().any(|pool| !pool.has_available_backend());
            if lacks_active_backend && !monitor.readiness.may_yield() {
                // The outages still count against this node as a standby.
                pools.values_mut().for_each(|pools| pools.confirmed = 0);
            }
            update_groups(&monitor.floating_ips.context, &snapshot);
            next_count = time::now() + BACKEND_INTERVAL;
            monitor
                .floating_ips
                .update_inputs(|inputs| (inputs.health, inputs.pools) = (health, pools));
        }
        drop(monitor);
        sleep(CHECK_INTERVAL).await;
    }
}

/// Reports the gateways that the rules show, and the pools behind each of the resulting groups.
fn update_groups(context: &Context, snapshot: &Snapshot) {
    let plans = Arc::clone(&context.inputs.lock().plans);
    let statuses = context.statuses.lock().clone();
    // Until the driver has looked for an address's network, the guesses would tie too much.
    if plans.iter().all(|plan| statuses.contains_key(&plan.address)) {
        let networks = statuses.into_iter().filter_map(|(ip, status)| Some((ip, status.network?)));
        context.elections.set_topology(gateways::topology(snapshot, &plans, &networks.collect()));
    }
    let groups = context.elections.groups();
    for (addresses, served) in served_pools::list(snapshot, &groups) {
        for address in addresses {
            context.elections.set_pools(*address, served.clone());
        }
    }
}

async fn workers_respond(workers: &Workers) -> bool {
    let mut ping = std::pin::pin!(workers.answer());
    match timeout(WORKER_TIMEOUT, &mut ping).await {
        Ok(are_running) => are_running,
        // If the whole process was paused, the workers have not had their turn yet.
        Err(_) => timeout(5 * CHECK_INTERVAL, ping).await == Ok(true),
    }
}
