//! Notices that the default state directory of a configuration has been removed.
//!
//! The evidence must be outside the tree that a deployment replaces. It is an empty file in
//! `/var/tmp`, which persists across reboots and is writable for users without a home directory.

use std::env;
use std::fs::{self, OpenOptions};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use rustix::process::geteuid;
use tidegate_base::common::whole_file::{self, Access};
use tidegate_base::common::{stable_hash, time};
use tidegate_config::state_dir;

use super::registry::LOSS_NOTICE;

const LOG_TARGET: &str = "tidegate::node::state_file";

const MARKER_DIR: &str = "/var/tmp";
/// The sticky bit exempts a file from the periodic cleanup by `systemd-tmpfiles`.
const MARKER_MODE: u32 = 0o1600;
/// For this many seconds after the first use of a path, a missing directory raises no problem. A user
/// who tries tidegate out often deletes the project and starts again.
const TRIAL_PERIOD_S: i64 = 24 * 3600;

/// Records that a node uses `dir`. If the directory `is_new` although its path has been in use for
/// some time, this leaves a notice in it, which the node reports until the operator deletes it.
pub(super) fn record_use(dir: &Path, is_new: bool) {
    let Some(marker) = marker_path(&state_dir::identity(dir)) else { return };
    // Any user can create a file of that name.
    let file = fs::symlink_metadata(&marker).ok().filter(|file| file.uid() == geteuid().as_raw());
    let Some(file) = file else {
        // A node must also start on a host without a writable temporary directory.
        let _ = OpenOptions::new().write(true).create_new(true).mode(MARKER_MODE).open(marker);
        return;
    };
    if !is_new {
        return;
    }
    tracing::warn!(
        target: LOG_TARGET, path = %dir.display(),
        "the state directory has vanished; set `state_dir` to a path that deployments keep"
    );
    let now_s = (time::unix_ms() / 1000).cast_signed();
    if now_s.saturating_sub(file.mtime()) >= TRIAL_PERIOD_S {
        let _ = whole_file::replace(&LOSS_NOTICE.path(dir), &[], Access::PRIVATE);
    }
}

/// Returns `None` for a temporary `dir`, such as that of a test, which is not meant to last.
fn marker_path(dir: &Path) -> Option<PathBuf> {
    if state_dir::is_temporary(dir) {
        return None;
    }
    let configured = env::var_os("TMPDIR").filter(|path| !path.is_empty()).map(PathBuf::from);
    let hash = stable_hash(0, dir.as_os_str().as_bytes());
    let name = format!("tidegate-{}-{hash:016x}.used", geteuid().as_raw());
    Some(configured.unwrap_or_else(|| MARKER_DIR.into()).join(name))
}
