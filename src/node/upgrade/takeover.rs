//! The new process's side of an upgrade.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::frame::Attachments;
use super::launch::startup_path;
use super::link::{Incoming, Link, Requests, Responder};
use super::protocol::{
    Handover, HelloReply, Membership, Offer, PROTOCOL_VERSION, Prepared, Request,
};
use super::state;
use crate::base::events::EventKind;
use crate::cluster::overrides::Overrides;
use crate::cluster::{Cluster, InheritedIdentity, StartupSync, SuspendedState};
use crate::net::socket_registry::{SocketGroup, SocketRegistry};
use crate::net::tls::TicketKeys;
use crate::node::instance::Node;

/// Maximum time for which rate limit decisions wait for this process to rejoin its peers.
const REJOIN_TIMEOUT: Duration = Duration::from_millis(300);

const PREDECESSOR_GONE: &str = "the running process canceled the upgrade";

/// The connection to the running process, and the state that it has offered.
pub(in crate::node) struct Takeover {
    link: Arc<Link>,
    requests: Mutex<Option<Requests>>,
    /// The request that this process is working on.
    pending: Mutex<Option<Responder>>,
    offer: Box<Offer>,
    sockets: SocketRegistry,
    state_lock: Mutex<Option<File>>,
    previous_version: Mutex<String>,
    /// Notified when the previous process has stopped accepting or has exited.
    committed: Arc<Notify>,
}

impl Takeover {
    /// Receives the offer of the running process over `socket`.
    pub(in crate::node) async fn accept(socket: OwnedFd) -> Result<Arc<Takeover>, String> {
        let (link, mut requests) = Link::open(socket).map_err(|error| error.to_string())?;
        let Incoming { request, responder, .. } = requests.recv().await.ok_or(PREDECESSOR_GONE)?;
        if !matches!(request, Request::Hello { protocol: PROTOCOL_VERSION }) {
            let reason =
                "the running version uses another upgrade protocol; restart the node instead";
            responder.fail(reason.to_owned()).await;
            return Err(reason.to_owned());
        }
        responder.reply(HelloReply { version: env!("CARGO_PKG_VERSION").to_owned() }).await;
        let Some(Incoming { request: Request::Prepare(offer), attachments, responder }) =
            requests.recv().await
        else {
            return Err(PREDECESSOR_GONE.to_owned());
        };
        let mut descriptors = attachments.descriptors.into_iter();
        let groups = offer.sockets.iter().map(|&(description, count)| SocketGroup {
            description,
            sockets: descriptors.by_ref().take(count).collect(),
        });
        let sockets = SocketRegistry::with_inherited(groups.collect());
        Ok(Arc::new(Takeover {
            link,
            requests: Mutex::new(Some(requests)),
            pending: Mutex::new(Some(responder)),
            offer,
            sockets,
            state_lock: Mutex::new(descriptors.next().map(File::from)),
            previous_version: Mutex::default(),
            committed: Arc::default(),
        }))
    }

    /// The binary to start at the next upgrade.
    pub(in crate::node) fn binary(takeover: Option<&Takeover>) -> io::Result<PathBuf> {
        takeover.map_or_else(startup_path, |takeover| Ok(takeover.offer.binary.clone()))
    }

    /// A registry with the sockets of the running process.
    pub(in crate::node) fn sockets(&self) -> SocketRegistry {
        self.sockets.clone()
    }

    /// Copies the overrides and ticket secrets of the running process, and returns its identity.
    pub(in crate::node) fn inherit(
        &self,
        overrides: &Overrides,
        tickets: &TicketKeys,
    ) -> Result<InheritedIdentity, String> {
        state::import_state(&self.offer.overrides, overrides)?;
        state::import_tickets(&self.offer.tickets, tickets);
        Ok(InheritedIdentity { node: self.offer.node, state_lock: self.state_lock.lock().take() })
    }

    /// Reports to the running process why this process cannot take over.
    pub(in crate::node) async fn fail(&self, reason: String) {
        let pending = self.pending.lock().take();
        if let Some(responder) = pending {
            responder.fail(reason).await;
        }
    }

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
