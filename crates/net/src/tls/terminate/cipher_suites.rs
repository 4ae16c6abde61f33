//! The names of the cipher suites, and a rule's selection among them.

use std::sync::Arc;

use rustls::SupportedCipherSuite;
use rustls::crypto::CryptoProvider;

use crate::tls::provider;

/// The cipher suites that a rule accepts. The default is all of them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CipherSuites(Vec<SupportedCipherSuite>);

impl CipherSuites {
    /// The IANA names of all supported suites.
    pub fn supported_names() -> Vec<String> {
        provider().cipher_suites.iter().map(iana_name).collect()
    }

    /// Whether `name` is the IANA or OpenSSL name of a supported suite.
    pub fn is_supported(name: &str) -> bool {
        find(name).is_some()
    }

    /// Selects the supported suites among `names`.
    pub fn from_names<'a>(names: impl IntoIterator<Item = &'a str>) -> CipherSuites {
        CipherSuites(names.into_iter().filter_map(find).collect())
    }

    /// Whether the selection names a TLS 1.2 suite.
    pub fn lists_tls12(&self) -> bool {
        self.0.iter().any(|suite| suite.tls13().is_none())
    }

    /// Whether the selection names a TLS 1.2 suite for this [`key_kind`](crate::tls::Certificate::key_kind).
    pub fn lists_tls12_for(&self, key_kind: &str) -> bool {
        // Ed25519 keys use the ECDSA suites (RFC 8422).
        let prefix = if key_kind == "RSA" { "TLS_ECDHE_RSA_" } else { "TLS_ECDHE_ECDSA_" };
        self.0.iter().any(|suite| iana_name(suite).starts_with(prefix))
    }

    /// A provider with only the accepted suites. Lists from other proxies usually name only TLS 1.2
    /// suites, and such a list must not disable TLS 1.3.
    pub(super) fn provider(&self) -> Arc<CryptoProvider> {
        if self.0.is_empty() {
            return Arc::clone(provider());
        }
        let keeps_tls13 = self.0.iter().all(|suite| suite.tls13().is_none());
        let mut restricted = CryptoProvider::clone(provider());
        restricted
            .cipher_suites
            .retain(|suite| self.0.contains(suite) || (keeps_tls13 && suite.tls13().is_some()));
        Arc::new(restricted)
    }
}

fn find(name: &str) -> Option<SupportedCipherSuite> {
    let name = name.to_ascii_uppercase();
    let mut suites = provider().cipher_suites.iter().copied();
    suites.find(|suite| name == iana_name(suite) || name == openssl_name(suite))
}

fn iana_name(suite: &SupportedCipherSuite) -> String {
    suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_")
}

/// OpenSSL has its own names only for the TLS 1.2 suites.
fn openssl_name(suite: &SupportedCipherSuite) -> String {
    let name = iana_name(suite);
    let Some((key_exchange, cipher)) = name.split_once("_WITH_") else { return name };
    let cipher = cipher.replace("AES_", "AES").replace("POLY1305_SHA256", "POLY1305");
    format!("{}_{cipher}", key_exchange.trim_start_matches("TLS_")).replace('_', "-")
}
