//! Passes the certificates and challenges of the ACME records to the listeners.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::sign::CertifiedKey;
use tidegate_acme::{
    CertificateError, ChallengeKind, DEFAULT_CERTIFICATE_NAME, Entry, LoadedCertificate, Record,
    RecordId, RecordKey, SelfSigner, Store, challenge_server_name,
};
use tidegate_base::common::time;
use tidegate_net::tls::{Certificate, CertificateFiles, ChallengeResponses, ServedPlan};

use super::state::{Acme, ServedChallenge, State};

const LOG_TARGET: &str = "tidegate::node::acme::state";

impl Acme {
    /// Serves the certificate of an on-demand entry, or stops serving a deleted name.
    pub(super) fn serve_on_demand(&self, entry: &Entry) {
        let Some(name) = &entry.record.key.name else { return };
        let served = self.deps.served.on_demand();
        let is_validating = self.waiting.validations.update(name, &entry.record);
        let Some(demand) = entry.demand() else { return served.remove(name) };
        let mut certificate = entry.certificate.as_ref().map(|c| Arc::clone(&c.certified_key));
        // A validation over HTTPS must be able to complete its handshake, even with `strict_sni`.
        if is_validating && certificate.is_none() {
            certificate = self.self_sign(|signer| signer.placeholder(name));
        }
        served.install(
            name,
            certificate,
            entry.validity().map_or(0, |validity| validity.not_after_ms),
        );
        served.record_use(name, demand.used_ms);
    }

    /// The latest known handshake for an on-demand name, or 0.
    pub(super) fn last_use(&self, key: &RecordKey) -> u64 {
        key.name.as_ref().map_or(0, |name| self.deps.served.on_demand().last_use(name))
    }

    /// Notes a peer's latest handshake for an on-demand name.
    pub(super) fn record_peer_use(&self, id: RecordId, used_ms: u64) {
        let state = self.state.lock();
        if let Some(name) = state.replica.get(id).and_then(|entry| entry.record.key.name.as_ref()) {
            self.deps.served.on_demand().record_use(name, used_ms);
        }
    }

    /// Serves the best certificate for the name of `key`, or else a self-signed one.
    pub(super) fn install(&self, state: &State, key: &RecordKey) {
        if let Some(name) = &key.name
            && !self.serve_best(state, key)
            && let Some(placeholder) = self.self_sign(|signer| signer.placeholder(name))
        {
            self.deps.served.install_placeholder(name, placeholder);
        }
    }

    /// Creates the self-signed default certificate, which then stays the same across reloads.
    pub(super) fn install_default_certificate(&self, state: &mut State) {
        if !state.has_default_certificate
            && let Some(key) = self.self_sign(|signer| signer.placeholder(DEFAULT_CERTIFICATE_NAME))
        {
            self.deps.served.install_placeholder(DEFAULT_CERTIFICATE_NAME, key);
            state.has_default_certificate = true;
        }
    }

    /// Serves the best certificate from any CA for the name of `key`. Returns false if there is
    /// none.
    pub(super) fn serve_best(&self, state: &State, key: &RecordKey) -> bool {
        let best = state.replica.best(key, time::unix_ms()).and_then(|e| e.certificate.as_ref());
        let Some((name, best)) = key.name.as_ref().zip(best) else { return false };
        self.deps.served.install(name, Arc::clone(&best.certified_key));
        true
    }

    /// The best certificate for `name` with its private key, in the form of a certificate file whose
    /// path is the CA's directory URL.
    pub(crate) fn served_plan(&self, name: &str) -> Option<ServedPlan> {
        let (state, any_ca) = (self.state.lock(), RecordKey::certificate("", name));
        let Entry { record, certificate, .. } = state.replica.best(&any_ca, time::unix_ms())?;
        to_served_plan(record, certificate.as_ref()?)
    }

    /// Builds the response that the listeners must serve for the record's pending challenge, if
    /// any. A dns-01 challenge needs none.
    pub(super) fn respond_to_challenge(&self, record: &Record) -> Option<ServedChallenge> {
        let (name, challenge) =
            (record.key.name.as_ref()?, record.order.as_ref()?.challenge.as_ref()?);
        let key_authorization = &challenge.key_authorization;
        match challenge.kind {
            ChallengeKind::Http01 => Some(ServedChallenge::Http {
                token: challenge.token.clone(),
                key_authorization: key_authorization.clone(),
            }),
            ChallengeKind::TlsAlpn01 => Some(ServedChallenge::TlsAlpn {
                server_name: challenge_server_name(name),
                certificate: self.self_sign(|signer| signer.challenge(name, key_authorization))?,
            }),
            ChallengeKind::Dns01 => None,
        }
    }

    pub(super) fn publish_challenges(&self, state: &State) {
        let mut responses = ChallengeResponses::default();
        // If two CAs have a challenge for one name, the newer order wins.
        let mut challenges: Vec<_> = state.challenges.iter().collect();
        challenges.sort_by_key(|(id, _)| state.replica.get(**id).map(|e| e.record.updated_ms));
        for (_, challenge) in challenges {
            match challenge {
                ServedChallenge::Http { token, key_authorization } => {
                    responses.http.insert(token.clone(), key_authorization.clone());
                }
                ServedChallenge::TlsAlpn { server_name, certificate } => {
                    responses.tls_alpn.insert(server_name.clone(), Arc::clone(certificate));
                }
            }
        }
        self.deps.served.set_challenges(responses);
    }

    fn self_sign(
        &self,
        sign: impl FnOnce(&SelfSigner) -> Result<Arc<CertifiedKey>, CertificateError>,
    ) -> Option<Arc<CertifiedKey>> {
        let signer = self.signer.get_or_init(SelfSigner::new).as_ref().map_err(Clone::clone);
        let result = signer.and_then(sign);
        result.inspect_err(|error| tracing::error!(target: LOG_TARGET, %error, "cannot self-sign a certificate")).ok()
    }
}

/// Like [`Acme::served_plan`], but reads the certificates of all CAs from `state_dir`, newest first.
pub(crate) fn stored_plans(state_dir: &Path, name: &str) -> Vec<ServedPlan> {
    let any_ca = RecordKey::certificate("", name);
    let records = Store::new(state_dir).load_from_other_directories(&any_ca);
    let mut found = Vec::new();
    for record in records.into_iter().flatten() {
        if let Some(stored) = &record.certificate
            && let Ok(loaded) = LoadedCertificate::parse(name, &stored.issued)
            && let Some(served) = to_served_plan(&record, &loaded)
        {
            found.push((loaded.info.not_before_ms, served));
        }
    }
    found.sort_by_key(|(not_before_ms, _)| Reverse(*not_before_ms));
    found.into_iter().map(|(_, served)| served).collect()
}

fn to_served_plan(record: &Record, loaded: &LoadedCertificate) -> Option<ServedPlan> {
    let path = PathBuf::from(&record.key.directory);
    let files = CertificateFiles { cert: path.clone(), key: path, ocsp: None };
    let key = record.certificate.as_ref()?.issued.key.expose();
    let certificate = Certificate::from_der(files, loaded.certified_key.cert.clone(), key)?;
    Some(ServedPlan { server_name: record.key.name.clone(), certificate: Arc::new(certificate) })
}
