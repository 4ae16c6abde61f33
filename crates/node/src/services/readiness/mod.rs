//! Decides whether the node should receive new traffic.
//!
//! `machine` decides whether a starting node belongs to its cluster and has that cluster's state.
//! [`Readiness::check_ready`] adds the conditions that can change at any time.

mod gate;
mod inspection;
mod key_evidence;
mod machine;
mod marker;
mod seed_client;
mod seed_reports;
mod service;
#[cfg(test)]
mod simulation;
mod survey;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use tidegate_admin::overview::summary::DRAINING_REASON;
use tidegate_discovery::Watches;

pub(crate) use self::gate::JoinGate;
pub(crate) use self::inspection::claim_state;
pub(crate) use self::machine::FirstChange;
use self::machine::Obstacle;
pub(crate) use self::marker::begin_wait;
pub(crate) use self::seed_client::SeedClient;
pub(crate) use self::service::SurveyService;
use super::credentials::CredentialStore;
use super::maintenance::Maintenance;
use crate::shared_config::SharedConfig;
use crate::state::{NodeHandles, TopicState};

const LOG_TARGET: &str = "tidegate::node::readiness";

/// Combines the conditions behind `/readyz`.
pub(crate) struct Readiness {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) shared_config: Option<Arc<SharedConfig>>,
    pub(crate) maintenance: Arc<Maintenance>,
    pub(crate) discovery: Arc<Watches>,
    pub(crate) credentials: Arc<CredentialStore>,
    pub(crate) gate: Arc<JoinGate>,
    /// Set while this node cannot use an active backend, and a peer can replace it.
    pub(crate) active_backend_error: Mutex<Option<String>>,
    /// Set while a rule that only the kernel can serve rejects its clients.
    pub(crate) kernel_error: Mutex<Option<String>>,
    /// Whether a peer has recently reported that it serves everything that this node serves.
    pub(crate) has_replacement: AtomicBool,
}

impl Readiness {
    /// Returns every reason why this node should not get new traffic.
    pub(crate) fn check_ready(&self) -> Result<(), Vec<String>> {
        let mut reasons = Vec::new();
        if self.node.phase.is_draining() {
            reasons.push(DRAINING_REASON.to_owned());
        }
        if self.maintenance.is_enabled() {
            reasons.push("in maintenance until `tidegate maintenance off`".to_owned());
        }
        if !self.node.phase.is_serving() {
            reasons.push(
                "starting: initial health checks are pending and listeners are not open".to_owned(),
            );
        }
        if let Some(cluster) = &self.node.cluster
            && self.node.phase.is_waiting_for_peers(Some(cluster))
        {
            reasons.push("no cluster peer has responded yet".to_owned());
        }
        let behind = self.node.topics.lock().up_to(TopicState::Behind);
        if !behind.is_empty() {
            reasons.push(format!("fetching the cluster's state: {}", behind.join(", ")));
        }
        if self.is_impaired() && self.may_yield() {
            reasons.push(
                "impaired: this node cannot reach most backends that its peers can reach"
                    .to_owned(),
            );
        }
        reasons.extend(self.active_backend_error.lock().clone());
        reasons.extend(self.kernel_error.lock().clone());
        reasons.extend(self.discovery.not_ready_reason());
        reasons.extend(self.credentials.not_ready_reason(&self.node.config.plan()));
        let shared = self.shared_config.as_deref();
        reasons.extend(shared.and_then(|shared| shared.not_ready_reason(&self.node.config.plan())));
        reasons.extend(self.gate.obstacles().iter().map(Obstacle::to_string));
        if reasons.is_empty() { Ok(()) } else { Err(reasons) }
    }

    /// Whether the node may be cut off from its cluster. It would then miss the heartbeats of the
    /// holder of a floating IP, and elect itself.
    pub(crate) fn may_be_cut_off(&self) -> bool {
        self.gate.obstacles().iter().any(|obstacle| *obstacle != Obstacle::Foreign)
    }

    /// Whether most backends are down only from this node.
    pub(crate) fn is_impaired(&self) -> bool {
        self.node.cluster.as_ref().is_some_and(|cluster| cluster.is_impaired())
    }

    /// Whether unreachable backends may cost this node its readiness and its floating IPs. A node
    /// with an `active_standby` pool yields only if no working pool is lost by that.
    pub(crate) fn may_yield(&self) -> bool {
        let snapshot = self.node.config.snapshot();
        snapshot.active_standby_pools().next().is_none()
            || self.has_replacement.load(Relaxed)
            || !snapshot.pools().any(|pool| pool.has_available_backend())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;
    use crate::state::ActiveConfig;

    fn readiness_of(node: &Arc<NodeHandles>) -> Readiness {
        let config = &node.config;
        let maintenance = Arc::new(Maintenance::new(&config.plan(), &"local".into()));
        let watches = Arc::new(Watches::new(&config.plan(), fixtures::resolver(), || {}));
        let credentials =
            CredentialStore::open(&config.plan(), &Arc::default(), Arc::default(), false).unwrap();
        let credentials = Arc::new(credentials);
        Readiness {
            node: node.clone(),
            gate: Arc::new(JoinGate::new(node.clone(), None, None, credentials.clone(), None)),
            shared_config: None,
            maintenance,
            discovery: watches,
            credentials,
            active_backend_error: Mutex::default(),
            kernel_error: Mutex::default(),
            has_replacement: AtomicBool::default(),
        }
    }

    #[tokio::test]
    async fn waiting_node_may_hold_no_floating_ip() {
        let dir = tempfile::tempdir().unwrap();
        let text = "state_dir: state\nrules: [{ listen: '127.0.0.1:8000', protocol: http, \
                    routes: [{ respond: 200 }], auth: { api_keys: { store: customers } } }]";
        let plan = tidegate_config::parse(text, "lb.yaml", dir.path()).unwrap().plan;
        let mut node = fixtures::node("local");
        Arc::get_mut(&mut node).unwrap().config = Arc::new(ActiveConfig::new(plan));
        let readiness = readiness_of(&node);
        assert!(!readiness.may_be_cut_off());
        node.phase.set_awaiting_state(true);
        assert!(readiness.may_be_cut_off());
    }

    #[tokio::test]
    async fn node_is_ready_only_between_startup_and_shutdown() {
        let node = fixtures::node("local");
        let (readiness, phase) = (readiness_of(&node), &node.phase);
        assert!(readiness.check_ready().unwrap_err()[0].starts_with("starting"));
        phase.start_serving();
        assert_eq!(readiness.check_ready(), Ok(()));
        phase.start_draining();
        assert_eq!(readiness.check_ready().unwrap_err(), ["draining"]);
    }
}
