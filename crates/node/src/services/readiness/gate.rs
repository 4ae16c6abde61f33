//! Connects the [`JoinMachine`] to the running node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::common::time;
use tidegate_cluster::Cluster;
use tidegate_cluster::transport::keyring::Keyring;
use tokio::time::sleep;

use super::key_evidence::{KeyEvidence, KeySource};
use super::machine::{Facts, FirstChange, JoinMachine, Obstacle};
use super::marker;
use super::seed_client::SeedClient;
use super::seed_reports::{Finding, Need};
use crate::admission::StateOwner;
use crate::services::credentials::{CredentialStore, uses_store};
use crate::shared_config::SharedConfig;
use crate::state::NodeHandles;

/// Covers the first round of handshakes, even if a peer is silent.
const FIRST_RESULT_TIMEOUT: Duration = Duration::from_secs(10);
/// A seed that has just started is queried again within this time.
const SILENT_SEED_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Keeps the responses small while a large cluster starts.
const MAX_REPORTED_SEEDS: usize = 16;

pub(crate) struct JoinGate {
    pub(super) node: Arc<NodeHandles>,
    pub(super) shared_config: Option<Arc<SharedConfig>>,
    /// `None` on a standalone node.
    pub(crate) client: Option<Arc<SeedClient>>,
    pub(super) machine: Mutex<JoinMachine>,
    state_owner: Option<Arc<StateOwner>>,
    credentials: Arc<CredentialStore>,
    initial_keys: Option<Arc<Keyring>>,
}

impl JoinGate {
    pub(crate) fn new(
        node: Arc<NodeHandles>,
        state_owner: Option<Arc<StateOwner>>,
        shared_config: Option<Arc<SharedConfig>>,
        credentials: Arc<CredentialStore>,
        client: Option<SeedClient>,
    ) -> Self {
        let has_keys = client.as_ref().is_some_and(|client| client.key_channel.is_some());
        let has_seeds = node.config.boot_plan.cluster.iter().any(|plan| !plan.peers.is_empty());
        let has_saved_peers =
            node.cluster.iter().any(|cluster| !cluster.initial_state().known_peers(&[]).is_empty());
        let is_new = state_owner.iter().any(|owner| owner.ownership.lock().has_new_key_file());
        // The new process of an upgrade inherits the result.
        let needs_test = has_keys && !node.phase.is_successor && (has_seeds || has_saved_peers);
        let keys = match needs_test {
            true => KeyEvidence::at_startup(key_source(&node), is_new),
            false => KeyEvidence::default(),
        };
        JoinGate {
            machine: Mutex::new(JoinMachine::new(keys, node.phase.started)),
            initial_keys: node.cluster.as_ref().and_then(|cluster| cluster.keyring()),
            client: client.map(Arc::new),
            node,
            shared_config,
            state_owner,
            credentials,
        }
    }

    /// Why the node is not ready, if a seed has or may have state that it lacks.
    pub(crate) fn blocked_reason(&self) -> Option<String> {
        let facts = self.facts();
        let obstacle = self.machine.lock().wait_obstacle(&facts)?;
        let is_open = matches!(obstacle, Obstacle::Wait(_, Finding::Pending | Finding::Empty));
        (!is_open).then(|| obstacle.to_string())
    }

    /// The seeds for which this node is waiting. It reports them to the new nodes that query it, for
    /// which its lack of state would otherwise mean that the cluster is new.
    pub(crate) fn awaited_seeds(&self) -> Vec<String> {
        if !self.node.phase.is_awaiting_state() {
            return Vec::new();
        }
        let Some(need) = self.need() else { return Vec::new() };
        let resolved = self.machine.lock().reports.awaited_seeds(need);
        let mut seeds = resolved.unwrap_or_else(|| {
            let plan = self.node.config.plan();
            plan.cluster.iter().flat_map(|plan| &plan.peers).map(ToString::to_string).collect()
        });
        seeds.truncate(MAX_REPORTED_SEEDS);
        seeds
    }

    /// Delays a first change until the seeds have had time to respond. A script can make that change
    /// as soon as it has started the nodes.
    pub(crate) async fn delay_first_change(&self) {
        let started = time::now();
        loop {
            let obstacles = self.obstacles();
            let limit = obstacles.iter().filter_map(|obstacle| match obstacle {
                Obstacle::TestingKeys if self.need().is_some() => Some(FIRST_RESULT_TIMEOUT),
                Obstacle::Wait(_, Finding::Pending | Finding::Silent(_)) => {
                    Some(SILENT_SEED_TIMEOUT)
                }
                _ => None,
            });
            if limit.max().is_none_or(|limit| time::now() >= started + limit) {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Evaluates a new API key. The caller must first try to fetch the keys from the members.
    pub(crate) fn check_first_key(&self) -> FirstChange {
        if self.credentials.is_filled() {
            return FirstChange::Ordinary;
        }
        self.check_first_change(Need::Credentials)
    }

    /// Evaluates an apply on a node that has found no revision among the members.
    pub(crate) async fn check_first_apply(&self) -> FirstChange {
        let change = self.check_first_change(Need::Rules);
        if matches!(change, FirstChange::Rejected(_)) {
            return change;
        }
        // The survey may have ended long ago, and it omits a node with rules in its own file.
        let (plan, unknown) = (self.node.config.plan(), self.unknown_seeds());
        let (Some(client), Some(settings)) = (&self.client, &plan.cluster) else { return change };
        match FirstChange::after(&client.query_rules_among(&settings.peers, &unknown).await) {
            FirstChange::Ordinary => change,
            rejection => rejection,
        }
    }

    /// Why this node must not accept a first revision from a peer, which may list other seeds.
    pub(crate) fn first_revision_objection(&self) -> Option<String> {
        let (Finding::Silent(mut seeds) | Finding::HasState(mut seeds)) =
            self.machine.lock().reports.finding(Need::Rules)
        else {
            return None;
        };
        // The coordinator has queried the members.
        let unknown = Vec::from_iter(self.unknown_seeds().iter().map(ToString::to_string));
        seeds.retain(|seed| unknown.contains(seed));
        (!seeds.is_empty() && self.node.phase.is_awaiting_state()).then(|| {
            format!(
                "it is waiting for its seeds ({}), which may have the cluster's rules; retry when \
                 they have joined, or use `--force` to start a separate history",
                seeds.join(", ")
            )
        })
    }

    /// Stops waiting for silent seeds, because this node has taken part in a cluster's first apply.
    pub(crate) async fn end_wait_after_first_apply(&self) {
        let finding = self.machine.lock().reports.finding(Need::Credentials);
        if !matches!(finding, Finding::HasState(_)) {
            self.end_wait().await;
        }
    }

    pub(crate) async fn end_wait_if_due(&self) {
        let facts = self.facts();
        let is_due = self.machine.lock().may_end_wait(&facts);
        if is_due && !self.node.phase.is_superseded() {
            self.end_wait().await;
        }
    }

    pub(super) fn obstacles(&self) -> Vec<Obstacle> {
        let facts = self.facts();
        self.machine.lock().obstacles(&facts)
    }

    /// Takes the locks of other services, so the caller must not have locked the machine.
    pub(super) fn facts(&self) -> Facts {
        // The plan is final only from this point on, so this is read first.
        let has_started = self.node.phase.is_serving();
        let (plan, cluster) = (self.node.config.plan(), self.node.cluster.as_deref());
        let (settings, is_waiting) = (plan.cluster.as_ref(), self.node.phase.is_awaiting_state());
        let owner = self.state_owner.as_deref();
        Facts {
            now: time::now(),
            has_started,
            has_rules: !plan.rules.is_empty(),
            awaits_rules: plan.rules.is_empty() && settings.is_some_and(|plan| plan.shared_config),
            is_waiting,
            // This can scan all routes, which is too slow for every readiness probe.
            need: if is_waiting { self.need() } else { None },
            is_revision_confirmed: self.shared_config.iter().any(|shared| shared.is_confirmed()),
            has_active_peer: cluster.is_some_and(Cluster::has_active_peer),
            has_replaced_keys: cluster.and_then(Cluster::keyring) != self.initial_keys,
            key_source: key_source(&self.node),
            ready_when_locked_out: settings.is_some_and(|plan| plan.ready_when_locked_out),
            replaced_by: owner.and_then(|owner| owner.ownership.lock().replaced_by()),
            is_foreign: owner.is_some_and(|owner| owner.ownership.lock().is_foreign()),
            is_verified: owner.is_none_or(|owner| owner.ownership.lock().is_verified()),
        }
    }

    pub(super) async fn remove_marker(&self) {
        let plan = self.node.config.boot_plan.cluster.as_ref();
        if let Some(dir) = plan.and_then(|plan| plan.state_dir.clone()) {
            marker::remove(dir).await;
        }
    }

    fn check_first_change(&self, need: Need) -> FirstChange {
        let facts = Facts { need: self.need(), ..self.facts() };
        self.machine.lock().first_change(need, &facts)
    }

    /// The seeds that gossip contacts, and that are neither members in any state nor forgotten.
    fn unknown_seeds(&self) -> Vec<SocketAddr> {
        let absent = self.node.cluster.iter().flat_map(|cluster| cluster.absent_peers());
        absent.filter(|peer| !peer.failed).map(|peer| peer.address).collect()
    }

    /// The state that the node lacks now.
    fn need(&self) -> Option<Need> {
        if self.shared_config.as_deref().is_some_and(SharedConfig::lacks_rules) {
            Some(Need::Rules)
        } else if !self.credentials.is_filled() && uses_store(&self.node.config.plan()) {
            Some(Need::Credentials)
        } else {
            None
        }
    }

    /// Saves the end of the wait before the node reports it, so that a power cut cannot undo it.
    async fn end_wait(&self) {
        if self.node.phase.is_awaiting_state() {
            self.remove_marker().await;
            self.node.phase.set_awaiting_state(false);
        }
    }
}

fn key_source(node: &NodeHandles) -> KeySource {
    let keys = node.config.boot_plan.cluster.as_ref().and_then(|plan| plan.keys.as_ref());
    if keys.is_some_and(|keys| keys.file.is_none()) { KeySource::Secret } else { KeySource::File }
}
