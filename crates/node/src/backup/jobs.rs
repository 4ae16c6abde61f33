//! Runs one backup at a time in the background. The client polls for the result, because a long
//! request would outlast its admin connection and block upgrades.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_admin::api::backup::{BackupProgress, BackupQuery};
use tidegate_admin::api::commands::CommandError::{self, Conflict};
use tidegate_base::common::events::EventKind;
use tokio::sync::watch;
use tokio::task::{AbortHandle, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::collector::{Collector, Written};
use super::last_backup::LastBackup;
use crate::state::Phase;
use crate::storage::registry::PENDING_BACKUP;

const LOG_TARGET: &str = "tidegate::node::backup";

/// How long a request waits for the result.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
const BACKUP_TIMEOUT: Duration = Duration::from_secs(1800);
/// How long an archive stays in `state_dir` if no command takes it.
const RETENTION: Duration = Duration::from_secs(60);

/// `None` while the backup is running.
type Outcome = Option<Result<Written, String>>;

pub(crate) struct BackupJobs {
    phase: Arc<Phase>,
    collector: Arc<Collector>,
    last_backup: Arc<LastBackup>,
    latest: Mutex<Option<Job>>,
}

/// Dropping a job cancels it, including the deletion of its archive.
struct Job {
    id: String,
    outcome: watch::Receiver<Outcome>,
    task: AbortHandle,
}

impl BackupJobs {
    pub(crate) fn new(
        phase: Arc<Phase>,
        collector: Collector,
        last_backup: Arc<LastBackup>,
    ) -> Self {
        BackupJobs { phase, collector: Arc::new(collector), last_backup, latest: Mutex::default() }
    }

    /// Waits briefly for the backup in `query`. Without an ID, starts a backup first.
    pub(crate) async fn poll(&self, query: BackupQuery) -> Result<BackupProgress, CommandError> {
        let state_dir = self.state_dir().map_err(Conflict)?;
        let id = query.id.map_or_else(|| self.start(&state_dir), Ok).map_err(Conflict)?;
        let mut receiver = self.find(&id).map_err(Conflict)?;
        let _ = timeout(POLL_TIMEOUT, receiver.wait_for(Option::is_some)).await;
        let outcome = receiver.borrow().clone().transpose().map_err(Conflict)?;
        // Until the client has stored the archive, a full disk or a closed pipe can still lose it.
        if let Some(Written { created_ms, is_complete: true }) = outcome
            && query.is_stored
        {
            self.last_backup.record(created_ms).await;
        }
        Ok(BackupProgress { id, state_dir: outcome.map(|_| state_dir.display().to_string()) })
    }

    fn state_dir(&self) -> Result<PathBuf, String> {
        let dir = self.collector.node.config.boot_plan.state_dir.as_ref();
        let dir = dir
            .ok_or("a backup requires a state directory; set `state_dir`, and restart the node")?;
        std::path::absolute(dir).map_err(|error| error.to_string())
    }

    fn find(&self, id: &str) -> Result<watch::Receiver<Outcome>, String> {
        match &*self.latest.lock() {
            Some(job) if job.id == id && !job.has_panicked() => Ok(job.outcome.clone()),
            _ => Err("the backup was interrupted, for example by an upgrade; try again".to_owned()),
        }
    }

    fn start(&self, state_dir: &Path) -> Result<String, String> {
        if !self.phase.is_serving() || self.phase.is_draining() {
            return Err("the node is starting or stopping; try again".to_owned());
        }
        let mut latest = self.latest.lock();
        if latest.as_ref().is_some_and(Job::is_running) {
            return Err("another backup is in progress; wait for it to finish".to_owned());
        }
        let id = format!("{:016x}", rand::random::<u64>());
        let node = &self.collector.node;
        let text = format!("{} started backup {id}", node.name);
        node.events.tell(EventKind::BackupStarted, &node.name, text);
        let (sender, outcome) = watch::channel(None);
        let (phase, collector) = (self.phase.clone(), self.collector.clone());
        let task = tokio::spawn(run(phase, collector, id.clone(), state_dir.to_owned(), sender));
        *latest = Some(Job { id: id.clone(), outcome, task: task.abort_handle() });
        Ok(id)
    }
}

impl Job {
    fn is_running(&self) -> bool {
        !self.task.is_finished() && self.outcome.borrow().is_none()
    }

    fn has_panicked(&self) -> bool {
        self.task.is_finished() && self.outcome.borrow().is_none()
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn run(
    phase: Arc<Phase>,
    collector: Arc<Collector>,
    id: String,
    state_dir: PathBuf,
    outcome: watch::Sender<Outcome>,
) {
    let path = PENDING_BACKUP.path(&state_dir);
    let result = timeout(BACKUP_TIMEOUT, Box::pin(collector.write(&id, &state_dir))).await;
    drop(collector);
    match result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(written) => {
            tracing::info!(target: LOG_TARGET, id, "backup written");
            outcome.send_replace(Some(Ok(written)));
            sleep(RETENTION).await;
        }
        Err(error) => {
            tracing::warn!(target: LOG_TARGET, id, %error, "backup failed");
            outcome.send_replace(Some(Err(format!("cannot write {}: {error}", path.display()))));
        }
    }
    // After an upgrade, the file may belong to a backup of the new process.
    if !phase.is_superseded() {
        let _ = spawn_blocking(move || std::fs::remove_file(path)).await;
    }
}
