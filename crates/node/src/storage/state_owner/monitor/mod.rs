//! The tasks of a running node: respond to queries, check unknown nodes, and keep the record current.

mod former_members;
mod restores;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tidegate_base::common::{NodeId, time};
use tidegate_cluster::{Cluster, ClusterPlan, Quarantine, resolve_seeds};
use tidegate_net::Resolver;
use tokio::time::sleep;

use self::former_members::contact_former_members;
use self::restores::{Introductions, consult_members};
use super::evidence::{Doubt, Evidence, Outcome};
use super::relation::{Relation, Stranger, relate};
use super::{RESOLVE_TIMEOUT, StateOwner, query};
use crate::change::shared_config::SharedConfig;
use crate::services::{Hook, Service, Startup, done};
use crate::state::{NodeHandles, Tasks};
use crate::storage::changes::ChangeCursor;
use crate::storage::registry::OWNER;

const LOG_TARGET: &str = "tidegate::node::state_owner::monitor";

/// Interval between updates of the record, which also restore a lost file.
const RECORD_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between checks for nodes that wait in the quarantine.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const QUERY_ATTEMPTS: u32 = 3;
/// By this time, the gossip agent has resolved the seeds and lists the absent ones.
const MIN_UPTIME: Duration = Duration::from_secs(5);

/// Checks that peers have the state of the same cluster. It does nothing on a standalone node.
pub(crate) struct OwnerService {
    node: Arc<NodeHandles>,
    resolver: Resolver,
    state_owner: Option<Arc<StateOwner>>,
    shared_config: Option<Arc<SharedConfig>>,
    introductions: Mutex<Option<Introductions>>,
    /// Since when the state of each queried peer has existed, in Unix milliseconds.
    peer_since_ms: Mutex<BTreeMap<NodeId, u64>>,
}

#[derive(Clone, Copy)]
struct Monitor<'a> {
    service: &'a OwnerService,
    owner: &'a StateOwner,
    cluster: &'a Cluster,
    plan: &'a ClusterPlan,
}

impl OwnerService {
    pub(crate) fn new(
        node: Arc<NodeHandles>,
        resolver: Resolver,
        state_owner: Option<Arc<StateOwner>>,
        shared_config: Option<Arc<SharedConfig>>,
    ) -> Self {
        OwnerService {
            node,
            resolver,
            state_owner,
            shared_config,
            introductions: Mutex::default(),
            peer_since_ms: Mutex::default(),
        }
    }

    /// Starts responding to queries and checking unknown nodes, which a join may depend on.
    fn verify_peers(self: &Arc<Self>, tasks: &Tasks) {
        let Some(owner) = &self.state_owner else { return };
        if let Some(channel) = owner.channel.clone() {
            let service = Arc::downgrade(self);
            let handler = move |source: Option<Option<Evidence>>, _: Bytes| {
                let service = service.upgrade();
                async move {
                    let evidence = match service.as_deref().and_then(Monitor::of) {
                        Some(monitor) => Some(Box::pin(monitor.respond(source.flatten())).await),
                        None => None,
                    };
                    (evidence, Bytes::new())
                }
            };
            let serving = async move { channel.serve(handler).await };
            tasks.spawn("state owner queries", serving);
            owner.standing.lock().start(time::now());
            tasks.spawn("serving members", consult_members(Arc::downgrade(self)));
            tasks.spawn("former members", contact_former_members(Arc::downgrade(self)));
        }
        let checking = check_peers(Arc::downgrade(self), Arc::clone(&owner.quarantine));
        tasks.spawn("quarantine", checking);
    }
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
    loop {
        let Some(service) = service.upgrade() else { return };
        let Some(monitor) = Monitor::of(&service) else { return };
        monitor.update_record().await;
        Box::pin(monitor.introduce_origin()).await;
        // After an upgrade, the directory belongs to the new process.
        let dir =
            if service.node.phase.is_superseded() { None } else { monitor.plan.state_dir.clone() };
        let record = monitor.owner.record();
        let is_due = file.take_change(&service.node.state_changes, &[OWNER])
            || has_failed
            || written.as_ref() != Some(&record);
        let ticks = service.node.ticks;
        drop(service);
        if is_due && let Some(dir) = dir {
            written = Some(record.clone());
            let result = tokio::task::spawn_blocking(move || record.write(&dir)).await;
            let error = result.ok().and_then(Result::err);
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
        let Some(monitor) = Monitor::of(&service) else { return };
        // In a cluster that is forming, gossip often introduces a sender before its check starts.
        let members = monitor.cluster.members();
        let mut checks = Vec::new();
        for (id, address) in waiting {
            if members.iter().any(|member| member.node_id == id && member.state.is_active()) {
                monitor.admit(id, address);
            } else {
                checks.push(Box::pin(monitor.check(id, address)));
            }
        }
        join_all(checks).await;
        drop(service);
        sleep(CHECK_INTERVAL).await;
    }
}

impl<'a> Monitor<'a> {
    fn of(service: &'a OwnerService) -> Option<Monitor<'a>> {
        let (owner, cluster) = (service.state_owner.as_deref()?, service.node.cluster.as_deref()?);
        Some(Monitor {
            service,
            owner,
            cluster,
            plan: service.node.config.boot_plan.cluster.as_ref()?,
        })
    }

    fn doubt(self) -> Option<Doubt> {
        self.owner.record.lock().doubt
    }

    fn has_absent_seed(self) -> bool {
        self.cluster.absent_peers().iter().any(|peer| !peer.failed)
    }

    /// This node's current evidence, including the state that it has agreed to take from a peer but
    /// may not have received yet.
    fn evidence(self) -> Evidence {
        let mut record = self.owner.record();
        record.add_members(&self.cluster.members());
        let revisions = self.service.shared_config.as_deref().map(|shared| shared.revision_ids());
        let address = self.plan.bind.to_string();
        let has_seeds = record.seeds.iter().any(|seed| *seed != address);
        let plan = self.service.node.config.plan();
        let has_rules = !plan.rules.is_empty();
        let standing = *self.owner.standing.lock();
        let stays_ready = standing.is_established(time::now())
            || plan.cluster.as_ref().is_some_and(|cluster| cluster.ready_when_locked_out);
        let mut evidence = Evidence {
            address: Some(self.cluster.address().0),
            awaits_seed: has_seeds && (record.nodes.len() <= 1 || self.has_absent_seed()),
            revisions: revisions.unwrap_or_default(),
            has_rules,
            is_drill: plan.drill,
            is_serving: has_rules && stays_ready,
            peer_age_ms: self.peer_age_ms(&record),
            ..record.evidence(time::unix_ms())
        };
        if let Some(source) = self.owner.source.lock().as_ref() {
            evidence.anticipate(source);
        }
        evidence
    }

    /// Records the members, and marks the state as verified once all seeds have joined.
    async fn update_record(self) {
        self.record_members();
        if self.doubt().is_none() || !self.cluster.has_active_peer() {
            return;
        }
        self.owner.record.lock().is_foreign = false;
        let is_early = time::now() < self.service.node.phase.started + MIN_UPTIME;
        if self.has_absent_seed() || is_early || self.owner.conflict().is_some() {
            return;
        }
        let resolver = &self.service.resolver;
        if resolve_seeds(resolver, &self.plan.peers, RESOLVE_TIMEOUT).await.errors.is_empty() {
            self.owner.record.lock().doubt = None;
            if !self.plan.shared_config && !self.evidence().is_restored() {
                self.owner.quarantine.lift();
            }
        }
    }

    fn record_members(self) {
        let members = self.cluster.members();
        self.owner.record.lock().add_members(&members);
        // Another member may have checked these nodes.
        for member in members.iter().filter(|member| member.state.is_active()) {
            self.admit(member.node_id, member.address.0);
        }
    }

    /// Evaluates the `peer` that has requested this node's evidence, and returns the evidence.
    async fn respond(self, peer: Option<Evidence>) -> Evidence {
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
    async fn check(self, id: NodeId, address: SocketAddr) {
        let deadline = time::now() + query::QUERY_TIMEOUT;
        let own = self.evidence();
        let needs_evidence =
            own.doubt.is_some_and(Doubt::needs_evidence) && !own.nodes.contains(&id);
        let problem = match self.query(id, address, &own).await {
            Some(peer) => {
                Box::pin(self.request_peer_ages(&peer)).await;
                return self.evaluate(id, address, &peer).await;
            }
            None if own.origin.as_ref().is_some_and(|origin| origin.former_nodes.contains(&id)) => {
                Stranger::FormerMember.problem()
            }
            None if own.is_drill && self.owner.channel.is_some() => {
                "cannot show that it is a drill, as this node is; isolate the drill, or allow TCP \
                 connections to a host that should join it"
            }
            None if own.is_restored() && self.plan.shared_config => {
                "cannot show that it has no state from before this cluster was restored; allow TCP \
                 connections to it"
            }
            // Without shared configuration, a cluster can work although a firewall drops TCP.
            None if self.plan.shared_config && time::now() >= deadline => {
                "does not respond over TCP, so its cluster is unknown; retrying"
            }
            None if needs_evidence => {
                "cannot confirm that it belongs to the same cluster as this node's state; allow TCP \
                 connections to it, or stop this node and either empty its `state_dir` or, to share \
                 its state, delete only `cluster.json`"
            }
            None => return self.admit(id, address),
        };
        self.report(address, problem);
    }

    /// Compares the evidence of `peer` with this node's, and admits the peer or reports the
    /// conflict.
    async fn evaluate(self, id: NodeId, address: SocketAddr, peer: &Evidence) {
        if Box::pin(self.seeds_exclude(address, peer)).await {
            let problem = "is rejected, because a restore separates it from this node's seeds; stop \
                           it, or correct `cluster.peers`";
            return self.report(address, problem);
        }
        let _admission = self.owner.admission.lock();
        let own = self.evidence();
        let outcome = match relate(&own, peer, time::unix_ms()) {
            Relation::Open => own.negotiate(peer),
            Relation::Same => Outcome::Join,
            Relation::Separate(stranger) => return self.reject(address, stranger),
        };
        let problem = match outcome {
            Outcome::Join => {
                self.follow(&own, peer);
                self.adopt_origin(&own, peer);
                self.expect_companions(&own, peer);
                return self.admit(id, address);
            }
            // Only a node without active peers concludes that it has moved. Its next start then
            // sets its state aside.
            Outcome::Leave if !self.cluster.has_active_peer() => {
                self.owner.record.lock().is_foreign = true;
                "belongs to another cluster than this node's state; restart this node to set its \
                 state aside and join"
            }
            Outcome::Leave | Outcome::StayApart => {
                "has the state of another cluster; stop the node whose state is obsolete, empty \
                 its `state_dir`, and list the other node in its `cluster.peers`"
            }
        };
        self.report(address, problem);
    }

    /// Takes on the ages and the previous key file of the state that this node is going to receive
    /// from the admitted `peer`, so that both evaluate other nodes alike. If the peer's state is
    /// unverified after a change of keys, this node's state may become unverified too.
    fn follow(self, own: &Evidence, peer: &Evidence) {
        let is_new = own.revisions.is_empty();
        let takes_doubt = peer.passes_doubt_to(own);
        if is_new && self.plan.shared_config {
            *self.owner.source.lock() = Some(peer.clone());
        }
        let mut record = self.owner.record.lock();
        if takes_doubt || is_new && !peer.revisions.is_empty() {
            record.inherit(peer, time::unix_ms());
        } else if record.previous_keys.is_none() && (is_new || !own.knows_previous_keys()) {
            record.previous_keys.clone_from(&peer.previous_keys);
        }
        if takes_doubt {
            let unknown = &peer.nodes - &record.nodes;
            record.nodes.extend(&unknown);
            record.unchecked.extend(unknown);
            record.doubt = peer.doubt;
            self.owner.quarantine.impose(record.trusted_nodes());
        }
    }

    /// Releases the node `id` from the quarantine, and clears the reported conflict if it concerns
    /// that node's address.
    fn admit(self, id: NodeId, address: SocketAddr) {
        self.owner.conflict.lock().take_if(|(_, error)| error.starts_with(&subject(address)));
        self.owner.quarantine.admit(id);
    }

    /// Records why the node at `address` is not admitted. It is logged only if no other conflict is
    /// currently reported.
    fn report(self, address: SocketAddr, problem: &str) {
        let error = subject(address) + problem;
        if self.owner.conflict().is_none() {
            tracing::error!(target: LOG_TARGET, error, "not sharing state with a node");
        }
        *self.owner.conflict.lock() = Some((time::now(), error));
    }

    /// Requests the evidence of the node `id`, with retries. Returns `None` if there are no cluster
    /// keys, if the node does not respond, or if another node responds at its address.
    async fn query(self, id: NodeId, address: SocketAddr, own: &Evidence) -> Option<Evidence> {
        let channel = self.owner.channel.as_deref()?;
        let deadline = time::now() + query::QUERY_TIMEOUT * QUERY_ATTEMPTS;
        for _ in 0..QUERY_ATTEMPTS {
            if time::now() >= deadline {
                break;
            }
            if let Some(evidence) = query::request(self.plan, channel, address, Some(own)).await {
                return evidence.node.is_none_or(|node| node == id).then_some(evidence);
            }
        }
        None
    }
}

/// The start of a conflict message.
fn subject(address: SocketAddr) -> String {
    format!("the node at {address} ")
}
