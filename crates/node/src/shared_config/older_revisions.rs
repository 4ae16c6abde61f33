//! Copies the older revisions from peers in the background. Proposals and decisions contain only the
//! recent revisions, and a starting node waits only for the newest bundle.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use rand::seq::SliceRandom as _;
use tidegate_cluster::MemberView;
use tidegate_cluster::replication::{Digest, History, Request, Response};

use super::activation::Replicator;
use crate::storage::changes::SCAN_INTERVAL;

const LOG_TARGET: &str = "tidegate::node::shared_config::older_revisions";

/// The number of peers to query, because a peer may lack the revisions too.
const MAX_SOURCES: usize = 3;

/// Completes the history after the start, and whenever the node has skipped a revision.
pub(super) async fn run(replicator: Weak<Replicator>) {
    while let Some(replicator) = replicator.upgrade() {
        if replicator.node.phase.is_taking_over() {
            let pause = replicator.node.ticks.sleep(SCAN_INTERVAL);
            drop(replicator);
            pause.await;
            continue;
        }
        let may_lack_revisions = &replicator.shared.may_lack_revisions;
        if may_lack_revisions.swap(false, Relaxed) && !replicator.copy_older_revisions().await {
            may_lack_revisions.store(true, Relaxed);
        }
        let committed = Arc::clone(&replicator.shared.committed);
        // The task must not keep the node alive while it waits.
        drop(replicator);
        committed.notified().await;
    }
}

impl Replicator {
    /// Returns whether the node now has everything that at least one peer has.
    async fn copy_older_revisions(&self) -> bool {
        if self.shared.replica.lock().head().is_none() {
            return false;
        }
        let mut peers = self.replicating_members();
        peers.retain(|member| member.is_live_peer());
        peers.shuffle(&mut rand::rng());
        let mut has_copied = false;
        for peer in peers.iter().take(MAX_SOURCES) {
            match Box::pin(self.copy_from(peer)).await {
                Ok(()) => has_copied = true,
                Err(error) => {
                    tracing::debug!(target: LOG_TARGET, peer = %peer.name, error, "cannot copy the older revisions");
                }
            }
        }
        has_copied
    }

    async fn copy_from(&self, peer: &MemberView) -> Result<(), String> {
        let response = self.send(peer, &Request::Records, Bytes::new()).await;
        let (Response::History(records), _) = response.map_err(|e| e.message().to_owned())? else {
            return Err("its response is invalid".to_owned());
        };
        let Some(history) = self.store_records(&records).await? else { return Ok(()) };
        // Each stored bundle leaves less room for older ones, so the list is computed again.
        while let Some(digest) = self.next_missing_payload(history.clone()).await?
            && let Some(payload) = self.fetch_payload(peer, &digest).await
        {
            let _guard = self.lock().await.map_err(|e| e.message().to_owned())?;
            self.write_store(move |store| store.save_payload(&payload)).await?;
        }
        Ok(())
    }

    async fn next_missing_payload(&self, history: History) -> Result<Option<Digest>, String> {
        self.read_store(move |store| {
            store.older_payloads(&history).into_iter().find(|digest| !store.has_payload(digest))
        })
        .await
    }

    /// Completes the committed history with `records`, and returns it.
    async fn store_records(&self, records: &History) -> Result<Option<History>, String> {
        let _guard = self.lock().await.map_err(|e| e.message().to_owned())?;
        let Some(mut history) = self.shared.replica.lock().history().cloned() else {
            return Ok(None);
        };
        if history.complete(records) {
            let stored = history.clone();
            self.write_store(move |store| store.save_records(&stored)).await?;
            self.shared.replica.lock().complete(records);
        }
        Ok(Some(history))
    }
}
