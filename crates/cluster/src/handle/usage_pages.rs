//! Reads the owner tables in pages, for a backup.

use std::time::Duration;

use tidegate_base::common::time;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::Cluster;
use crate::agent::AgentCommand;
use crate::calls::RESPONSE_TIMEOUT;
use crate::limits::sync::{Snapshot, UsageCursor};

/// The size at which a page ends. With one more step, it still fits in a response to a peer.
const PAGE_BYTES: usize = 256 << 10;
/// The time after which a page ends, so that a busy node responds before its peer gives up.
const PAGE_DURATION: Duration = Duration::from_millis(200);

impl Cluster {
    /// Returns a usage file with the keys from `start` on, and the start of the next page if there
    /// is one. Without `start`, the page is the first one, and also has the resets and the
    /// identities of the limits. Returns `None` if the gossip agent does not respond.
    pub async fn usage_page(
        &self,
        start: Option<UsageCursor>,
    ) -> Option<(Vec<u8>, Option<UsageCursor>)> {
        let deadline = time::now() + PAGE_DURATION;
        let mut page = Snapshot::page(start);
        loop {
            let step = timeout(RESPONSE_TIMEOUT, self.extend_snapshot(page));
            let (extended, is_last) = step.await.ok()??;
            page = extended;
            if is_last || page.file.size() >= PAGE_BYTES || time::now() >= deadline {
                let next = (!is_last).then(|| page.cursor());
                return Some((page.file.finish(), next));
            }
        }
    }

    async fn extend_snapshot(&self, snapshot: Snapshot) -> Option<(Snapshot, bool)> {
        let (sender, extended) = oneshot::channel();
        self.commands.as_ref()?.send(AgentCommand::ExtendSnapshot(snapshot, sender)).await.ok()?;
        extended.await.ok()
    }
}
