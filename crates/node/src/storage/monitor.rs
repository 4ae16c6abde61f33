//! Has lost state files written again, and reports the state that was damaged, expired or lost.
//!
//! The report is derived from the directory, so it persists across restarts and upgrades, and ends
//! when the operator deletes the file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fs, thread};

use parking_lot::Mutex;
use tidegate_admin::problems::{Problem, ProblemCode};
use tidegate_base::common::time;
use tidegate_cluster::state::DiskActivity;

use super::changes::{ChangeCursor, SCAN_INTERVAL, StateChanges};
use super::git_ignore::exclude_state;
use super::registry::{
    Damage, EXPIRED_OVERRIDES, Entry, ITEMS, LOSS_NOTICE, ROTATED_KEYS, classify,
};
use super::state_file::StateFile;
use crate::services::{Hook, Service, Startup, done};
use crate::state::{NodeHandles, Phase, Tasks, Ticks};

const LOG_TARGET: &str = "tidegate::node::state_file";

/// How long a scan precedes the tick at which the stores read its result.
const SCAN_LEAD: Duration = Duration::from_millis(100);

/// Checks `state_dir` periodically.
pub(crate) struct StateMonitor {
    phase: Arc<Phase>,
    ticks: Ticks,
    changes: Arc<StateChanges>,
    dir: PathBuf,
    files: Vec<Arc<StateFile>>,
    /// The latest damaged file of each item, by the name of the item.
    damaged: Mutex<BTreeMap<&'static str, PathBuf>>,
    has_expired_overrides: AtomicBool,
    has_loss_notice: AtomicBool,
    activity: DiskActivity,
}

impl StateMonitor {
    pub(crate) fn new(node: &NodeHandles, dir: &Path, files: Vec<Arc<StateFile>>) -> Self {
        // The reported paths must be usable from any working directory.
        let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
        StateMonitor {
            phase: node.phase.clone(),
            ticks: node.ticks,
            changes: node.state_changes.clone(),
            dir,
            files,
            damaged: Mutex::default(),
            has_expired_overrides: AtomicBool::new(false),
            has_loss_notice: AtomicBool::new(false),
            activity: DiskActivity::default(),
        }
    }

    fn check(&self, rotated_keys: &mut ChangeCursor) {
        self.changes.scan(&self.dir, time::now() - self.phase.started);
        let have_keys_changed = rotated_keys.take_change(&self.changes, &[ROTATED_KEYS]);
        for file in &self.files {
            // The source of the keys decides itself whether its file needs a repair.
            if have_keys_changed && file.source().items().contains(&ROTATED_KEYS) {
                file.mark_changed();
            }
            file.repair_if_lost();
        }
        // A repair may have created the directory again. The stores report failed writes.
        let _ = exclude_state(&self.dir);
        self.find_reported_files();
    }

    fn find_reported_files(&self) {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let mut names: Vec<_> = entries.map(|entry| entry.file_name()).collect();
        names.sort();
        let exists = |wanted: &str| names.iter().any(|name| name == wanted);
        self.has_expired_overrides.store(exists(EXPIRED_OVERRIDES.name), Ordering::Relaxed);
        self.has_loss_notice.store(exists(LOSS_NOTICE.name), Ordering::Relaxed);
        let mut damaged = BTreeMap::new();
        for name in names {
            if let Some(Entry::Damaged(item)) = name.to_str().and_then(classify) {
                damaged.insert(item.name, self.dir.join(name));
            }
        }
        *self.damaged.lock() = damaged;
    }
}

impl Service for Arc<StateMonitor> {
    fn start<'a>(&'a self, _tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        // The first status of a ready node must already include the damage.
        if step == Startup::Accepting {
            self.find_reported_files();
        }
        if step == Startup::Complete {
            let (monitor, ticks) = (Arc::downgrade(self), self.ticks);
            let builder = thread::Builder::new().name("state monitor".to_owned());
            if let Err(error) = builder.spawn(move || run(&monitor, ticks)) {
                tracing::error!(target: LOG_TARGET, %error, "cannot monitor `state_dir`");
            }
        }
        done()
    }

    fn disk_activities(&self) -> Vec<DiskActivity> {
        vec![self.activity.clone()]
    }

    fn problems(&self) -> Vec<Problem> {
        let damaged = self.damaged.lock();
        let mut problems = Vec::new();
        for item in ITEMS.iter().filter(|item| item.damage == Damage::SetAside) {
            let error = damaged
                .get(item.name)
                .map(|path| format!("check {}, and then delete {}", item.contents, path.display()));
            let problem = ProblemCode::StateFileDamaged.report(error);
            problems.extend(problem.map(|problem| problem.about(item.name)));
        }
        let error = self.has_expired_overrides.load(Ordering::Relaxed).then(|| {
            let path = EXPIRED_OVERRIDES.path(&self.dir);
            format!("the node was offline for over a week; restore or delete {}", path.display())
        });
        problems.extend(ProblemCode::OverridesExpired.report(error));
        let error = self.has_loss_notice.load(Ordering::Relaxed).then(|| {
            format!(
                "the node started without its quotas, bans and active backends; set `state_dir` \
                 to a path that deployments keep, or delete {}",
                LOSS_NOTICE.path(&self.dir).display()
            )
        });
        problems.extend(ProblemCode::StateDirectoryLost.report(error));
        problems
    }
}

/// Runs on a separate thread, so that a stuck disk blocks nothing else.
fn run(monitor: &Weak<StateMonitor>, ticks: Ticks) {
    let mut rotated_keys = ChangeCursor::default();
    loop {
        let now = time::now() + SCAN_LEAD;
        thread::sleep(ticks.next_multiple(now, SCAN_INTERVAL) - now);
        let Some(monitor) = monitor.upgrade() else { return };
        // The next process may start, and write its own files, before this one exits.
        if monitor.phase.is_draining() {
            return monitor.changes.clear();
        }
        monitor.activity.track(|| monitor.check(&mut rotated_keys));
    }
}
