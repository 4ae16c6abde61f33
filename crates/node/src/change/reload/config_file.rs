//! Reloads the configuration. A reload either applies completely, or changes nothing and logs the
//! errors.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_admin::caller;
use tidegate_admin::problems::LIST_ERRORS_HINT;
use tidegate_base::common::events::EventKind;
use tidegate_base::common::file::ReadFailures;
use tidegate_base::common::text::first_fault;
use tidegate_base::common::text::phrases::list_up_to;
use tidegate_base::common::time;
use tidegate_config::{ConfigErrors, FileFingerprints, Loaded};
use tidegate_net::release_free_memory;
use tokio::task::{JoinError, spawn_blocking};

use super::referenced_files::FileRefresher;
use super::{FileSet, LOG_TARGET, PIPE_RELOAD_ERROR, ReloadOutcome, Trigger, log_error_lines};
use crate::change::activator::PlanActivator;
use crate::change::check::{Change, ChangeCheck};
use crate::change::dns_failures::dns_failure;
use crate::change::edit_checks::{EditChecks, RuleSummary};
use crate::change::obsolete_overrides::ObsoleteOverrides;
use crate::change::reload_status::ReloadStatus;
use crate::change::summary::{ConfigChanges, keys_requiring_restart};
use crate::change::warnings::{ChangeWarnings, validation_warnings};
use crate::lifecycle::logging::log_warnings;
use crate::services::discovery::Preflight;
use crate::services::expiry::ExpiryMonitor;
use crate::shared_config::SharedConfig;
use crate::state::{NodeHandles, ReloadLock};
use crate::storage::default_dir;

/// Maximum number of changed rules that are logged individually.
const MAX_LOGGED_RULES: usize = 20;

/// Maximum number of changed rules that an event lists.
const MAX_EVENT_RULES: usize = 3;

/// Maximum number of changed top-level keys that the log and an event list.
const MAX_LISTED_KEYS: usize = 20;

type LoadResult = Result<Result<Box<Loaded>, ConfigErrors>, JoinError>;

/// Reads the node's configuration file again.
pub(crate) struct Reloader {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) reload_lock: Arc<ReloadLock>,
    pub(crate) reload_status: Arc<ReloadStatus>,
    pub(crate) shared_config: Option<Arc<SharedConfig>>,
    pub(crate) preflight: Arc<Preflight>,
    pub(crate) expiry: Arc<ExpiryMonitor>,
    pub(crate) obsolete_overrides: Arc<ObsoleteOverrides>,
    pub(crate) check: Arc<ChangeCheck>,
    pub(crate) edit_checks: Arc<EditChecks>,
    pub(crate) activator: Arc<PlanActivator>,
    pub(crate) files: Arc<FileRefresher>,
    /// The files referenced by a rejected configuration. Empty after a successful reload.
    pub(crate) rejected_files: Mutex<FileFingerprints>,
}

impl Reloader {
    /// Reads the file at `path` again and applies all of it, or nothing.
    pub(crate) async fn reload(&self, path: &Path) -> ReloadOutcome {
        let _guard = self.reload_lock.lock().await;
        self.reload_status.record_start();
        self.preflight.cancel_reload_retry();
        let client = self.reload_status.take_caller();
        self.files.writes.accept_all();
        let loaded = self.load(path).await;
        caller::scope(client, Box::pin(self.finish_reload(path, loaded, Trigger::Requested))).await
    }

    /// Like [`Reloader::reload`], but returns `None` and changes nothing if the configuration or a
    /// file that it references is being written.
    pub(crate) async fn reload_if_complete(&self, path: &Path) -> Option<ReloadOutcome> {
        let _guard = self.reload_lock.lock().await;
        self.preflight.cancel_reload_retry();
        let config_files = FileFingerprints::of_config(path);
        if !self.files.are_complete(&config_files) {
            return None;
        }
        let loaded = self.load(path).await;
        let are_references_complete = match &loaded {
            Ok(Ok(loaded)) => self.files.are_complete(&loaded.fingerprints),
            Ok(Err(errors)) => self.files.are_complete(errors.fingerprints()),
            Err(_) => true,
        };
        if !are_references_complete || !self.files.are_complete(&config_files) {
            return None;
        }
        // A request waits for the result of the next reload, which must read the files after it.
        if self.reload_status.has_pending_request() {
            return None;
        }
        self.reload_status.record_start();
        let reload = Box::pin(self.finish_reload(path, loaded, Trigger::Automatic));
        Some(caller::scope(self.reload_status.take_caller(), reload).await)
    }

    /// Reads the files again, and returns whether they fail with the error that is already reported.
    /// A permanent read error would otherwise cause a logged and counted reload on every attempt.
    pub(crate) async fn fails_as_before(&self, path: &Path) -> bool {
        let _guard = self.reload_lock.lock().await;
        let reason = match self.load(path).await {
            Ok(Ok(loaded)) => self.error_in_other_files(&loaded.plan),
            Ok(Err(errors)) => Some(errors.to_string()),
            Err(_) => None,
        };
        reason.is_some() && reason == self.reload_status.status().error
    }

    /// The error in the gossip keys or the shared rules' files with which a reload of `plan` would fail.
    fn error_in_other_files(&self, plan: &tidegate_config::Plan) -> Option<String> {
        if let Err(error) = self.files.reload_keys(Trigger::Automatic) {
            self.set_needs_reread(self.files.rereads.is_pending(FileSet::GossipKeys));
            return Some(keys_file_error(&error));
        }
        let shared = self.shared_config.as_ref()?;
        let (combined, failures) = ReadFailures::during(|| shared.with_active_rules(plan));
        self.set_needs_reread(combined.is_err() && !failures.is_empty());
        combined.err().map(|errors| errors.to_string())
    }

    /// Loads the configuration on another thread, because the control thread must keep serving probes.
    async fn load(&self, path: &Path) -> LoadResult {
        let file = path.to_owned();
        let load = move || {
            let result = ReadFailures::during(|| tidegate_config::reload(&file).map(Box::new));
            release_free_memory();
            result
        };
        let (loaded, failures) = spawn_blocking(load).await?;
        self.set_needs_reread(loaded.is_err() && !failures.is_empty());
        Ok(loaded)
    }

    fn set_needs_reread(&self, needs_reread: bool) {
        self.files.rereads.record(FileSet::Config, needs_reread, time::now());
    }

    /// Applies or rejects the result of a load. The caller must hold `reload_lock`.
    async fn finish_reload(
        &self,
        path: &Path,
        loaded: LoadResult,
        trigger: Trigger,
    ) -> ReloadOutcome {
        let outcome = Box::pin(self.apply_result(path, loaded, trigger)).await;
        // An error elsewhere in the configuration must not block certificate rotation. A successful
        // reload can have kept a GeoIP database, and the refresh then reports its broken file.
        if outcome == ReloadOutcome::Rejected || self.node.config.plan().has_broken_geoip_file() {
            self.files.refresh_plan(trigger).await;
        } else {
            self.files.clear_errors();
        }
        outcome
    }

    /// Reloads the gossip keys, then applies the configuration from `path` if it is
    /// valid and has changed. Reports the outcome in the log, the events and the status.
    async fn apply_result(
        &self,
        path: &Path,
        loaded: LoadResult,
        trigger: Trigger,
    ) -> ReloadOutcome {
        // An error elsewhere in the configuration must not block key rotation.
        let keys_result = self.files.reload_keys(trigger);
        let Loaded { mut plan, warnings, fingerprints, .. } = match loaded {
            Ok(Ok(loaded)) => *loaded,
            Err(error) => return self.reject_reload(&error),
            Ok(Err(errors)) => {
                *self.rejected_files.lock() = errors.fingerprints().clone();
                return self.reject_reload(&errors);
            }
        };
        *self.rejected_files.lock() =
            if keys_result.is_ok() { FileFingerprints::default() } else { fingerprints };
        if let Err(error) = keys_result {
            self.set_needs_reread(self.files.rereads.is_pending(FileSet::GossipKeys));
            return self.reject_reload(&keys_file_error(&error));
        }
        if let Err(error) = default_dir::follow_boot(&self.node.config.boot_plan, &mut plan) {
            return self.reject_reload(&error);
        }
        let Some(shared) = &self.shared_config else {
            // Only a file that enables shared configuration may omit the rules.
            if plan.rules.is_empty() {
                let reason = "the file has no rules, and `cluster.shared_config` takes effect only \
                              after a restart; restart the node, or keep its rules until then";
                return self.reject_reload(&reason);
            }
            return Box::pin(self.apply_loaded(plan, &warnings, path)).await;
        };
        if shared.would_lose_rules(&plan) {
            let reason = "the file has no rules, and this node has no shared configuration yet; \
                          keep the rules in the file until `tidegate apply` has succeeded";
            return self.reject_reload(&reason);
        }
        let (combined, failures) = ReadFailures::during(|| shared.with_active_rules(&plan));
        self.set_needs_reread(combined.is_err() && !failures.is_empty());
        let outcome = match combined {
            Ok(combined) => Box::pin(self.apply_loaded(combined, &warnings, path)).await,
            Err(errors) => self.reject_reload(&errors),
        };
        if outcome != ReloadOutcome::Rejected {
            shared.set_file_plan(plan);
        }
        outcome
    }

    /// Applies the valid `plan` that was read from `path`, if it has changed.
    async fn apply_loaded(
        &self,
        mut plan: tidegate_config::Plan,
        warnings: &[tidegate_config::ConfigError],
        path: &Path,
    ) -> ReloadOutcome {
        if let Err(error) = self.files.keep_emptied_lists(&mut plan) {
            return self.reject_reload(&error);
        }
        if plan == *self.node.config.plan() {
            // An invalid file may have been reverted.
            if !self.reload_status.status().ok {
                let text = format!(
                    "{} has a valid configuration file again, identical to the running \
                         configuration",
                    self.node.name
                );
                self.node.events.tell(EventKind::ConfigReloaded, &self.node.name, text);
            } else if caller::current().is_some() {
                // The file watcher may have applied this client's edit, and it knows no author.
                self.record_reload("no changes since the last reload");
            }
            // A referenced file may have changed and already have been applied by its watcher.
            let changes = Some(ConfigChanges::between(&self.node.config.plan(), &plan))
                .filter(|diff| !diff.is_empty());
            match &changes {
                Some(changes) => log_changes(changes),
                None => tracing::info!(target: LOG_TARGET, "reload: no changes"),
            }
            self.reload_status.record_applied(&plan.digest, changes);
            // The plan is equivalent, but its source text may differ, and may state other exceptions.
            self.edit_checks.remember(RuleSummary::of(&plan));
            plan.share_unchanged_rules(&self.node.config.plan());
            self.node.config.set_plan(Arc::new(plan));
            return ReloadOutcome::Unchanged;
        }
        let checked = self.check.check_change(Change::Reload(&plan)).await;
        let ChangeWarnings { routing, unresolved_names } = match checked {
            Ok(warnings) => warnings,
            Err(error) => return self.reject_reload(&error),
        };
        log_warnings(warnings, path);
        let restart_keys = keys_requiring_restart(&self.node.config.boot_plan, &plan);
        if !restart_keys.is_empty() {
            tracing::warn!(target: LOG_TARGET, keys = restart_keys.join(", "), "changed settings require a restart");
        }
        let previous_restart_keys =
            keys_requiring_restart(&self.node.config.boot_plan, &self.node.config.plan());
        let mut changes =
            ConfigChanges::applied(&self.node.config.boot_plan, &self.node.config.plan(), &plan);
        changes.warnings = routing;
        let digest = plan.digest.clone();
        match self.activator.apply_plan(plan).await {
            Ok(()) => {
                changes
                    .warnings
                    .extend(unresolved_names.or_else(|| dns_failure(&self.node.config.snapshot())));
                log_changes(&changes);
                // These follow `log_changes`, because they have been logged already.
                changes
                    .warnings
                    .extend(validation_warnings(warnings, &tidegate_config::display_name(path)));
                Box::pin(self.obsolete_overrides.end_obsolete_overrides()).await;
                let summary = match changes.rules.len() {
                    0 if !changes.keys.is_empty() => {
                        format!("{} changed", list_up_to(MAX_LISTED_KEYS, &changes.keys))
                    }
                    0 if restart_keys.is_empty() && !previous_restart_keys.is_empty() => {
                        format!(
                            "a restart is no longer needed for {}",
                            previous_restart_keys.join(", ")
                        )
                    }
                    0 if restart_keys.is_empty() => "referenced files changed".to_owned(),
                    0 => format!("a restart will apply {}", restart_keys.join(", ")),
                    1..=MAX_EVENT_RULES => {
                        let rules: Vec<_> = changes.rules.iter().map(ToString::to_string).collect();
                        rules.join(", ")
                    }
                    more => format!("{more} rules added, changed or removed"),
                };
                self.record_reload(&summary);
                self.expiry.emit_expiry_events();
                self.reload_status.record_applied(&digest, Some(changes));
                tracing::info!(target: LOG_TARGET, digest = &digest[..12.min(digest.len())], "reloaded");
                ReloadOutcome::Applied
            }
            Err(error) => {
                self.set_needs_reread(error.is_resource_exhaustion());
                self.reject_reload(&error)
            }
        }
    }

    fn record_reload(&self, summary: &str) {
        let text = format!("{} reloaded its configuration: {summary}", self.node.name);
        self.node.events.tell_change(EventKind::ConfigReloaded, &self.node.name, text, None);
    }

    /// Reports that the file was rejected at startup with `reason`, and that the configuration
    /// saved at `saved_at` is running. `files` are the files that the rejected configuration
    /// references.
    pub(crate) fn report_fallback(&self, saved_at: &str, reason: &str, files: FileFingerprints) {
        *self.rejected_files.lock() = files;
        log_error_lines(
            &format!(
                "configuration rejected at startup, running the last good configuration from \
             {saved_at}"
            ),
            reason,
        );
        self.emit_rejected(reason);
        self.reload_status.record_fallback(saved_at, reason.to_owned());
    }

    /// Emits the rejection event, unless the first error is the same as last time.
    fn emit_rejected(&self, reason: &str) {
        let first_error = reason.lines().next().unwrap_or_default();
        let previous = self.reload_status.status().error;
        if previous
            .is_none_or(|previous| previous.lines().next().unwrap_or_default() != first_error)
        {
            let reason = first_fault(reason, LIST_ERRORS_HINT);
            let text = format!("{} rejected its configuration: {reason}", self.node.name);
            self.node.events.tell(EventKind::ConfigRefused, &self.node.name, text);
        }
    }

    /// Handles a reload signal when the configuration came from a pipe. Keys and certificates can
    /// still be reloaded.
    pub(crate) async fn reload_without_file(&self, trigger: Trigger) {
        tracing::info!(target: LOG_TARGET, "{PIPE_RELOAD_ERROR}; reloading only keys and certificates");
        self.files.refresh_files(trigger).await;
    }

    /// Fingerprints of the files referenced by a rejected configuration. A change in one of them
    /// may make it valid. Empty after a successful reload.
    pub(crate) fn rejected_files(&self) -> FileFingerprints {
        self.rejected_files.lock().clone()
    }

    fn reject_reload(&self, reason: &dyn std::fmt::Display) -> ReloadOutcome {
        let reason = reason.to_string();
        log_error_lines("reload rejected, keeping the previous configuration", &reason);
        self.emit_rejected(&reason);
        self.reload_status.record_rejected(reason);
        ReloadOutcome::Rejected
    }
}

fn keys_file_error(error: &str) -> String {
    format!("`cluster.keys_file`: {error}")
}

fn log_changes(changes: &ConfigChanges) {
    for change in changes.rules.iter().take(MAX_LOGGED_RULES) {
        tracing::info!(target: LOG_TARGET, "reload: {change}");
    }
    let more = changes.rules.len().saturating_sub(MAX_LOGGED_RULES);
    if more > 0 {
        tracing::info!(target: LOG_TARGET, "reload: {more} more rules added, changed or removed");
    }
    if !changes.keys.is_empty() {
        tracing::info!(target: LOG_TARGET, "reload: {} changed", list_up_to(MAX_LISTED_KEYS, &changes.keys));
    }
    for warning in &changes.warnings {
        tracing::warn!(target: LOG_TARGET, "reload: {warning}");
    }
}
