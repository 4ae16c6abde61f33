//! Takes the steps with which a node starts from its files, without using the network.

use std::path::Path;
use std::sync::Arc;

use futures_util::FutureExt as _;
use tidegate_admin::problems::ProblemCode;
use tidegate_base::common::time;
use tidegate_cluster::overrides::Overrides;
use tidegate_cluster::state::StateDir;
use tidegate_config::Plan;
use tidegate_config::bundle::{Bundle, Extraction, FileDir};
use tidegate_limits::LevelSink as _;
use tidegate_proxy::upstream::Pool;
use tidegate_proxy::{Rule, Snapshot};
use tokio::runtime::{Builder, Runtime};

use super::fixture::Fixture;
use crate::admission::StateOwner;
use crate::change::build::{self, RuleDeps, offline};
use crate::change::usage_ids::{self, PreviousUsage};
use crate::overrides::pools::PoolOverrides;
use crate::services::gossip_keys::KeyStore;
use crate::services::readiness::claim_state;
use crate::services::{Service, Startup, active_backends};
use crate::state::{ActiveConfig, Tasks};
use crate::storage::monitor::StateMonitor;
use crate::storage::registry::NODE_STATE;
use crate::{fixtures, revision_store};

/// A node whose tasks never run, because nothing drives its runtime.
pub(super) struct IdleNode {
    /// The settings with the keys in use, and with the newest revision if there is one.
    pub(super) plan: Plan,
    pub(super) deps: RuleDeps,
    pub(super) overrides: Arc<Overrides>,
    pub(super) snapshot: Snapshot,
    runtime: Runtime,
}

impl IdleNode {
    /// Reads the configuration, the keys, the IDs of the usage and the overrides.
    pub(super) fn open(fixture: &Fixture) -> IdleNode {
        let mut plan = fixture.settings();
        KeyStore::open(&mut plan).unwrap();
        claim(&plan);
        if let Some((_, payload)) = revision_store(&fixture.state_dir()).load().unwrap() {
            plan = with_revision(fixture, &plan, &payload);
        }
        let node = IdleNode::new(plan);
        usage_ids::inherit(
            &node.plan,
            PreviousUsage::read(&node.plan),
            || None,
            &node.deps.limiters,
        );
        if node.plan.cluster.is_some() || NODE_STATE.path(&fixture.state_dir()).exists() {
            let saved = StateDir::open(&fixture.state_dir()).unwrap().read().unwrap();
            node.overrides.merge(time::now(), &saved.overrides);
        }
        active_backends::store::import_file(&node.plan, &node.overrides);
        node
    }

    /// A node without stored state.
    pub(super) fn new(plan: Plan) -> IdleNode {
        let keys = plan.cluster.as_ref().and_then(|cluster| cluster.keys.as_ref());
        let salt = keys.map_or(0, |keys| keys.keyring.salt());
        IdleNode {
            deps: RuleDeps { salt, ..offline::rule_deps() },
            plan,
            overrides: fixtures::overrides(),
            snapshot: Snapshot::empty(),
            runtime: runtime(),
        }
    }

    /// Builds the rules, and applies the overrides to them.
    pub(super) fn with_rules(mut self) -> IdleNode {
        {
            let _entered = self.runtime.enter();
            let config = Arc::new(ActiveConfig::new(self.plan.clone()));
            let overrides = PoolOverrides::new(config, Arc::clone(&self.overrides));
            let running = overrides.plan_for_build(&self.plan);
            let next = build::build_snapshot(&running, &self.snapshot, &[], &self.deps).unwrap();
            self.deps.limiters.replace(build::limiters(&next));
            overrides.sync_pool_overrides(&self.plan, &next);
            self.deps.limiters.align_windows(time::now(), time::unix_ms());
            self.snapshot = next;
        }
        self
    }

    pub(super) fn rule(&self, name: &str) -> &Rule {
        self.snapshot.rule(&name.into()).expect(name)
    }

    pub(super) fn pool(&self, rule: &str) -> &Pool {
        &self.rule(rule).pool
    }
}

/// Checks which cluster the state belongs to, and sets the state aside if it is another cluster.
pub(super) fn claim(plan: &Plan) -> Option<StateOwner> {
    runtime().block_on(claim_state(plan, &fixtures::resolver(), None)).unwrap()
}

/// Runs the startup step in which a service reads its file.
pub(super) fn load(service: &impl Service) {
    run_step(service, Startup::Created);
}

pub(super) fn run_step(service: &impl Service, step: Startup) {
    let runtime = runtime();
    let _entered = runtime.enter();
    service.start(&Tasks::default(), step).now_or_never().unwrap();
}

/// The problems that a node reports for the files in `state_dir`.
pub(super) fn state_problems(state_dir: &Path) -> Vec<ProblemCode> {
    let monitor = Arc::new(StateMonitor::new(&fixtures::node("lb1"), state_dir, Vec::new()));
    run_step(&monitor, Startup::Accepting);
    monitor.problems().iter().map(|problem| problem.code).collect()
}

pub(super) fn with_revision(fixture: &Fixture, settings: &Plan, payload: &[u8]) -> Plan {
    let bundle = Bundle::parse(payload).unwrap();
    let rules = file_dir(fixture, settings).extract(bundle, Extraction::Write).unwrap();
    settings.with_shared_rules(&Arc::new(rules)).unwrap().0
}

/// The directory with the files of the revisions.
pub(super) fn file_dir(fixture: &Fixture, settings: &Plan) -> FileDir {
    let keys = settings.cluster.as_ref().unwrap().keys.as_ref().unwrap();
    FileDir::new(&fixture.path("state/shared-config/files"), keys.keyring.salt())
}

pub(super) fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}
