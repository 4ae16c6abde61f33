//! The tasks of a running node: respond to queries, check unknown nodes, and keep the record current.

mod former_members;
mod restores;

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tidegate_base::common::{NodeId, time};
use tidegate_cluster::{Cluster, Quarantine};
use tokio::sync::watch;
use tokio::time::sleep;

use self::former_members::contact_former_members;
use self::restores::{Introductions, consult_members};
use super::evidence::Evidence;
use super::ownership::LocalNode;
use super::seed_check::SeedCheck;
use super::{Conflict, StateOwner, query};
use crate::peers::seeds::Seeds;
use crate::services::readiness::SeedClient;
use crate::services::{Hook, Service, Startup, done};
use crate::shared_config::SharedConfig;
use crate::state::{NodeHandles, Tasks};
use crate::storage::changes::ChangeCursor;
use crate::storage::disk_queue::DiskQueue;
use crate::storage::registry::OWNER;

const LOG_TARGET: &str = "tidegate::node::state_owner::monitor";

/// Interval between updates of the record, which also restore a lost file.
const RECORD_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between checks for nodes that wait in the quarantine.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const QUERY_ATTEMPTS: u32 = 3;

/// Checks that the peers of a cluster node have the state of the same cluster.
pub(crate) struct OwnerService {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) owner: Arc<StateOwner>,
    pub(crate) shared_config: Option<Arc<SharedConfig>>,
    /// The survey's latest lookup of `cluster.peers`.
    pub(crate) seeds: watch::Receiver<Seeds>,
    pub(crate) client: Arc<SeedClient>,
    pub(crate) introductions: Mutex<Option<Introductions>>,
}

impl Service for Arc<OwnerService> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        if step == Startup::Reachable {
            self.verify_peers(tasks);
        }
        if step == Startup::Complete {
            tasks.spawn("state owner", maintain(Arc::downgrade(self)));
        }
        done()
    }
}

/// Keeps the record and its file current. Runs until the node is dropped.
async fn maintain(service: Weak<OwnerService>) {
    let (mut has_failed, mut written, mut file) = (false, None, ChangeCursor::default());
    let disk = DiskQueue::default();
    loop {
        let Some(service) = service.upgrade() else { return };
        service.update_record();
        Box::pin(service.introduce_origin()).await;
        // After an upgrade, the directory belongs to the new process.
        let is_superseded = service.node.phase.is_superseded();
        let dir = if is_superseded { None } else { service.client.plan.state_dir.clone() };
        let record = service.owner.record();
        let is_due = file.take_change(&service.node.state_changes, &[OWNER])
            || has_failed
            || written.as_ref() != Some(&record);
        let ticks = service.node.ticks;
        drop(service);
        if is_due && let Some(dir) = dir {
            written = Some(record.clone());
            let error = disk.run(move || record.write(&dir)).await.flatten().err();
            if !has_failed && let Some(error) = &error {
                tracing::warn!(target: LOG_TARGET, %error, "cannot record the cluster that owns `state_dir`");
            }
            has_failed = error.is_some();
        }
        ticks.sleep_until_multiple(RECORD_INTERVAL).await;
    }
}

/// Checks the nodes that wait in the quarantine.
async fn check_peers(service: Weak<OwnerService>, quarantine: Arc<Quarantine>) {
    loop {
        let waiting = quarantine.take_waiting().await;
        let Some(service) = service.upgrade() else { return };
        // In a cluster that is forming, gossip often introduces a sender before its check starts.
        let members = service.cluster.members();
        let mut checks = Vec::new();
        for (id, address) in waiting {
            if members.iter().any(|member| member.node_id == id && member.state.is_active()) {
                service.admit(id, address);
            } else {
                checks.push(Box::pin(service.check(id, address)));
            }
        }
        join_all(checks).await;
        drop(service);
        sleep(CHECK_INTERVAL).await;
    }
}

impl OwnerService {
    /// Starts responding to queries and checking unknown nodes, which a join may depend on.
    fn verify_peers(self: &Arc<Self>, tasks: &Tasks) {
        if let Some(channel) = self.owner.channel.clone() {
            let service = Arc::downgrade(self);
            let handler = move |source: Option<Option<Evidence>>, _: Bytes| {
                let service = service.upgrade();
                async move {
                    let Some(service) = service else { return (None, Bytes::new()) };
                    (Some(Box::pin(service.respond(source.flatten())).await), Bytes::new())
                }
            };
            tasks.spawn("state owner queries", async move { channel.serve(handler).await });
            self.owner.ownership.lock().standing.start(time::now());
            tasks.spawn("serving members", consult_members(Arc::downgrade(self)));
            tasks.spawn("former members", contact_former_members(Arc::downgrade(self)));
        }
        let checking = check_peers(Arc::downgrade(self), Arc::clone(&self.owner.quarantine));
        tasks.spawn("quarantine", checking);
    }

    fn local_node(&self) -> LocalNode {
        let plan = self.node.config.plan();
        let revisions = self.shared_config.as_deref().map(|shared| shared.revision_ids());
        LocalNode {
            now: time::now(),
            started: self.node.phase.started,
            unix_ms: time::unix_ms(),
            bind: self.client.plan.bind,
            advertised: self.cluster.address().0,
            members: self.cluster.members(),
            has_absent_seed: self.cluster.absent_peers().iter().any(|peer| !peer.failed),
            revisions: revisions.unwrap_or_default(),
            has_rules: !plan.rules.is_empty(),
            has_shared_config: self.client.plan.shared_config,
            has_keys: self.owner.channel.is_some(),
            is_drill: plan.drill,
            ready_when_locked_out: plan.cluster.iter().any(|plan| plan.ready_when_locked_out),
        }
    }

    fn evidence(&self) -> Evidence {
        let local = self.local_node();
        self.owner.ownership.lock().evidence(&local)
    }

    /// Records the members, and marks the state as verified once all seeds have joined.
    fn update_record(&self) {
        let members = self.cluster.members();
        self.owner.ownership.lock().record_members(&members);
        // Another member may have checked these nodes.
        for member in members.iter().filter(|member| member.state.is_active()) {
            self.admit(member.node_id, member.address.0);
        }
        if self.owner.ownership.lock().is_verified() || self.owner.conflict().is_some() {
            return;
        }
        let (seeds, local) =
            (self.seeds.borrow().select(&self.client.plan.peers), self.local_node());
        if seeds.is_some_and(|seeds| seeds.missing_names().is_empty())
            && self.owner.ownership.lock().verify(&local)
        {
            self.owner.quarantine.lift();
        }
    }

    /// Evaluates the `peer` that has requested this node's evidence, and returns the evidence.
    async fn respond(&self, peer: Option<Evidence>) -> Evidence {
        if let Some(peer) = &peer {
            Box::pin(self.request_peer_ages(peer)).await;
        }
        let own = self.evidence();
        let Some(peer) = peer.filter(|peer| peer.node != own.node) else { return own };
        if let Some((id, address)) = peer.node.zip(peer.address) {
            self.evaluate(id, address, &peer).await;
        }
        own
    }

    /// Queries the node `id`, and admits it or reports why it is kept out.
    async fn check(&self, id: NodeId, address: SocketAddr) {
        let deadline = time::now() + query::QUERY_TIMEOUT;
        let own = self.evidence();
        if let Some(peer) = self.query(id, address, &own).await {
            Box::pin(self.request_peer_ages(&peer)).await;
            return self.evaluate(id, address, &peer).await;
        }
        match self.local_node().objection_to_silence(&own, id, time::now() >= deadline) {
            Some(problem) => self.report(address, problem),
            None => self.admit(id, address),
        }
    }

    /// Compares the evidence of `peer` with this node's, and admits the peer or reports the
    /// conflict.
    async fn evaluate(&self, id: NodeId, address: SocketAddr, peer: &Evidence) {
        if self.client.plan.shared_config
            && let Some(check) = SeedCheck::new(&self.evidence(), address, peer)
            && let Some(channel) = &self.owner.channel
            && Box::pin(self.client.excludes(channel, check)).await
        {
            let problem = "is rejected, because a restore separates it from this node's seeds; stop \
                           it, or correct `cluster.peers`";
            return self.report(address, problem);
        }
        let local = self.local_node();
        let mut ownership = self.owner.ownership.lock();
        let own = ownership.evidence(&local);
        match ownership.evaluate(&local, &own, address, peer) {
            Ok(needs_quarantine) => {
                if needs_quarantine {
                    self.owner.quarantine.impose(ownership.record.trusted_nodes());
                }
                self.expect_companions(&own, peer);
                self.admit(id, address);
            }
            Err(problem) => self.report(address, problem),
        }
    }

    /// Releases the node `id` from the quarantine, and clears the reported conflict if it concerns
    /// that node's address.
    fn admit(&self, id: NodeId, address: SocketAddr) {
        self.owner.conflict.lock().take_if(|conflict| conflict.address == address);
        self.owner.quarantine.admit(id);
    }

    /// Records why the node at `address` is not admitted. It is logged only if no other conflict is
    /// currently reported.
    fn report(&self, address: SocketAddr, problem: &str) {
        let error = format!("the node at {address} {problem}");
        if self.owner.conflict().is_none() {
            tracing::error!(target: LOG_TARGET, error, "not sharing state with a node");
        }
        *self.owner.conflict.lock() = Some(Conflict { at: time::now(), address, message: error });
    }

    /// Requests the evidence of the node `id`, with retries. Returns `None` if there are no cluster
    /// keys, if the node does not respond, or if another node responds at its address.
    async fn query(&self, id: NodeId, address: SocketAddr, own: &Evidence) -> Option<Evidence> {
        let deadline = time::now() + query::QUERY_TIMEOUT * QUERY_ATTEMPTS;
        for _ in 0..QUERY_ATTEMPTS {
            if time::now() >= deadline {
                break;
            }
            if let Some(evidence) = self.request(address, Some(own)).await {
                return evidence.node.is_none_or(|node| node == id).then_some(evidence);
            }
        }
        None
    }

    /// Requests the evidence of the node at `address` once. With `own`, that node evaluates this one.
    async fn request(&self, address: SocketAddr, own: Option<&Evidence>) -> Option<Evidence> {
        query::request_evidence(&self.client.plan, self.owner.channel.as_deref()?, address, own)
            .await
    }
}
