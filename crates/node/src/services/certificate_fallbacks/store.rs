//! Saves the certificates that the next process may need as fallbacks.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidegate_acme::Secret;
use tidegate_base::common::{RuleName, time};
use tidegate_net::tls::{Certificate, CertificateFiles, ServedPlan};

use super::deletions::Deletion;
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
/// The ACME names of each rule that has any.
pub(super) type NamesByRule = BTreeMap<RuleName, Vec<String>>;
/// The listen addresses of each rule that has certificates or ACME names.
pub(super) type AddressesByRule = BTreeMap<RuleName, Vec<SocketAddr>>;

#[derive(Default)]
pub(super) struct FallbackStore {
    /// Until the first rules are installed, these are all certificates of the previous process.
    pub(super) fallbacks: Mutex<CertificatesByRule>,
    /// The configured certificates, whose files may be replaced while the node is stopped.
    configured: Mutex<CertificatesByRule>,
    /// Until the first rules are installed, these are the names of the previous process. The ACME
    /// records have their certificates.
    pub(super) acme_names: Mutex<NamesByRule>,
    /// Until the first rules are installed, these are the addresses of the previous process.
    pub(super) addresses: Mutex<AddressesByRule>,
    pub(super) deletions: Mutex<Vec<Deletion>>,
}

/// One certificate with its key. An entry without a chain stands for an ACME name or a deletion.
/// The field names are a storage and wire format.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedCertificate {
    rule: String,
    server_name: Option<String>,
    path: String,
    /// The chain is public, but `Secret` gives it a compact encoding.
    chain: Vec<Secret>,
    key: Secret,
    /// The addresses of the rule, which identify it after a rename.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    listen: Vec<SocketAddr>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    deletion: Option<Deletion>,
}

/// Reads the certificates that the node last served from the state directory `dir`.
pub(crate) fn load_saved(dir: &Path) -> CertificatesByRule {
    restore(&json::read(dir, &FALLBACK_CERTIFICATES).unwrap_or_default())
}

/// Parses the certificates in `saved`, apart from damaged ones. Each rule in it gets an entry.
pub(super) fn restore(saved: &[SavedCertificate]) -> CertificatesByRule {
    let mut by_rule = CertificatesByRule::new();
    for item in saved.iter().filter(|item| item.deletion.is_none()) {
        by_rule.entry(item.rule.as_str().into()).or_default().extend(item.restore());
    }
    by_rule
}

/// The addresses of the rules in `saved`.
pub(super) fn addresses_in(saved: &[SavedCertificate]) -> AddressesByRule {
    let mut by_rule = AddressesByRule::new();
    for item in saved.iter().filter(|item| !item.listen.is_empty()) {
        by_rule.insert(item.rule.as_str().into(), item.listen.clone());
    }
    by_rule
}

/// The deletions in `saved` that have not expired.
pub(super) fn deletions_in(saved: &[SavedCertificate]) -> Vec<Deletion> {
    let now_ms = time::unix_ms();
    let deletions = saved.iter().filter_map(|item| item.deletion.clone());
    deletions.filter(|deletion| !deletion.has_expired(now_ms)).collect()
}

impl FallbackStore {
    pub(super) fn open(dir: Option<PathBuf>) -> Arc<StateFile<FallbackStore>> {
        let store = FallbackStore::default();
        if let Some(dir) = &dir {
            let saved: Vec<SavedCertificate> = json::load(dir, &FALLBACK_CERTIFICATES);
            store.add(restore(&saved));
            *store.addresses.lock() = addresses_in(&saved);
            *store.deletions.lock() = deletions_in(&saved);
            let mut names = store.acme_names.lock();
            for item in
                saved.into_iter().filter(|item| item.chain.is_empty() && item.deletion.is_none())
            {
                names.entry(item.rule.as_str().into()).or_default().extend(item.server_name);
            }
        }
        StateFile::new(dir, POLICY, store)
    }

    /// Replaces all contents, and returns whether any have changed.
    pub(super) fn replace(
        &self,
        configured: CertificatesByRule,
        fallbacks: CertificatesByRule,
        acme_names: NamesByRule,
        addresses: AddressesByRule,
    ) -> bool {
        let changes = [
            update(&self.configured, configured),
            update(&self.fallbacks, fallbacks),
            update(&self.acme_names, acme_names),
            update(&self.addresses, addresses),
        ];
        changes.contains(&true)
    }

    /// Offers `certificates` to the next installation. The present fallbacks take precedence.
    pub(super) fn add(&self, certificates: CertificatesByRule) {
        let mut fallbacks = self.fallbacks.lock();
        for (rule, added) in certificates {
            fallbacks.entry(rule).or_default().extend(added);
        }
    }

    /// Records `deletion` and discards its fallback, unless the deletion is already known. The operator
    /// may have installed the certificate again since then.
    pub(super) fn apply_deletion(&self, deletion: Deletion) {
        if self.deletions.lock().iter().any(|known| known.is_same_as(&deletion)) {
            return;
        }
        for fallbacks in self.fallbacks.lock().values_mut() {
            fallbacks.retain(|served| !deletion.applies_to(served));
        }
        self.deletions.lock().push(deletion);
    }

    /// Adds the addresses of the rules and the deletions to `saved`, for the file or for a peer.
    pub(super) fn complete(&self, saved: &mut Vec<SavedCertificate>) {
        let addresses = self.addresses.lock().clone();
        for item in saved.iter_mut() {
            let rule: RuleName = item.rule.as_str().into();
            item.listen = addresses.get(&rule).cloned().unwrap_or_default();
        }
        saved.extend(self.deletions.lock().iter().map(SavedCertificate::for_deletion));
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
        for (rule, names) in self.acme_names.lock().iter() {
            saved.extend(names.iter().map(|name| SavedCertificate::for_acme_name(rule, name)));
        }
        self.complete(&mut saved);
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
            listen: Vec::new(),
            deletion: None,
        }
    }

    fn for_acme_name(rule: &RuleName, name: &str) -> SavedCertificate {
        SavedCertificate {
            rule: rule.to_string(),
            server_name: Some(name.to_owned()),
            path: String::new(),
            chain: Vec::new(),
            key: Secret::new(Vec::new()),
            listen: Vec::new(),
            deletion: None,
        }
    }

    fn for_deletion(deletion: &Deletion) -> SavedCertificate {
        SavedCertificate {
            rule: String::new(),
            server_name: None,
            path: String::new(),
            chain: Vec::new(),
            key: Secret::new(Vec::new()),
            listen: Vec::new(),
            deletion: Some(deletion.clone()),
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

/// Stores `value` in `slot`, and returns whether it differs from the previous value.
fn update<T: PartialEq>(slot: &Mutex<T>, value: T) -> bool {
    let mut slot = slot.lock();
    let has_changed = *slot != value;
    *slot = value;
    has_changed
}

fn to_saved(by_rule: &CertificatesByRule) -> Vec<SavedCertificate> {
    let mut saved = Vec::new();
    for (rule, certificates) in by_rule {
        saved.extend(certificates.iter().map(|served| SavedCertificate::new(rule, served)));
    }
    saved
}
