//! The file that makes a node continue to wait for its cluster's state after a restart.
//!
//! The file marks the wait rather than its end, so stored state without it counts as confirmed.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tidegate_base::common::whole_file::{self, Access};
use tidegate_cluster::state::StateDir;
use tidegate_config::Plan;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::LOG_TARGET;
use crate::services::credentials::uses_store;
use crate::storage::registry::{AWAITING_STATE, MEMBERS, NODE_STATE};
use crate::storage::state_file::create_dir;

/// A stuck disk must not keep the node unready.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns whether a starting node has to wait. It must run before gossip writes to `state_dir`,
/// because a crash could otherwise leave state without the marker.
pub(crate) fn begin_wait(plan: &Plan) -> bool {
    let Some(cluster) = &plan.cluster else { return false };
    let Some(dir) = &cluster.state_dir else { return false };
    (cluster.shared_config || uses_store(plan)) && mark_if_empty(dir)
}

/// Durably removes the marker from `dir`, if it exists.
pub(super) async fn remove(dir: PathBuf) {
    let removal = spawn_blocking(move || {
        fs::remove_file(AWAITING_STATE.path(&dir))?;
        File::open(&dir)?.sync_all()
    });
    if let Ok(Ok(Err(error))) = timeout(REMOVE_TIMEOUT, removal).await
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(target: LOG_TARGET, %error, "cannot save the end of the wait for the cluster's state");
    }
}

/// Returns whether `dir` is marked or was empty.
fn mark_if_empty(dir: &Path) -> bool {
    let marker = AWAITING_STATE.path(dir);
    if marker.exists() {
        return true;
    }
    let has_joined = NODE_STATE.path(dir).exists() && !StateDir::has_never_joined(dir);
    if has_joined || MEMBERS.path(dir).exists() {
        return false;
    }
    if let Err(error) =
        create_dir(dir).and_then(|()| whole_file::replace(&marker, &[], Access::PRIVATE))
    {
        tracing::warn!(target: LOG_TARGET, %error, "cannot save the start of the wait for the cluster's state");
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn wait_persists_until_the_marker_is_removed() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("state");
        assert!(mark_if_empty(&dir));
        fs::write(NODE_STATE.path(&dir), "{}").unwrap();
        assert!(mark_if_empty(&dir));
        remove(dir.clone()).await;
        assert!(!mark_if_empty(&dir));
    }
}
