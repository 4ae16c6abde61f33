//! Loads bundles, stores revisions, and makes the node run the revision that its replica selects.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use tidegate_admin::problems::LIST_ERRORS_HINT;
use tidegate_base::common::events::EventKind;
use tidegate_base::common::file::ReadFailures;
use tidegate_base::common::text::first_fault;
use tidegate_cluster::replication::quorum::Decision;
use tidegate_cluster::replication::{
    Digest, History, Objection, RECENT_REVISIONS, Revision, Store,
};
use tidegate_config::bundle::{Bundle, Extraction};
use tidegate_config::{Plan, SharedRules};
use tidegate_proxy::Workers;
use tidegate_proxy::upstream::Carryover;
use tokio::sync::MutexGuard;

use super::state::{ActiveRules, SharedConfig, Staged};
use crate::admission::StateOwner;
use crate::change::activator::{PlanActivator, SnapshotGuard};
use crate::change::check::ChangeCheck;
use crate::change::obsolete_overrides::ObsoleteOverrides;
use crate::change::reload_status::ReloadStatus;
use crate::change::warnings::validation_warnings;
use crate::lifecycle::upgrade::OldProcesses;
use crate::services::credential_files::CredentialSync;
use crate::services::expiry::ExpiryMonitor;
use crate::services::jwt_keys::JwtKeys;
use crate::services::maintenance::Maintenance;
use crate::services::readiness::Readiness;
use crate::state::{NodeHandles, ReloadLock};

const LOG_TARGET: &str = "tidegate::node::shared_config::activation";

/// Maximum length of a node's error message, in bytes.
const MAX_ERROR_BYTES: usize = 64 << 10;

/// Proof that the caller may write to `state_dir` and change the running plan.
pub(super) type ChangeGuard<'a> = MutexGuard<'a, ()>;

/// Drives the replication protocol, and activates the revision that it selects.
pub(crate) struct Replicator {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) shared: Arc<SharedConfig>,
    pub(crate) workers: Arc<Workers>,
    pub(crate) old_processes: Arc<OldProcesses>,
    pub(crate) reload_lock: Arc<ReloadLock>,
    pub(crate) reload_status: Arc<ReloadStatus>,
    pub(crate) state_owner: Option<Arc<StateOwner>>,
    pub(crate) maintenance: Arc<Maintenance>,
    pub(crate) jwt_keys: Arc<JwtKeys>,
    pub(crate) credential_files: Arc<CredentialSync>,
    pub(crate) readiness: Arc<Readiness>,
    pub(crate) expiry: Arc<ExpiryMonitor>,
    pub(crate) obsolete_overrides: Arc<ObsoleteOverrides>,
    pub(crate) check: Arc<ChangeCheck>,
    pub(crate) activator: Arc<PlanActivator>,
}

impl Replicator {
    /// Waits for reloads and upgrades to finish. Fails if this process must no longer change
    /// anything.
    pub(super) async fn lock(&self) -> Result<ChangeGuard<'_>, Objection> {
        let guard = self.reload_lock.lock().await;
        if self.node.phase.is_superseded() || self.node.phase.is_taking_over() {
            return Err(Objection::Unavailable("is being upgraded".to_owned()));
        }
        if self.node.phase.is_draining() {
            return Err(Objection::Unavailable("is shutting down".to_owned()));
        }
        Ok(guard)
    }

    /// Extracts a bundle and validates it against this node's settings. Once the node is serving,
    /// the caller must hold the lock. A failure of the disk is [`Objection::Unavailable`].
    pub(super) async fn stage(
        &self,
        payload: Bytes,
        mode: Extraction,
    ) -> Result<Staged, Objection> {
        self.shared.needs_cleanup.store(true, Relaxed);
        let rules = match self.extract(payload.clone(), mode).await {
            // The files may be present already, which lets a node with a stalled disk roll back.
            Err(objection @ Objection::Unavailable(_)) if mode == Extraction::Write => {
                self.extract(payload.clone(), Extraction::ReadOnly).await.map_err(|_| objection)?
            }
            result => result?,
        };
        let (rules, base) = (Arc::new(rules), self.node.config.plan());
        let proposed = self.shared.proposed.lock().upgrade();
        let staged = run_blocking(move || {
            if let Some(staged) = proposed.filter(|staged| staged.is_current(&payload, &base)) {
                return Ok(Staged::clone(&staged));
            }
            let (plan, warnings) = base.with_shared_rules(&rules).map_err(|e| e.to_string())?;
            let unsafe_rules = plan.written.unsafe_rules();
            let warnings = Vec::from_iter(unsafe_rules.iter().cloned().chain(warnings));
            let warnings = validation_warnings(&warnings, "");
            Ok(Staged { payload, rules, base, plan: Arc::new(plan), warnings })
        });
        staged.await.map_err(rejection)
    }

    async fn extract(&self, payload: Bytes, mode: Extraction) -> Result<SharedRules, Objection> {
        let parse = move || Bundle::parse(&payload).map_err(|error| error.to_string());
        let bundle = run_blocking(parse).await.map_err(rejection)?;
        let files = self.shared.files.clone();
        let extract = move || files.extract(bundle, mode);
        let result = match mode {
            Extraction::Write => self.shared.disk.write(extract).await,
            Extraction::ReadOnly => self.shared.disk.read(extract).await.flatten(),
        };
        result
            .map_err(|error| Objection::Unavailable(format!("cannot extract the bundle: {error}")))
    }

    /// Reads the stored payload with `digest`.
    pub(super) async fn stored_payload(&self, digest: &Digest) -> Result<Bytes, String> {
        let digest = digest.clone();
        let payload = self.read_store(move |store| store.payload(&digest)).await?;
        payload.map_err(|error| error.to_string())
    }

    /// The `digests` that have no stored payload. A disk that does not respond has none to report.
    pub(super) async fn missing_payloads(&self, mut digests: Vec<Digest>) -> Vec<Digest> {
        let missing = self.read_store(move |store| {
            digests.retain(|digest| !store.has_payload(digest));
            digests
        });
        missing.await.unwrap_or_default()
    }

    /// Runs `read` off the control thread. Fails if the disk does not respond.
    pub(super) async fn read_store<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Store) -> T + Send + 'static,
    ) -> Result<T, String> {
        let store = self.shared.store.clone();
        let result = self.shared.disk.read(move || read(&store)).await;
        result
            .map_err(|error| format!("cannot read {}: {error}", self.shared.store.dir().display()))
    }

    /// Runs `write` off the control thread, and describes its error.
    pub(super) async fn write_store(
        &self,
        write: impl FnOnce(&Store) -> io::Result<()> + Send + 'static,
    ) -> Result<(), String> {
        let store = self.shared.store.clone();
        let result = self.shared.disk.write(move || write(&store)).await;
        result.map_err(|error| {
            format!("cannot write to {}: {error}", self.shared.store.dir().display())
        })
    }

    /// Stores `history` and makes it the committed one, unless the node has a newer one.
    pub(super) async fn commit(
        &self,
        _: &ChangeGuard<'_>,
        mut history: History,
        payload: Bytes,
    ) -> Result<(), String> {
        if !self.shared.replica.lock().is_behind(history.head()) {
            return Ok(());
        }
        let previous = self.shared.replica.lock().history().cloned();
        if let Some(previous) = &previous {
            history.complete(previous);
        }
        let has_skipped = history.parent() != previous.as_ref().map(History::head);
        // A new node may not have copied the bundle that now stops being a recent one.
        let aged = history.older().first().map(|aged| aged.digest.clone());
        let lacks_bundle = !self.missing_payloads(Vec::from_iter(aged)).await.is_empty();
        let (stored, bytes, head) = (history.clone(), payload.clone(), history.head().clone());
        let result = self.write_store(move |store| store.save(&stored, &bytes)).await;
        *self.shared.store_error.lock() = result.clone().err();
        result?;
        self.shared.needs_cleanup.store(true, Relaxed);
        *self.shared.committed_payload.lock() = payload;
        let discarded = self.shared.replica.lock().adopt(history);
        self.shared.may_lack_revisions.fetch_or(has_skipped || lacks_bundle, Relaxed);
        self.shared.committed.notify_one();
        tracing::info!(target: LOG_TARGET, revision = head.number, id = %head.id, "revision stored");
        for loser in discarded {
            self.shared.counters.conflicts.fetch_add(1, Relaxed);
            let text = format!(
                "{loser} from {} was discarded, because it raced with {head} from {}",
                loser.coordinator_name, head.coordinator_name
            );
            tracing::warn!(target: LOG_TARGET, discarded = %loser.id, kept = %head.id, "revision lost a race");
            self.node.events.tell(EventKind::ConfigConflict, &loser, text);
        }
        self.end_probation_if_decided().await;
        Ok(())
    }

    /// Activates the desired revision, or the node's own rules if there is none. On failure, the
    /// previous rules keep running.
    pub(super) async fn converge(&self, lock: &ChangeGuard<'_>) -> Result<(), String> {
        self.converge_with(lock, None).await
    }

    /// Like [`Replicator::converge`], but `guard` can reject the rules before they run.
    pub(super) async fn converge_with(
        &self,
        _: &ChangeGuard<'_>,
        guard: Option<&dyn SnapshotGuard>,
    ) -> Result<(), String> {
        let result = match self.shared.is_converged() {
            true => Ok(()),
            false => Box::pin(self.activate_desired(guard)).await,
        };
        self.record_activation(&result);
        self.end_probation_if_decided().await;
        result
    }

    /// Ends the workers' probation mode once the revision is committed or rolled back, and the
    /// resulting rules are running or have failed to activate. Only then are the running rules
    /// applied to open UDP flows.
    async fn end_probation_if_decided(&self) {
        if !self.workers.is_on_probation() || self.shared.is_on_probation() {
            return;
        }
        let has_failed = self.shared.activation_error.lock().is_some();
        if has_failed || self.shared.is_converged() {
            self.activator.end_probation().await;
        }
    }

    /// Publishes the result of an activation, and reports a failure once.
    pub(super) fn record_activation(&self, result: &Result<(), String>) {
        let error = result.clone().err();
        let previous = std::mem::replace(&mut *self.shared.activation_error.lock(), error.clone());
        if let Some(error) = error.filter(|error| previous.as_ref() != Some(error)) {
            error.lines().for_each(
                |error| tracing::error!(target: LOG_TARGET, error, "cannot activate the revision"),
            );
            let reason = first_fault(&error, LIST_ERRORS_HINT);
            let text =
                format!("{} cannot activate the shared configuration: {reason}", self.node.name);
            self.node.events.tell(EventKind::ConfigRefused, &self.node.name, text);
        }
    }

    /// Builds the plan with the desired rules. `mode` is as for [`Replicator::stage`].
    pub(super) async fn load_desired(
        &self,
        mode: Extraction,
    ) -> Result<(Plan, ActiveRules), String> {
        let (desired, staged) = {
            let replica = self.shared.replica.lock();
            let pending =
                replica.pending().filter(|(pending, _)| replica.desired() == Some(pending));
            (replica.desired().cloned(), pending.and_then(|(_, staged)| staged.cloned()))
        };
        Ok(match desired {
            // The node's own rules may be long outdated, so they do not replace a damaged revision.
            None if self.shared.was_damaged => {
                (self.read_file_plan()?.without_rules(), ActiveRules::Nothing)
            }
            None => (self.read_file_plan()?, ActiveRules::File),
            Some(revision) => {
                let staged = match staged {
                    // The validated plan can be reused only if it was built on the plan that is
                    // still running.
                    Some(staged) if Arc::ptr_eq(&staged.base, &self.node.config.plan()) => staged,
                    outdated => {
                        let payload = match outdated {
                            Some(staged) => staged.payload,
                            None => self.stored_payload(&revision.digest).await?,
                        };
                        let staged = self.stage(payload, mode).await;
                        staged.map_err(|objection| objection.message().to_owned())?
                    }
                };
                (Plan::clone(&staged.plan), ActiveRules::Revision(Box::new(revision), staged.rules))
            }
        })
    }

    /// The plan of the node's own file. A transient read error fails it, because the plan would treat
    /// that file as unusable.
    fn read_file_plan(&self) -> Result<Plan, String> {
        let (plan, failures) = ReadFailures::during(|| self.shared.file_plan());
        match failures.transient.first_key_value() {
            Some((file, error)) => Err(format!("{} cannot be read: {error}", file.display())),
            None => Ok(plan),
        }
    }

    /// Loads the desired rules, makes the node run them, and reports the change. A rollback also
    /// restores the backends' addresses and health from before the probation.
    async fn activate_desired(&self, guard: Option<&dyn SnapshotGuard>) -> Result<(), String> {
        let (plan, active) = self.load_desired(Extraction::Write).await?;
        let is_committed = self.shared.replica.lock().head() == active.revision();
        let digest = plan.digest.clone();
        let earlier = self.backends_before_probation().unwrap_or_default();
        Box::pin(self.activator.apply_plan_with(plan, earlier, guard))
            .await
            .map_err(|error| error.to_string())?;
        self.reload_status.record_activation(&digest);
        let previous = std::mem::replace(&mut *self.shared.active.lock(), active.clone());
        self.report_activation(previous.revision(), active.revision(), is_committed);
        Ok(())
    }

    /// The addresses and health that the backends had before the running revision was activated,
    /// which a rollback restores. Returns `None` unless an uncommitted revision is running.
    fn backends_before_probation(&self) -> Option<Carryover> {
        let running = self.shared.active.lock().revision()?.id;
        let probation = self.shared.probation.lock().clone()?;
        let replica = self.shared.replica.lock();
        let mut committed = replica.history().into_iter().flat_map(History::revisions);
        let is_committed = committed.any(|revision| revision.id == running);
        (!is_committed).then(|| probation.backends.clone())
    }

    /// Logs a change of the running rules. A revision on probation gets no event, because the
    /// coordinator reports the outcome.
    fn report_activation(
        &self,
        previous: Option<&Revision>,
        next: Option<&Revision>,
        is_committed: bool,
    ) {
        let name = &self.node.name;
        tracing::info!(target: LOG_TARGET, revision = next.map(|next| next.number), is_committed, "rules activated");
        if let Some(previous) = previous
            && next.is_none_or(|next| next.number < previous.number)
        {
            self.shared.counters.rollbacks.fetch_add(1, Relaxed);
            let text = format!("{previous} was not committed, so the previous rules were restored");
            self.node.events.tell(EventKind::ConfigRolledBack, previous, text);
        } else if is_committed && let Some(next) = next {
            self.node.events.tell(
                EventKind::ConfigReloaded,
                &self.node.name,
                format!("{name} caught up with {next}"),
            );
        }
        self.expiry.emit_expiry_events();
    }

    /// Deletes the payloads and extracted files that are no longer needed. Does nothing during a
    /// change, when a rollback or an upgrade may need the files of two revisions.
    pub(super) async fn clean_up(&self, _: &ChangeGuard<'_>) {
        let history = self.shared.replica.lock().history().cloned();
        let mut digests: Vec<_> = {
            let replica = self.shared.replica.lock();
            if replica.pending().is_some() {
                return;
            }
            let revisions = history.iter().flat_map(History::revisions).take(RECENT_REVISIONS);
            let acceptor = self.shared.acceptor.current();
            let accepted = acceptor.accepted.as_ref().map(|vote| &vote.value);
            let upcoming = acceptor.decision.iter().chain(accepted).filter_map(Decision::head);
            revisions.chain(upcoming).map(|revision| revision.digest.clone()).collect()
        };
        let rules = match self.shared.active.lock().clone() {
            ActiveRules::Revision(_, rules) => Some(rules),
            ActiveRules::File => None,
            ActiveRules::Nothing => return,
        };
        if !self.shared.is_converged() || !self.shared.needs_cleanup.swap(false, Relaxed) {
            return;
        }
        *self.shared.probation.lock() = None;
        let files = self.shared.files.clone();
        let pruning = self.write_store(move |store| {
            digests.extend(history.iter().flat_map(|history| store.older_payloads(history)));
            store.prune(&digests);
            files.prune(rules.as_deref());
            Ok(())
        });
        if pruning.await.is_err() {
            self.shared.needs_cleanup.store(true, Relaxed);
        }
    }
}

fn rejection(mut error: String) -> Objection {
    error.truncate(error.floor_char_boundary(MAX_ERROR_BYTES));
    Objection::Rejected(error)
}

/// Runs the computation `task` off the control thread, which must keep serving probes.
pub(super) async fn run_blocking<T: Send + 'static>(
    task: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    tokio::task::spawn_blocking(task).await.map_err(|error| error.to_string())?
}
