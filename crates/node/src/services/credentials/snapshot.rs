//! Reads the credential store for a backup.

use tidegate_credentials::Export;

use super::service::CredentialService;
use super::store::Freshness;

impl CredentialService {
    /// Returns the next batch of `export`, or `None` after the last one.
    pub(crate) async fn export_batch(
        &self,
        export: &mut Export,
    ) -> Result<Option<Vec<u8>>, String> {
        if self.store.entry_count() == 0 {
            return Ok(None);
        }
        let mut moved = std::mem::take(export);
        let read = self.store.with_replica(move |replica| Ok((moved.next_batch(replica)?, moved)));
        let (batch, advanced) = read.await.map_err(|error| format!("this node {error}"))?;
        *export = advanced;
        Ok(batch)
    }

    /// Whether the peers have supplied any entries that this node lost with a damaged file.
    pub(crate) fn is_refilled(&self) -> bool {
        self.expects_peers() && *self.store.freshness.borrow() == Freshness::Current
    }

    /// Why an export may lack some of the cluster's keys and tokens, if it may.
    pub(crate) fn export_gap(&self) -> Option<String> {
        if *self.store.freshness.borrow() != Freshness::Current {
            return Some("no peer has confirmed this node's copy since it started".to_owned());
        }
        // Only a peer can refill a store whose file was damaged.
        if self.expects_peers() { None } else { self.store.damage.clone() }
    }
}
