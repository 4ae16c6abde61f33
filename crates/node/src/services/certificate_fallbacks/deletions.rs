//! Records the fallbacks that an operator has deleted. A node that was down during the command learns
//! of them from its peers, and cannot give the certificates back to them.

use serde::{Deserialize, Serialize};
use tidegate_net::tls::ServedPlan;

/// How long a record is kept. Public certificates are valid for at most 398 days.
const RETENTION_MS: u64 = 400 * 24 * 60 * 60 * 1000;
/// The number of signature bytes that identify a certificate.
const ID_LENGTH: usize = 16;

/// One certificate that no longer serves one name. The field names are a storage and wire format.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Deletion {
    name: String,
    certificate: Vec<u8>,
    deleted_ms: u64,
}

impl Deletion {
    pub(super) fn new(name: &str, served: &ServedPlan, now_ms: u64) -> Deletion {
        Deletion { name: name.to_owned(), certificate: id_of(served), deleted_ms: now_ms }
    }

    pub(super) fn applies_to(&self, served: &ServedPlan) -> bool {
        served.server_names().contains(&self.name) && id_of(served) == self.certificate
    }

    /// Whether both records describe the same deletion. Each node records its own time.
    pub(super) fn is_same_as(&self, other: &Deletion) -> bool {
        self.name == other.name && self.certificate == other.certificate
    }

    pub(super) fn has_expired(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.deleted_ms) > RETENTION_MS
    }
}

/// The last bytes of the leaf certificate, which belong to its signature.
fn id_of(served: &ServedPlan) -> Vec<u8> {
    let (chain, _) = served.certificate.to_der();
    let mut leaf: Vec<u8> = chain.first().map(|leaf| leaf.to_vec()).unwrap_or_default();
    let start = leaf.len().saturating_sub(ID_LENGTH);
    leaf.split_off(start)
}
