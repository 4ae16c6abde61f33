//! The view of the node and its peers that the ACME tasks share.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use tidegate_acme::message::{Request, Response};
use tidegate_base::common::{Actor, NodeId, time};
use tidegate_cluster::replication::channel;
use tidegate_cluster::{MemberView, StartupSync};
use tokio::time::sleep;

use super::state::Acme;
use crate::shared_config::SharedConfig;
use crate::state::NodeHandles;

const LOG_TARGET: &str = "tidegate::node::acme::context";

/// How long a node that starts without reaching a peer waits before it orders certificates that the
/// cluster may already have.
const ISOLATED_START_DELAY: Duration = Duration::from_secs(30);
/// How long a starting cluster node waits for its member list to become complete.
const START_DELAY: Duration = Duration::from_secs(2);
/// Time limit for a peer's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before a request is sent again to a peer that has not responded.
const RESEND_DELAY: Duration = Duration::from_millis(250);

/// Runs the ACME tasks whenever the state of the node allows it.
pub(crate) struct AcmeService {
    pub(super) node: Arc<NodeHandles>,
    shared_config: Option<Arc<SharedConfig>>,
    pub(super) acme: Arc<Acme>,
}

impl AcmeService {
    pub(crate) fn new(
        node: Arc<NodeHandles>,
        shared_config: Option<Arc<SharedConfig>>,
        acme: Arc<Acme>,
    ) -> Self {
        AcmeService { node, shared_config, acme }
    }
}

/// A handle for tasks. It does not keep the node alive.
#[derive(Clone)]
pub(super) struct Context {
    pub(super) acme: Arc<Acme>,
    service: Weak<AcmeService>,
}

/// What the process is allowed to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Another process owns `state_dir`, or the node is gone.
    Detached,
    /// The node starts no task yet, because it is starting, or takes part in an apply or a drill.
    Waiting,
    /// The node runs tasks.
    Active,
    /// The node is shutting down, and leaves its tasks to its peers.
    Stopping,
}

/// The result of one request.
pub(super) enum Reply {
    Response(Response),
    /// The process has exited, or has no gossip keys.
    Absent,
    /// The peer may respond later.
    Unresponsive,
}

impl Role {
    /// Whether peers should leave a task to this node if it has the highest score.
    pub(super) fn is_candidate(self) -> bool {
        matches!(self, Role::Waiting | Role::Active)
    }
}

impl Context {
    pub(super) fn of(service: &Arc<AcmeService>) -> Context {
        Context { acme: Arc::clone(&service.acme), service: Arc::downgrade(service) }
    }

    pub(super) fn role(&self) -> Role {
        let Some(service) = self.service.upgrade() else { return Role::Detached };
        if service.node.phase.is_taking_over() || service.node.phase.is_superseded() {
            return Role::Detached;
        }
        let has_waited = self.has_waited_for_peers(&service);
        // The CA may validate through any node, and until the commit, some nodes lack the new
        // listeners. The revision may also be rolled back.
        let is_on_probation =
            service.shared_config.as_deref().is_some_and(SharedConfig::is_on_probation);
        if service.node.phase.is_draining() {
            Role::Stopping
        } else if service.node.config.plan().drill {
            Role::Waiting
        } else if has_waited && !is_on_probation && service.node.phase.is_serving() {
            Role::Active
        } else {
            Role::Waiting
        }
    }

    /// Whether a new process has taken over in an upgrade.
    pub(super) fn is_superseded(&self) -> bool {
        self.service.upgrade().is_some_and(|service| service.node.phase.is_superseded())
    }

    /// Whether the peers have had enough time to send their records since the node started.
    fn has_waited_for_peers(&self, service: &AcmeService) -> bool {
        let Some(cluster) = &service.node.cluster else { return true };
        // A node without `peers` and without an account may have lost its disk. Its former peers
        // need some time to find it.
        let is_synced = cluster.startup_sync() == StartupSync::Complete
            && (cluster.members().len() > 1 || self.has_account());
        let delay = if is_synced { START_DELAY } else { ISOLATED_START_DELAY };
        time::now() >= service.node.phase.started + delay
    }

    /// Whether this node has an account or a certificate for its configured names.
    fn has_account(&self) -> bool {
        let state = self.acme.state.lock();
        state.replica.managed().any(|(_, entry)| entry.record.has_result())
    }

    /// This node's ID and its live peers.
    pub(super) fn members(&self) -> (NodeId, Vec<MemberView>) {
        let members = self
            .service
            .upgrade()
            .and_then(|service| Some(service.node.cluster.as_deref()?.members()));
        let members = members.unwrap_or_default();
        let local = members.iter().find(|member| member.is_local);
        let peers = members.iter().filter(|member| member.is_live_peer());
        (local.map_or(NodeId(0), |member| member.node_id), peers.cloned().collect())
    }

    /// Sends `request` to `peer` once.
    pub(super) async fn send(&self, peer: &MemberView, request: &Request) -> Reply {
        let Some(channel) = &self.acme.deps.channel else { return Reply::Absent };
        let (node, address) = (Some(peer.node_id), peer.sync_address);
        // The response is in the payload, because it can exceed the size limit of a header.
        let sending = channel.request_node::<()>(node, address, request, &[], RESPONSE_TIMEOUT);
        let reply = match Box::pin(sending).await {
            Ok(((), payload)) => match serde_json::from_slice(&payload) {
                Ok(Response::Unavailable) | Err(_) => Reply::Unresponsive,
                Ok(response) => Reply::Response(response),
            },
            Err(channel::Error::Connect(e)) if e.kind() == io::ErrorKind::ConnectionRefused => {
                Reply::Absent
            }
            Err(error @ channel::Error::WrongNode(..)) => {
                tracing::warn!(target: LOG_TARGET, peer = %peer.name, %error, "ACME request reached the wrong node");
                Reply::Absent
            }
            // A peer with too many concurrent handshakes fails them too, but responds later.
            Err(channel::Error::Handshake(_)) if peer.keys.is_empty() => Reply::Absent,
            Err(error) => {
                tracing::debug!(target: LOG_TARGET, peer = %peer.name, %error, "ACME request to a peer failed");
                Reply::Unresponsive
            }
        };
        let is_unresponsive = matches!(reply, Reply::Unresponsive);
        self.acme.state.lock().peers.record_contact(actor(peer), is_unresponsive, time::now());
        reply
    }

    /// Sends `request` to every live peer, and returns their responses. An unresponsive peer is
    /// waited for until it leaves the member list or its grace period ends.
    pub(super) async fn broadcast(&self, request: &Request) -> Vec<(NodeId, Response)> {
        let peers = self.members().1;
        let responses = join_all(peers.iter().map(|peer| self.deliver(peer, request))).await;
        responses.into_iter().flatten().collect()
    }

    /// Sends `request` to `peer` repeatedly until it responds. Returns `None` if the peer is
    /// absent, leaves the member list, or has been unresponsive for its whole grace period.
    async fn deliver(&self, peer: &MemberView, request: &Request) -> Option<(NodeId, Response)> {
        loop {
            if self.acme.state.lock().peers.is_skipped(actor(peer), time::now()) {
                tracing::warn!(target: LOG_TARGET, peer = %peer.name, "continuing certificate order without a peer");
                return None;
            }
            match self.send(peer, request).await {
                Reply::Response(response) => return Some((peer.node_id, response)),
                Reply::Absent => return None,
                Reply::Unresponsive => sleep(RESEND_DELAY).await,
            }
            if !self.members().1.iter().any(|member| actor(member) == actor(peer)) {
                return None;
            }
        }
    }
}

pub(super) fn actor(member: &MemberView) -> Actor {
    Actor { node: member.node_id, boot: member.boot_id }
}
