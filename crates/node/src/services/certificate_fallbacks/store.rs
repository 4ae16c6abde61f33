//! Saves the certificates that the next process may need as fallbacks.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidegate_acme::Secret;
use tidegate_base::common::RuleName;
use tidegate_net::tls::{Certificate, CertificateFiles, ServedPlan};

use crate::storage::registry::{FALLBACK_CERTIFICATES, Item};
use crate::storage::state_file::{SaveOutcome, SavePolicy, StateFile, StateSource, json};

const POLICY: SavePolicy = SavePolicy {
    failure_message: "cannot save the fallback certificates",
    min_interval: Duration::from_millis(100),
    poll_interval: None,
    retry_delay: Duration::from_secs(10),
    wait_timeout: Duration::from_secs(2),
};

/// The certificates of each rule that has any.
pub(super) type CertificatesByRule = BTreeMap<RuleName, Vec<ServedPlan>>;

#[derive(Default)]
pub(super) struct FallbackStore {
    /// Until the first rules are installed, these are all certificates of the previous process.
    pub(super) fallbacks: Mutex<CertificatesByRule>,
    /// The configured certificates, whose files may be replaced while the node is stopped.
    configured: Mutex<CertificatesByRule>,
}

/// One certificate with its key. The field names are a storage and wire format.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedCertificate {
    rule: String,
    server_name: Option<String>,
    path: String,
    /// The chain is public, but `Secret` gives it a compact encoding.
    chain: Vec<Secret>,
    key: Secret,
}

/// Reads the certificates that the node last served from the state directory `dir`.
pub(crate) fn load_saved(dir: &Path) -> CertificatesByRule {
    let store = FallbackStore::default();
    store.import(&json::read(dir, &FALLBACK_CERTIFICATES).unwrap_or_default());
    store.fallbacks.into_inner()
}

impl FallbackStore {
    pub(super) fn open(dir: Option<PathBuf>) -> Arc<StateFile<FallbackStore>> {
        let store = FallbackStore::default();
        if let Some(dir) = &dir {
            store.import(&json::load(dir, &FALLBACK_CERTIFICATES));
        }
        StateFile::new(dir, POLICY, store)
    }

    /// Replaces all certificates, and returns whether any have changed.
    pub(super) fn replace(
        &self,
        configured: CertificatesByRule,
        fallbacks: CertificatesByRule,
    ) -> bool {
        let (mut old_configured, mut old_fallbacks) =
            (self.configured.lock(), self.fallbacks.lock());
        let has_changed = *old_configured != configured || *old_fallbacks != fallbacks;
        (*old_configured, *old_fallbacks) = (configured, fallbacks);
        has_changed
    }

    /// Also saves `certificates` for the next process, until the next [`FallbackStore::replace`].
    pub(super) fn add_configured(&self, rule: &RuleName, certificates: Vec<ServedPlan>) {
        self.configured.lock().entry(rule.clone()).or_default().extend(certificates);
    }

    /// Adds the certificates in `saved` to the fallbacks, apart from damaged ones.
    pub(super) fn import(&self, saved: &[SavedCertificate]) {
        let mut fallbacks = self.fallbacks.lock();
        for item in saved {
            fallbacks.entry(item.rule.as_str().into()).or_default().extend(item.restore());
        }
    }

    pub(super) fn export(&self) -> Vec<SavedCertificate> {
        to_saved(&self.fallbacks.lock())
    }
}

impl StateSource for FallbackStore {
    fn items(&self) -> &'static [Item] {
        &[FALLBACK_CERTIFICATES]
    }

    fn write(&self, dir: &Path) -> io::Result<SaveOutcome> {
        let mut saved = to_saved(&self.configured.lock());
        saved.extend(self.export());
        // The file contains private keys, so it exists only while it is needed.
        json::save_or_remove(dir, &FALLBACK_CERTIFICATES, &saved)
    }

    fn has_unmarked_changes(&self, _dir: &Path) -> bool {
        false
    }
}

impl SavedCertificate {
    pub(super) fn new(rule: &RuleName, served: &ServedPlan) -> SavedCertificate {
        let (chain, key) = served.certificate.to_der();
        SavedCertificate {
            rule: rule.to_string(),
            server_name: served.server_name.clone(),
            path: served.certificate.files.cert.display().to_string(),
            chain: chain.iter().map(|certificate| Secret::new(certificate.to_vec())).collect(),
            key: Secret::new(key.to_vec()),
        }
    }

    fn restore(&self) -> Option<ServedPlan> {
        let path = PathBuf::from(&self.path);
        let files = CertificateFiles { cert: path.clone(), key: path, ocsp: None };
        let chain = self.chain.iter().map(|der| der.expose().to_vec().into()).collect();
        let certificate = Arc::new(Certificate::from_der(files, chain, self.key.expose())?);
        Some(ServedPlan { server_name: self.server_name.clone(), certificate })
    }
}

fn to_saved(by_rule: &CertificatesByRule) -> Vec<SavedCertificate> {
    let mut saved = Vec::new();
    for (rule, certificates) in by_rule {
        saved.extend(certificates.iter().map(|served| SavedCertificate::new(rule, served)));
    }
    saved
}
