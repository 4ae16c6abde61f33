//! The fallback certificates in `state_dir` and in the handover of an upgrade.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidegate_acme::Secret;
use tidegate_base::common::RuleName;
use tidegate_net::tls::{Certificate, CertificateFiles, ServedPlan};

use crate::storage::state_file::{SaveOutcome, SavePolicy, StateFile, StateSource, json};

const FILE_NAME: &str = "fallback-certificates.json";
const POLICY: SavePolicy = SavePolicy {
    failure_message: "cannot save the fallback certificates",
    min_interval: Duration::from_millis(100),
    poll_interval: None,
    retry_delay: Duration::from_secs(10),
    wait_timeout: Duration::from_secs(2),
};

/// The fallbacks of each rule that has any.
#[derive(Default)]
pub(super) struct FallbackStore(pub(super) Mutex<BTreeMap<RuleName, Vec<ServedPlan>>>);

/// One fallback certificate. The field names are a storage and wire format.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedCertificate {
    rule: String,
    server_name: Option<String>,
    path: String,
    chain: Vec<Vec<u8>>,
    key: Secret,
}

impl FallbackStore {
    pub(super) fn open(dir: Option<PathBuf>) -> Arc<StateFile<FallbackStore>> {
        let store = FallbackStore::default();
        if let Some(dir) = &dir {
            store.import(&json::load(dir, FILE_NAME));
        }
        StateFile::new(dir, POLICY, store)
    }

    /// Adds the certificates in `saved`, apart from damaged ones.
    pub(super) fn import(&self, saved: &[SavedCertificate]) {
        for item in saved {
            self.0.lock().entry(item.rule.as_str().into()).or_default().extend(item.restore());
        }
    }

    pub(super) fn export(&self) -> Vec<SavedCertificate> {
        let mut saved = Vec::new();
        for (rule, fallbacks) in self.0.lock().iter() {
            saved.extend(fallbacks.iter().map(|served| SavedCertificate::new(rule, served)));
        }
        saved
    }
}

impl StateSource for FallbackStore {
    fn write(&self, dir: &Path) -> io::Result<SaveOutcome> {
        let (saved, path) = (self.export(), dir.join(FILE_NAME));
        if !saved.is_empty() {
            return json::save(dir, FILE_NAME, &saved).map(|()| SaveOutcome::Written);
        }
        // The file contains private keys, so it exists only while it is needed.
        if path.exists() {
            fs::remove_file(path)?;
        }
        Ok(SaveOutcome::NothingToSave)
    }
}

impl SavedCertificate {
    pub(super) fn new(rule: &RuleName, served: &ServedPlan) -> SavedCertificate {
        let (chain, key) = served.certificate.to_der();
        SavedCertificate {
            rule: rule.to_string(),
            server_name: served.server_name.clone(),
            path: served.certificate.files.cert.display().to_string(),
            chain: chain.iter().map(|certificate| certificate.to_vec()).collect(),
            key: Secret::new(key.to_vec()),
        }
    }

    fn restore(&self) -> Option<ServedPlan> {
        let path = PathBuf::from(&self.path);
        let files = CertificateFiles { cert: path.clone(), key: path, ocsp: None };
        let chain = self.chain.iter().cloned().map(Into::into).collect();
        let certificate = Arc::new(Certificate::from_der(files, chain, self.key.expose())?);
        Some(ServedPlan { server_name: self.server_name.clone(), certificate })
    }
}
