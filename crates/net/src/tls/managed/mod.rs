//! Certificates that the node obtains itself (ACME), and the responses to pending challenges.
//!
//! Each name has a slot. Rules keep references to the slots of their names, so installing a
//! certificate changes one pointer, and a handshake takes no lock.

mod on_demand;

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;
use rustls::sign::CertifiedKey;

pub use self::on_demand::{OnDemandCertificates, OnDemandSource};
use super::CertInfo;

/// The path of an http-01 token, up to the token (RFC 8555, section 8.3).
const HTTP_CHALLENGE_PREFIX: &str = "/.well-known/acme-challenge/";
/// The ALPN protocol of tls-alpn-01 (RFC 8737).
pub(super) const ACME_TLS_PROTOCOL: &[u8] = b"acme-tls/1";

/// The current certificate of one name. It is empty until a certificate is installed.
pub(super) type Slot = Arc<SlotContent>;

/// The certificates of one name.
#[derive(Debug, Default)]
pub(super) struct SlotContent {
    issued: ArcSwapOption<IssuedKey>,
    placeholder: ArcSwapOption<CertifiedKey>,
}

#[derive(Debug)]
struct IssuedKey {
    key: Arc<CertifiedKey>,
    not_after_ms: u64,
}

impl SlotContent {
    /// The certificate from the CA, unless it expires before `min_expiry_ms`.
    pub(super) fn issued(&self, min_expiry_ms: u64) -> Option<Arc<CertifiedKey>> {
        let issued = self.issued.load();
        let issued = issued.as_ref().filter(|issued| issued.not_after_ms >= min_expiry_ms)?;
        Some(Arc::clone(&issued.key))
    }

    /// The certificate from the CA, or else the placeholder.
    pub(super) fn current(&self) -> Option<Arc<CertifiedKey>> {
        self.issued(0).or_else(|| self.placeholder.load_full())
    }
}

/// The managed certificates and challenge responses of all rules.
#[derive(Default)]
pub struct ManagedCertificates {
    slots: Mutex<HashMap<String, Slot>>,
    challenges: ArcSwap<ChallengeResponses>,
    /// The pending http-01 tokens that a client has fetched from this node.
    fetched_tokens: Mutex<HashSet<String>>,
    on_demand: Arc<OnDemandCertificates>,
}

/// The responses to the challenges that a CA may be validating.
#[derive(Default)]
pub struct ChallengeResponses {
    /// The key authorization of each http-01 token.
    pub http: HashMap<String, String>,
    /// The tls-alpn-01 certificate of each lowercase server name.
    pub tls_alpn: HashMap<String, Arc<CertifiedKey>>,
}

impl ManagedCertificates {
    /// Makes new handshakes for `name` present `certificate`, on all rules that list the name now or
    /// later.
    pub fn install(&self, name: &str, certificate: Arc<CertifiedKey>) {
        let slot = self.slot(name);
        if slot.issued(0).is_some_and(|current| Arc::ptr_eq(&current, &certificate)) {
            return;
        }
        let info = certificate.cert.first().and_then(|leaf| CertInfo::of(leaf).ok());
        let not_after_ms = info.map_or(0, |info| info.not_after_ms);
        slot.issued.store(Some(Arc::new(IssuedKey { key: certificate, not_after_ms })));
    }

    /// Like [`ManagedCertificates::install`], for a self-signed certificate. Any certificate that
    /// matches the name takes precedence over it, including a wildcard.
    pub fn install_placeholder(&self, name: &str, certificate: Arc<CertifiedKey>) {
        let slot = self.slot(name);
        slot.placeholder.store(Some(certificate));
        slot.issued.store(None);
    }

    /// Releases the certificates of the names for which `keep` returns false. A name stays while a
    /// rule lists it, because that rule would not see later certificates in a new slot.
    pub fn retain(&self, keep: impl Fn(&str) -> bool) {
        self.slots.lock().retain(|name, slot| keep(name) || Arc::strong_count(slot) > 1);
    }

    /// Whether the listed `name` has a certificate from the CA that has not expired at `now_ms`.
    pub fn is_issued(&self, name: &str, now_ms: u64) -> bool {
        self.slots.lock().get(name).is_some_and(|slot| slot.issued(now_ms).is_some())
    }

    /// The certificates of the names that no rule lists.
    pub fn on_demand(&self) -> &Arc<OnDemandCertificates> {
        &self.on_demand
    }

    /// Replaces all challenge responses.
    pub fn set_challenges(&self, challenges: ChallengeResponses) {
        self.fetched_tokens.lock().retain(|token| challenges.http.contains_key(token));
        self.challenges.store(Arc::new(challenges));
    }

    pub(super) fn slot(&self, name: &str) -> Slot {
        Arc::clone(self.slots.lock().entry(name.to_owned()).or_default())
    }

    /// Whether an http-01 challenge is pending.
    pub fn has_http_challenges(&self) -> bool {
        !self.challenges.load().http.is_empty()
    }

    /// Whether a tls-alpn-01 challenge is pending.
    pub fn has_tls_challenges(&self) -> bool {
        !self.challenges.load().tls_alpn.is_empty()
    }

    /// The key authorization, if the request fetches the token of a pending http-01 challenge.
    #[inline]
    pub fn http_response(&self, method: &str, path: &str) -> Option<Box<str>> {
        let token = path.strip_prefix(HTTP_CHALLENGE_PREFIX)?;
        if !matches!(method, "GET" | "HEAD") {
            return None;
        }
        self.fetch_token(token)
    }

    #[cold]
    fn fetch_token(&self, token: &str) -> Option<Box<str>> {
        let response = self.challenges.load().http.get(token)?.as_str().into();
        self.fetched_tokens.lock().insert(token.to_owned());
        Some(response)
    }

    /// Whether this node has served the response for the pending http-01 `token`.
    pub fn was_fetched(&self, token: &str) -> bool {
        self.fetched_tokens.lock().contains(token)
    }

    /// The challenge certificate, if a ClientHello with `server_name` and `alpn` validates a pending
    /// tls-alpn-01 challenge. A CA offers no other protocol (RFC 8737, section 3).
    pub fn tls_response(
        &self,
        server_name: Option<&str>,
        alpn: &[Vec<u8>],
    ) -> Option<Arc<CertifiedKey>> {
        if !matches!(alpn, [protocol] if protocol == ACME_TLS_PROTOCOL) {
            return None;
        }
        self.challenges.load().tls_alpn.get(server_name?).cloned()
    }
}

impl fmt::Debug for ManagedCertificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ManagedCertificates").finish_non_exhaustive()
    }
}
