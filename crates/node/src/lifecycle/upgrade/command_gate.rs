//! Keeps admin commands and the handover apart. A command either finishes before the state is
//! exported, or runs after the handover has failed, or is rejected.

use std::sync::Arc;
use std::time::Duration;

use tidegate_admin::node_api::{ChangeKind, ChangePermit, HANDED_OVER};
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};
use tokio::time::timeout;

use crate::state::Phase;

/// Maximum wait for the commands in flight, which may be waiting for peers.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const CHANGE_IN_PROGRESS: &str =
    "an apply or rollback is in progress; wait for it to finish";

/// Each command in flight holds a read lock.
pub(crate) struct CommandGate {
    phase: Arc<Phase>,
    commands: Arc<RwLock<()>>,
    /// Separate, because applies and rollbacks need the reload lock, which an upgrade holds throughout.
    config_changes: Arc<RwLock<()>>,
}

/// Keeps commands out until it is dropped.
pub(super) type ClosedGate = OwnedRwLockWriteGuard<()>;

impl CommandGate {
    pub(crate) fn new(phase: Arc<Phase>) -> Self {
        CommandGate { phase, commands: Arc::default(), config_changes: Arc::default() }
    }

    /// Admits a change from the admin API. No handover starts until the permit is dropped.
    ///
    /// # Errors
    /// The change would have no effect on the process that runs the node.
    pub(crate) async fn admit_change(&self, kind: ChangeKind) -> Result<ChangePermit, String> {
        let guard = self.enter(kind).await?;
        match self.phase.is_superseded() {
            true => Err(HANDED_OVER.to_owned()),
            false => Ok(Box::new(guard)),
        }
    }

    /// Rejects new applies and rollbacks. Fails if one is in flight.
    pub(super) fn block_config_changes(&self) -> Result<ClosedGate, String> {
        let closed = Arc::clone(&self.config_changes).try_write_owned();
        closed.map_err(|_| CHANGE_IN_PROGRESS.to_owned())
    }

    /// Makes new commands wait, and waits for those in flight.
    pub(super) async fn block_commands(&self) -> Result<ClosedGate, String> {
        let closed = timeout(COMMAND_TIMEOUT, Arc::clone(&self.commands).write_owned()).await;
        closed.map_err(|_| "another command is still in progress; wait for it to finish".to_owned())
    }

    /// Admits a change, which keeps the gate open until the result is dropped.
    async fn enter(&self, kind: ChangeKind) -> Result<OwnedRwLockReadGuard<()>, String> {
        match kind {
            ChangeKind::Command => Ok(Arc::clone(&self.commands).read_owned().await),
            ChangeKind::SharedConfig => Arc::clone(&self.config_changes)
                .try_read_owned()
                .map_err(|_| "an upgrade is in progress; retry when it has finished".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::fixtures;

    #[tokio::test]
    async fn command_waits_for_the_handover_and_runs_only_if_it_fails() {
        for is_handed_over in [false, true] {
            let phase = fixtures::phase();
            let gate = CommandGate::new(phase.clone());
            let closed = gate.block_commands().await.unwrap();
            let mut command = Box::pin(gate.admit_change(ChangeKind::Command));
            assert!(command.as_mut().now_or_never().is_none());
            phase.set_superseded(is_handed_over);
            drop(closed);
            assert_eq!(command.await.is_err(), is_handed_over);
        }
    }
}
