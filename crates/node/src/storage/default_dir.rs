//! Decides at startup whether a node can use its default state directory.
//!
//! Nobody has chosen that directory, so it may be read-only or belong to another node. The node then
//! runs without one, unless a restart would give wrong results.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use tidegate_admin::problems::{Problem, ProblemCode};
use tidegate_cluster::state::StateDir;
use tidegate_config::Plan;
use tidegate_config::state_dir::{self, StateDirFailure};
use tidegate_limits::usage_ids::UsageIds;
use tidegate_net::is_writable;
use tokio::time::sleep;

use super::git_ignore::exclude_state;
use super::registry::NODE_STATE;
use super::state_file::create_dir;
use super::vanished_dir;
use crate::change::warnings::LimitSummary;
use crate::services::credentials::uses_store;

const LOG_TARGET: &str = "tidegate::node::state_file";

/// A restart must not restore a quota whose window has at least this length.
const MIN_SAVED_WINDOW_MS: u64 = 3_600_000;
/// A node that has just been stopped may hold its lock for another moment.
const MAX_LOCK_RETRIES: u32 = 20;
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Excludes other starting nodes from a directory, until this node has locked it with [`StateDir`].
pub(crate) struct Reservation {
    _directory: File,
}

/// Creates and reserves the default directory of `plan`, or removes it from the plan if it is
/// unusable. `inherited_lock` is the lock that the running process of an upgrade has passed on.
///
/// # Errors
/// The directory is unusable, and the plan needs one.
pub(crate) async fn claim(
    plan: &mut Plan,
    inherited_lock: Option<File>,
) -> Result<Option<Reservation>, String> {
    let Some(dir) = plan.default_state_dir() else {
        if let Some(dir) = &plan.state_dir {
            // The stores report a directory that they cannot write.
            let _ = create_dir(dir).and_then(|()| exclude_state(dir));
        }
        return Ok(None);
    };
    match reserve(dir, inherited_lock, essential_state(plan).is_some()).await {
        Ok(reservation) => {
            tracing::info!(target: LOG_TARGET, path = %dir.display(), "state directory");
            Ok(reservation)
        }
        Err(cause) => {
            let reason = format!("the default state directory {} {cause}", dir.display());
            let hides_state = !matches!(cause, Unusable::InUse) && may_have_state(dir);
            run_without(plan, StateDirFailure { reason: reason.clone(), hides_state })?;
            tracing::warn!(
                target: LOG_TARGET, reason,
                "bans and usage will be lost in a restart; set `state_dir` to a directory or to `none`"
            );
            Ok(None)
        }
    }
}

/// Applies the decision of [`claim`] about `boot_plan` to a reloaded `plan`.
///
/// # Errors
/// The node runs without its default directory, and the plan needs one.
pub(crate) fn follow_boot(boot_plan: &Plan, plan: &mut Plan) -> Result<(), String> {
    if let Some(dir) = boot_plan.default_state_dir() {
        plan.keep_default_state_dir(dir);
    }
    match boot_plan.state_dir_failure() {
        Some(failure) if plan.default_state_dir().is_some() => {
            let reason = format!("at startup, {}", failure.reason);
            run_without(plan, StateDirFailure { reason, ..*failure })
        }
        _ => Ok(()),
    }
}

/// The problem of a node that has started without the state in its default directory.
pub(crate) fn problem(boot_plan: &Plan) -> Option<Problem> {
    let failure = boot_plan.state_dir_failure().filter(|failure| failure.hides_state);
    let error = failure.map(|failure| failure.reason.clone());
    ProblemCode::StateNotLoaded.report(error)
}

/// Describes the state of `plan` that must not be lost in a restart, if there is any.
pub fn essential_state(plan: &Plan) -> Option<&'static str> {
    if plan.cluster.as_ref().is_some_and(|cluster| cluster.shared_config) {
        Some("the shared configuration")
    } else if plan.acme.may_order() {
        Some("the ACME certificates")
    } else if uses_store(plan) {
        Some("the stored API keys")
    } else if plan.cluster.is_none() && !plan.oidc_clients().is_empty() {
        Some("the key of sign-in sessions")
    } else if plan.rules.pools().any(|pool| pool.active_standby) {
        Some("the choice of the active backend")
    } else if has_long_quota(plan) {
        Some("the usage of a quota of an hour or more")
    } else {
        None
    }
}

fn has_long_quota(plan: &Plan) -> bool {
    let limits = LimitSummary::new(&plan.rules, None, &UsageIds::default());
    limits.max_window_ms() >= MIN_SAVED_WINDOW_MS
}

fn run_without(plan: &mut Plan, failure: StateDirFailure) -> Result<(), String> {
    if let Some(state) = essential_state(plan) {
        return Err(format!(
            "cannot save {state}: {}; set `state_dir` to a writable directory for this \
             node alone, or set `state_dir: none` to save nothing",
            failure.reason
        ));
    }
    plan.give_up_default_state_dir(failure);
    Ok(())
}

/// Returns the reason if the node cannot use `dir`. The loss of a directory that `is_essential` is
/// reported.
async fn reserve(
    dir: &Path,
    inherited_lock: Option<File>,
    is_essential: bool,
) -> Result<Option<Reservation>, Unusable> {
    let is_new = !dir.exists();
    match create_dir(dir) {
        Ok(()) => {}
        // A full disk must not keep the node from starting. Failed writes are reported and retried.
        Err(error) if is_disk_full(&error) => return Ok(None),
        Err(error) => return Err(Unusable::NotCreated(error)),
    }
    if !is_writable(dir) {
        return Err(Unusable::ReadOnly);
    }
    let directory = File::open(dir).map_err(Unusable::NotOpened)?;
    // The volume that `$STATE_DIRECTORY` names may belong to root, and be writable for a group.
    let is_named_after_config = state_dir::from_environment().is_none();
    if is_named_after_config {
        check_owner(dir)?;
    }
    let mut retries = 0;
    while !try_reserve(&directory, dir, inherited_lock.as_ref()) {
        if retries == MAX_LOCK_RETRIES {
            return Err(Unusable::InUse);
        }
        retries += 1;
        sleep(LOCK_RETRY_DELAY).await;
    }
    // The monitor of the directory repeats a write that fails.
    let _ = exclude_state(dir);
    if is_named_after_config && is_essential {
        // In an upgrade, the running process supplies the state.
        vanished_dir::record_use(dir, is_new && inherited_lock.is_none());
    }
    Ok(Some(Reservation { _directory: directory }))
}

/// The reason that a directory cannot be reserved. The message follows its path.
#[derive(Debug, thiserror::Error)]
enum Unusable {
    #[error("cannot be created: {0}")]
    NotCreated(std::io::Error),
    #[error("cannot be opened: {0}")]
    NotOpened(std::io::Error),
    #[error("is not writable")]
    ReadOnly,
    #[error("belongs to another user (ID {0})")]
    OtherOwner(u32),
    #[error("is used by another running node")]
    InUse,
}

/// Locks the open `directory` at `path`, and returns whether no other node is starting or running
/// with it.
fn try_reserve(directory: &File, path: &Path, inherited_lock: Option<&File>) -> bool {
    // Other errors mean that the file system has no locks.
    if matches!(directory.try_lock(), Err(TryLockError::WouldBlock)) {
        return false;
    }
    match inherited_lock.and_then(|lock| lock.try_clone().ok()) {
        Some(lock) => StateDir::open_with_lock(path, lock).is_ok(),
        None => StateDir::open(path).is_ok(),
    }
}

/// Another user could plant state in the directory, and could not read the files that root writes.
fn check_owner(dir: &Path) -> Result<(), Unusable> {
    let owner = fs::metadata(dir).map_err(Unusable::NotOpened)?.uid();
    if owner != rustix::process::geteuid().as_raw() {
        return Err(Unusable::OtherOwner(owner));
    }
    Ok(())
}

/// A directory that this user cannot search counts, because only a node makes it private.
fn may_have_state(dir: &Path) -> bool {
    dir.is_dir() && !matches!(NODE_STATE.path(dir).try_exists(), Ok(false))
}

fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}
