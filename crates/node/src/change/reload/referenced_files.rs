//! Applies changes of the files that the running configuration names, without reading the
//! configuration itself. An error in the configuration therefore cannot delay a revocation.

use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::common::events::EventKind;
use tidegate_base::common::file::ReadFailures;
use tidegate_base::common::time;
use tidegate_config::{FileError, FileFingerprints, FileKind, Plan, Refresh, WriteMonitor};
use tokio::task::spawn_blocking;

use super::{FileSet, LOG_TARGET, ReloadOutcome, Rereads, SavedLists, Trigger, log_error_lines};
use crate::change::activator::PlanActivator;
use crate::change::reload_status::ReloadStatus;
use crate::services::certificate_fallbacks::CertificateFallbacks;
use crate::services::expiry::ExpiryMonitor;
use crate::services::gossip_keys::GossipKeys;
use crate::state::{NodeHandles, ReloadLock};

/// The one path by which certificates, credentials, tokens, keys and lists are refreshed.
pub(crate) struct FileRefresher {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) reload_lock: Arc<ReloadLock>,
    pub(crate) reload_status: Arc<ReloadStatus>,
    pub(crate) expiry: Arc<ExpiryMonitor>,
    pub(crate) fallbacks: Arc<CertificateFallbacks>,
    pub(crate) activator: Arc<PlanActivator>,
    pub(crate) gossip_keys: Arc<GossipKeys>,
    pub(crate) rejections: Mutex<Vec<Rejection>>,
    pub(crate) writes: Arc<WriteMonitor>,
    pub(crate) saved_lists: SavedLists,
    pub(crate) rereads: Rereads,
}

/// A file whose previous content stays in use.
#[derive(PartialEq)]
pub(crate) struct Rejection {
    kind: FileKind,
    cause: String,
    is_emptied: bool,
}

impl FileRefresher {
    /// Reads all referenced files again, applies the valid ones, and reports the others.
    pub(crate) async fn refresh_files(&self, trigger: Trigger) -> ReloadOutcome {
        // The keys are not part of the snapshot, so they need not wait for a reload.
        let keys = self.reload_keys(trigger);
        let _guard = self.reload_lock.lock().await;
        let outcome = self.refresh_plan(trigger).await;
        if keys.is_ok() { outcome } else { ReloadOutcome::Rejected }
    }

    /// Reloads the gossip keys. An automatic reload skips a key file that is being written.
    pub(super) fn reload_keys(&self, trigger: Trigger) -> Result<(), String> {
        if trigger == Trigger::Automatic
            && let Some(file) = self.gossip_keys.keys_file()
            && !self.are_complete(&FileFingerprints::of([file.to_owned()]))
        {
            return Ok(());
        }
        let (result, failures) = ReadFailures::during(|| self.gossip_keys.reload_keys());
        self.rereads.record(FileSet::GossipKeys, !failures.is_empty(), time::now());
        result
    }

    /// Whether none of `files` is being written, or has been written since it was read.
    pub(super) fn are_complete(&self, files: &FileFingerprints) -> bool {
        self.writes.incomplete(time::now(), files).is_empty()
    }

    /// Records the errors of the files that saved copies stand in for. Call this before the admin API
    /// is served, which would otherwise reject a new token without a cause until startup has ended.
    pub(crate) fn record_startup_errors(&self) {
        let plan = self.node.config.plan();
        if plan.written.uses_copies() {
            let errors = plan.refresh_files().errors;
            *self.rejections.lock() = errors.into_iter().map(Rejection::from).collect();
        }
    }

    /// One line for each rejected file, other than the key file.
    pub(crate) fn error(&self) -> Option<String> {
        let mut lines = Vec::new();
        for Rejection { kind, cause, .. } in self.rejections.lock().iter() {
            lines.push(match kind {
                FileKind::Credentials => cause.clone(),
                FileKind::Overrides | FileKind::Networks | FileKind::GeoIp => {
                    format!("{}: {cause}", label(*kind))
                }
            });
        }
        (!lines.is_empty()).then(|| lines.join("\n"))
    }

    /// Records that a reload has read all files successfully.
    pub(super) fn clear_errors(&self) {
        self.rejections.lock().retain(|rejection| rejection.is_emptied);
        self.rereads.record(FileSet::Referenced, false, time::now());
    }

    /// Keeps the running entries of each list in the reloaded `plan` that has been emptied in place,
    /// and reports those lists.
    ///
    /// # Errors
    /// The plan cannot use these entries.
    pub(super) fn keep_emptied_lists(&self, plan: &mut Plan) -> Result<(), String> {
        let errors = plan.keep_emptied_lists(&self.node.config.plan(), &self.writes)?;
        self.report_emptied(errors);
        Ok(())
    }

    /// Like [`FileRefresher::keep_emptied_lists`], for the first plan and the saved entries.
    ///
    /// # Errors
    /// The plan cannot use these entries.
    pub(crate) fn restore_emptied_lists(&self, plan: &mut Plan) -> Result<(), String> {
        let errors = plan.restore_emptied_lists(|| self.saved_lists.load(), &self.writes)?;
        if !errors.is_empty() {
            self.reload_status.record_activation(&plan.digest);
            self.report_emptied(errors);
        }
        Ok(())
    }

    fn report_emptied(&self, errors: Vec<FileError>) {
        let emptied = Vec::from_iter(errors.into_iter().map(Rejection::from));
        log_rejections(&emptied);
        let mut rejections = self.rejections.lock();
        rejections.retain(|rejection| !rejection.is_emptied);
        rejections.extend(emptied);
    }

    /// Checks that a new process, which loads the files as they are, would not load an emptied list.
    ///
    /// # Errors
    /// The running plan has the previous entries of such a list.
    pub(crate) fn check_no_emptied_list(&self) -> Result<(), String> {
        let rejections = self.rejections.lock();
        let emptied = rejections.iter().find(|rejection| rejection.is_emptied);
        emptied.map_or(Ok(()), |rejection| Err(rejection.cause.clone()))
    }

    /// Refreshes the files other than the key file. The caller must hold `reload_lock`.
    pub(super) async fn refresh_plan(&self, trigger: Trigger) -> ReloadOutcome {
        let (running, writes) = (self.node.config.plan(), Arc::clone(&self.writes));
        let refresh = move || match trigger {
            Trigger::Requested => running.refresh_files(),
            Trigger::Automatic => running.refresh_complete_files(&writes),
        };
        // Indexing a GeoIP database takes seconds, in which the control thread must serve probes.
        let Ok(Refresh { plan, changed, errors, has_unread_files }) = spawn_blocking(refresh).await
        else {
            return ReloadOutcome::Rejected;
        };
        let mut rejections = Vec::from_iter(errors.into_iter().map(Rejection::from));
        let mut needs_reread = has_unread_files;
        if let Some(&kind) = changed.first() {
            if changed.contains(&FileKind::Credentials) {
                for warning in self.fallbacks.change_warnings(&plan) {
                    tracing::warn!(target: LOG_TARGET, "{warning}");
                }
            }
            match self.activator.apply_plan(plan).await {
                Ok(()) => changed.iter().for_each(|kind| self.report_change(*kind)),
                Err(error) => {
                    // The activation may also have lacked a resource.
                    needs_reread = true;
                    rejections.push(Rejection {
                        kind,
                        cause: error.to_string(),
                        is_emptied: false,
                    });
                }
            }
        }
        // The attempts after a failed read log only errors that have changed.
        let is_repeated = trigger == Trigger::Automatic
            && self.rereads.is_pending(FileSet::Referenced)
            && *self.rejections.lock() == rejections;
        self.rereads.record(FileSet::Referenced, needs_reread, time::now());
        if !is_repeated {
            log_rejections(&rejections);
        }
        let is_rejected = !rejections.is_empty();
        let previous = std::mem::replace(&mut *self.rejections.lock(), rejections);
        if is_rejected {
            return ReloadOutcome::Rejected;
        }
        if !changed.is_empty() {
            return ReloadOutcome::Applied;
        }
        if let Some(Rejection { kind, .. }) = previous.first()
            && !self.writes.is_waiting()
        {
            tracing::info!(target: LOG_TARGET, "{} are valid again and unchanged", label(*kind));
        }
        ReloadOutcome::Unchanged
    }

    fn report_change(&self, kind: FileKind) {
        tracing::info!(target: LOG_TARGET, "{} reloaded", label(kind));
        let text = format!("{} reloaded its {}", self.node.name, label(kind));
        // With their own cause, frequent updates of a list cannot displace other records.
        let record =
            |event| self.node.events.tell_change(event, &self.node.name, text, Some("file"));
        match kind {
            FileKind::Credentials => {
                record(EventKind::CertificatesRenewed);
                self.expiry.warn_about_expiry();
            }
            FileKind::Overrides | FileKind::Networks | FileKind::GeoIp => {
                self.reload_status.record_activation(&self.node.config.plan().digest);
                record(EventKind::ConfigReloaded);
            }
        }
    }
}

impl From<FileError> for Rejection {
    fn from(file: FileError) -> Self {
        Rejection { kind: file.kind, cause: file.error.to_string(), is_emptied: file.is_emptied }
    }
}

fn log_rejections(rejections: &[Rejection]) {
    for Rejection { kind, cause, .. } in rejections {
        log_error_lines(&format!("keeping the previous {}", label(*kind)), cause);
    }
}

fn label(kind: FileKind) -> &'static str {
    match kind {
        FileKind::Credentials => "certificates and credentials",
        FileKind::Overrides => "rate limit overrides",
        FileKind::Networks => "networks",
        FileKind::GeoIp => "GeoIP databases",
    }
}
