//! The new process's side of the handover.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::frame::Attachments;
use super::link::{Incoming, Link};
use super::protocol::{Handover, Membership, Prepared, Request};
use super::state;
use super::takeover::{PREDECESSOR_GONE, Takeover};
use crate::base::events::EventKind;
use crate::cluster::{Cluster, StartupSync, SuspendedState};
use crate::node::instance::Node;

/// Maximum time for which rate limit decisions wait for this process to rejoin its peers.
const REJOIN_TIMEOUT: Duration = Duration::from_millis(300);

impl Takeover {
    /// Reports that `node` is accepting connections, and waits until it is the main process.
    pub(in crate::node) async fn complete(&self, node: &Node) {
        let pending = self.pending.lock().take();
        if let Some(responder) = pending {
            responder.reply(()).await;
        }
        self.committed.notified().await;
        let (from, to) = (self.previous_version.lock().clone(), env!("CARGO_PKG_VERSION"));
        tracing::info!(from, to, "upgraded");
        let text = format!("{} was upgraded from version {from} to {to}", node.name);
        node.emit_event(EventKind::NodeUpgraded, text);
    }
}

impl Node {
    /// Reports that this process is ready, and then imports the state of the running process and
    /// continues its gossip. Does nothing in a process that was started normally.
    pub(in crate::node) async fn take_over(self: &Arc<Self>) -> Result<(), String> {
        let Some(takeover) = self.upgrade.takeover.lock().clone() else { return Ok(()) };
        self.sockets.close_unused_inherited();
        let channels = (takeover.pending.lock().take(), takeover.requests.lock().take());
        let (Some(responder), Some(mut requests)) = channels else { return Ok(()) };
        responder.reply(Prepared { membership: self.membership() }).await;

        // Token requests can arrive first, because the running process delegates before it exports.
        let mut early_requests = Vec::new();
        let (handover, Attachments { mut data, descriptors }) = loop {
            match requests.recv().await.ok_or(PREDECESSOR_GONE)? {
                Incoming { request: Request::TakeOver(handover), attachments, responder } => {
                    *takeover.pending.lock() = Some(responder);
                    break (handover, attachments);
                }
                other => early_requests.push(other),
            }
        };
        let Handover { state, buckets_length, sender, earlier } = *handover;
        let state = state::import_state(&state, &self.overrides)?;
        let usage = data.split_off(buckets_length.min(data.len()));
        state::import_buckets(&data, &self.rule_deps.limiters)?;
        self.publish_bans();
        self.sync_pool_overrides(&self.plan(), &self.snapshot.current());

        let mut processes = Vec::new();
        for (process, socket) in earlier.into_iter().zip(descriptors) {
            let (link, requests) = Link::open(socket).map_err(|error| error.to_string())?;
            processes.push((self.add_old_process(process, link), requests));
        }
        takeover.previous_version.lock().clone_from(&sender.version);
        let previous = self.add_old_process(sender, Arc::clone(&takeover.link));
        self.apply_inherited_counts();
        if let Some(cluster) = &self.cluster {
            if !cluster.resume(SuspendedState { state, usage }).await {
                return Err("the gossip agent did not start".to_owned());
            }
            wait_for_first_peer(cluster).await;
        }
        *self.upgrade.takeover.lock() = None;

        for (process, requests) in processes {
            self.supervise(process, (Vec::new(), requests), Arc::default());
        }
        self.supervise(previous, (early_requests, requests), Arc::clone(&takeover.committed));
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
    let has_peer =
        || cluster.members().iter().any(|member| !member.is_local && member.state.is_active());
    let rejoined = async {
        while !has_peer() && cluster.startup_sync() != StartupSync::Complete {
            sleep(Duration::from_millis(1)).await;
        }
    };
    let _ = timeout(REJOIN_TIMEOUT, rejoined).await;
}
