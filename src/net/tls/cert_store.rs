//! The server certificates of a terminator, selected by server name (SNI).
//!
//! The store does not know where its certificates come from. A source builds the complete list and
//! swaps it in, so a handshake sees either the old list or the new one and never takes a lock.

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::material::Certificate;
use super::plan::ServedPlan;
use crate::base::time;

/// A replaceable set of server certificates. Full handshakes fail while the store is empty.
#[derive(Debug, Default)]
pub(super) struct CertificateStore(ArcSwap<NameIndex>);

impl CertificateStore {
    /// Atomically replaces all certificates. The first one becomes the default.
    pub(super) fn replace(&self, certificates: &[ServedPlan]) {
        self.0.store(Arc::new(NameIndex::new(certificates)));
    }
}

impl ResolvesServerCert for CertificateStore {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let index = self.0.load();
        let schemes = hello.signature_schemes();
        let candidates = index.candidates(hello.server_name());
        let is_supported =
            |cert: &&Arc<Certificate>| cert.certified_key().key.choose_scheme(schemes).is_some();
        let selected = candidates.iter().find(is_supported).or_else(|| candidates.first())?;
        Some(Arc::clone(selected.certified_key_at(time::unix_ms())))
    }
}

/// Certificates by lowercase server name. A name can have one certificate per key type.
#[derive(Debug, Default)]
struct NameIndex {
    exact: HashMap<String, Vec<Arc<Certificate>>>,
    /// Keyed by the suffix after the `*`, including the dot.
    wildcard: HashMap<String, Vec<Arc<Certificate>>>,
    /// Used when the client sends no server name or an unknown one.
    default: Vec<Arc<Certificate>>,
}

impl NameIndex {
    fn new(plans: &[ServedPlan]) -> NameIndex {
        let mut index = NameIndex::default();
        // The default is the first certificate, plus any for the same names with another key type.
        let default_names = plans.first().map(server_names);
        let defaults = plans.iter().filter(|plan| Some(server_names(plan)) == default_names);
        index.default.extend(defaults.map(|plan| Arc::clone(&plan.certificate)));
        // A configured `server_name` takes precedence over a name found in a certificate.
        let (explicit, implicit): (Vec<_>, Vec<_>) =
            plans.iter().partition(|plan| plan.server_name.is_some());
        for plan in explicit.into_iter().chain(implicit) {
            for name in server_names(plan) {
                match name.strip_prefix('*') {
                    Some(suffix) => index.wildcard.entry(suffix.to_owned()),
                    None => index.exact.entry(name),
                }
                .or_default()
                .push(Arc::clone(&plan.certificate));
            }
        }
        index
    }

    /// Returns the certificates for `name` in order of preference.
    fn candidates(&self, name: Option<&str>) -> &[Arc<Certificate>] {
        let Some(name) = name else { return &self.default };
        let name = name.to_ascii_lowercase();
        let wildcard = || name.find('.').and_then(|dot| self.wildcard.get(&name[dot..]));
        self.exact.get(&name).or_else(wildcard).unwrap_or(&self.default)
    }
}

/// Returns the configured server name, or else the certificate's DNS names, or else its common name.
fn server_names(plan: &ServedPlan) -> Vec<String> {
    let identity = &plan.certificate.facts.identity;
    let from_certificate = || match &identity.dns[..] {
        [] => identity.common_name.iter().map(|name| name.to_ascii_lowercase()).collect(),
        names => names.iter().map(|name| name.to_ascii_lowercase()).collect(),
    };
    plan.server_name.clone().map_or_else(from_certificate, |name| vec![name])
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::CertificateDer;

    use super::*;
    use crate::net::tls::testing::{presented_certificate, write_self_signed};
    use crate::net::tls::{CertificateFiles, TerminatePlan, Terminator, TicketKeys, TlsVersion};

    fn issue_certificate(names: &[&str]) -> (ServedPlan, CertificateDer<'static>) {
        let dir = tempfile::tempdir().unwrap();
        let der = write_self_signed(dir.path(), names);
        let [cert, key] = ["cert.pem", "key.pem"].map(|name| dir.path().join(name));
        let certificate = Certificate::read(CertificateFiles { cert, key, ocsp: None }).unwrap();
        (ServedPlan { server_name: None, certificate: Arc::new(certificate) }, der)
    }

    fn build_terminator(certificates: Vec<ServedPlan>) -> Terminator {
        let min_version = TlsVersion::Tls12;
        let plan = TerminatePlan { certificates, clients: None, min_version, alpn: Vec::new() };
        Terminator::new(&plan, TicketKeys::new().ticketer(b"")).unwrap()
    }

    #[tokio::test]
    async fn new_handshakes_use_replaced_certificates() {
        let ((old, old_der), (new, new_der)) =
            (issue_certificate(&["a.test"]), issue_certificate(&["a.test"]));
        let terminator = build_terminator(vec![old]);
        assert_eq!(presented_certificate(&terminator, "a.test").await, old_der);
        terminator.replace_certificates(&[new]);
        assert_eq!(presented_certificate(&terminator, "a.test").await, new_der);
    }

    #[tokio::test]
    async fn replacement_removes_old_names_and_releases_their_keys() {
        let (old, _) = issue_certificate(&["a.test", "*.a.test"]);
        let old_certificate = Arc::downgrade(&old.certificate);
        let terminator = build_terminator(vec![old]);
        let ((default, default_der), (added, added_der)) =
            (issue_certificate(&["b.test"]), issue_certificate(&["c.test"]));
        terminator.replace_certificates(&[default, added]);
        assert!(old_certificate.upgrade().is_none());
        assert_eq!(presented_certificate(&terminator, "c.test").await, added_der);
        for removed in ["a.test", "www.a.test"] {
            assert_eq!(presented_certificate(&terminator, removed).await, default_der, "{removed}");
        }
    }

    #[tokio::test]
    async fn selection_prefers_configured_then_exact_then_wildcard_names() {
        let (default, default_der) = issue_certificate(&["default.test"]);
        let (wildcard, wildcard_der) = issue_certificate(&["*.a.test"]);
        let (exact, exact_der) = issue_certificate(&["www.a.test", "api.a.test"]);
        let (mut configured, configured_der) = issue_certificate(&["unused.test"]);
        configured.server_name = Some("api.a.test".to_owned());
        let terminator = build_terminator(vec![default, wildcard, exact, configured]);
        for (name, expected) in [
            ("api.a.test", &configured_der),
            ("www.a.test", &exact_der),
            ("other.a.test", &wildcard_der),
            ("two.labels.a.test", &default_der),
            ("unused.test", &default_der),
            // Clients send no SNI for an IP address.
            ("127.0.0.1", &default_der),
        ] {
            assert_eq!(&presented_certificate(&terminator, name).await, expected, "{name}");
        }
    }
}
