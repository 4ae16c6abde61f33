//! Connects the credential store to startup, reloads and upgrades.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use tidegate_admin::problems::{Problem, ProblemCode};
use tidegate_base::common::NodeId;
use tidegate_base::common::metrics::Sink;
use tidegate_cluster::MemberView;
use tidegate_cluster::state::DiskActivity;
use tidegate_config::Plan;
use tidegate_credentials::Replica;

use super::LOG_TARGET;
use super::catch_up::{follow_file, follow_peers};
use super::service::CredentialService;
use super::store::Freshness;
use super::uses::uses_store;
use crate::barrier::StartupTopic;
use crate::lifecycle::boot_error::BootError;
use crate::peers::exchange;
use crate::services::{
    Hook, LoadedState, Prepare, Reload, Reloadable, Service, Startup, Upgrade, UpgradeCheck, done,
};
use crate::state::Tasks;
use crate::storage::paths::path_differs;

/// Maximum time for which the listeners of a starting node wait for the store.
const LISTENER_DELAY: Duration = Duration::from_secs(5);
/// Maximum wait for the disk in an upgrade.
const SAVE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum wait for the entries that the old process of an upgrade has written last.
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);

impl Service for Arc<CredentialService> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        let weak = Arc::downgrade(self);
        match (step, self.store.channel.clone()) {
            (Startup::Reachable, Some(channel)) => {
                let handler = move |sender, payload| serve(weak.clone(), sender, payload);
                tasks.spawn("credential peers", async move { channel.serve(handler).await });
            }
            _ if self.store.missing_setting().is_some() => {}
            (Startup::Joining, _) => self.start_catch_up(tasks),
            // The new process of an upgrade skips `Joining`.
            (Startup::Accepting, Some(_)) if self.node.phase.is_successor => {
                self.start_catch_up(tasks);
            }
            (Startup::Serving, _) => tasks.spawn("credential file", follow_file(weak)),
            _ => {}
        }
        done()
    }

    fn startup_topic(&self) -> Option<Arc<dyn StartupTopic>> {
        Some(self.clone())
    }

    fn check_upgrade<'a>(&'a self, step: UpgradeCheck<'a>) -> Hook<'a, Result<(), String>> {
        Box::pin(async move {
            match step {
                _ if self.store.entry_count() == 0 => Ok(()),
                UpgradeCheck::Successor(next) => self.check_successor(&next.services),
                UpgradeCheck::Launch | UpgradeCheck::Handover => {
                    let saved = self.store.with_file(SAVE_TIMEOUT, Replica::save).await;
                    saved.map_err(|error| format!("credentials would be lost: this node {error}"))
                }
            }
        })
    }

    fn upgrade<'a>(&'a self, step: Upgrade<'a>) -> Hook<'a> {
        Box::pin(async move {
            if matches!(step, Upgrade::Import(_))
                && self.store.missing_setting().is_none()
                && let Err(error) = self.store.with_file(LOAD_TIMEOUT, Replica::load).await
            {
                tracing::error!(target: LOG_TARGET, error, "cannot read the latest credentials");
            }
        })
    }

    fn report_loaded(&self, state: &mut LoadedState) {
        state.credential_entries = Some(self.store.entry_count()).filter(|&count| count > 0);
    }

    fn disk_activities(&self) -> Vec<DiskActivity> {
        vec![self.store.disk.activity()]
    }

    fn metrics(&self, out: &mut dyn Sink) {
        if !self.is_active() {
            return;
        }
        for (store, count) in &self.store.summary.lock().key_counts {
            let help = "API keys in a credential store that are not revoked.";
            out.gauge("tidegate_credential_keys", help, &[("store", store)], *count as f64);
        }
        let is_ok = self.problems().is_empty();
        let help = "Whether the credential store is saved and has caught up with a peer.";
        out.flag("tidegate_credential_store_ok", help, &[], is_ok);
    }

    fn problems(&self) -> Vec<Problem> {
        let freshness = *self.store.freshness.borrow();
        let unconfirmed = (freshness == Freshness::Unconfirmed)
            .then(|| { "no peer has confirmed them since this node started; start or forget the absent nodes".to_owned() });
        let damage = if self.is_refilled() { None } else { self.store.damage.clone() };
        let disk_error = self.store.disk_error();
        let problems = [
            ProblemCode::CredentialsOutdated.report(unconfirmed),
            ProblemCode::CredentialsNotSaved.report(disk_error),
            ProblemCode::CredentialsLost.report(damage),
        ];
        problems.into_iter().flatten().collect()
    }
}

impl Reloadable for Arc<CredentialService> {
    fn prepare(&self, plan: &Plan, step: Prepare) -> Result<(), BootError> {
        match self.store.missing_setting() {
            Some(setting) if step == Prepare::Validate && uses_store(plan) => {
                Err(BootError::NoCredentialStore(setting))
            }
            _ => Ok(()),
        }
    }

    fn reload<'a>(&'a self, plan: &'a Plan, step: Reload) -> Hook<'a> {
        if step == Reload::Load && uses_store(plan) && !self.is_needed.swap(true, Relaxed) {
            self.wake.notify_one();
        }
        done()
    }
}

/// The store selects its peers itself, so that a new node receives each entry only once.
impl StartupTopic for CredentialService {
    fn name(&self) -> &'static str {
        "credential_store"
    }

    fn is_needed(&self, plan: &Plan) -> bool {
        self.store.missing_setting().is_none() && uses_store(plan)
    }

    fn fetch<'a>(&'a self, _peer: &'a MemberView) -> Hook<'a, bool> {
        Box::pin(async move {
            let mut freshness = self.store.freshness.subscribe();
            let result = freshness.wait_for(|freshness| *freshness != Freshness::CatchingUp).await;
            result.is_ok_and(|freshness| *freshness == Freshness::Current)
        })
    }

    /// Keeps the listeners closed during the catch-up, because not all clients follow `/readyz`.
    fn is_busy(&self, waited: Duration) -> bool {
        // The new process of an upgrade starts its catch-up only after the barrier.
        waited < LISTENER_DELAY && self.store.is_catching_up() && !self.node.phase.is_successor
    }
}

impl CredentialService {
    fn start_catch_up(self: &Arc<Self>, tasks: &Tasks) {
        tasks.spawn("credential catch-up", follow_peers(Arc::downgrade(self)));
        exchange::spawn(tasks, &self.node, self);
    }

    /// Rejects an upgrade that switches to a `state_dir` without the current entries.
    fn check_successor(&self, next: &LoadedState) -> Result<(), String> {
        let is_moved =
            path_differs(self.node.config.boot_plan.state_dir.as_ref(), next.state_dir.as_ref());
        if is_moved && next.credential_entries < Some(self.store.entry_count()) {
            let error = "the new `state_dir` lacks API keys or tokens; copy the directory first";
            return Err(error.to_owned());
        }
        Ok(())
    }
}

async fn serve(
    service: Weak<CredentialService>,
    sender: Option<NodeId>,
    payload: Bytes,
) -> ((), Bytes) {
    let response = match service.upgrade() {
        Some(service) => service.respond(sender, &payload).await,
        None => Err("has stopped".to_owned()),
    };
    ((), serde_json::to_vec(&response).unwrap_or_default().into())
}
