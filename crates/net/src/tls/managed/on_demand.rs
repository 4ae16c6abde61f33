//! The certificates of names that no rule lists, which are obtained during the first handshake.

use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use rustls::sign::CertifiedKey;

/// Obtains the certificates that [`OnDemandCertificates`] lacks.
pub trait OnDemandSource: Send + Sync {
    /// Resolves within a bounded time, when the certificate is installed or with the reason why it
    /// is not. Dropping the future does not cancel the order.
    fn obtain<'a>(
        &'a self,
        name: &'a str,
        client: IpAddr,
    ) -> BoxFuture<'a, Result<(), &'static str>>;

    /// Like [`OnDemandSource::obtain`], but does not wait for the result.
    fn request(&self, name: &str, client: IpAddr);
}

/// The on-demand names of all rules. Names are lowercase, and times are Unix milliseconds.
#[derive(Default)]
pub struct OnDemandCertificates {
    /// Names arrive one at a time, so copying the map for each change would take quadratic time.
    names: RwLock<HashMap<Box<str>, OnDemandName>>,
    source: OnceLock<Arc<dyn OnDemandSource>>,
}

#[derive(Default)]
struct OnDemandName {
    certificate: Option<Arc<CertifiedKey>>,
    not_after_ms: u64,
    used_ms: AtomicU64,
}

impl OnDemandCertificates {
    /// Sets the source. Only the first call has an effect.
    pub fn set_source(&self, source: Arc<dyn OnDemandSource>) {
        let _ = self.source.set(source);
    }

    /// Adds `name`, or replaces its certificate. `not_after_ms` is 0 without a certificate.
    pub fn install(&self, name: &str, certificate: Option<Arc<CertifiedKey>>, not_after_ms: u64) {
        let mut names = self.names.write();
        let known = names.entry(name.into()).or_default();
        (known.certificate, known.not_after_ms) = (certificate, not_after_ms);
    }

    /// Removes `name`.
    pub fn remove(&self, name: &str) {
        self.names.write().remove(name);
    }

    /// Removes the names for which `keep` returns false. Handshakes continue during the search.
    pub fn retain(&self, keep: impl Fn(&str) -> bool) {
        let removed: Vec<_> =
            self.names.read().keys().filter(|name| !keep(name)).cloned().collect();
        for name in removed {
            self.remove(&name);
        }
    }

    /// Notes that a client requested `name` at `used_ms`. An unknown name is ignored.
    pub fn record_use(&self, name: &str, used_ms: u64) {
        if let Some(known) = self.names.read().get(name) {
            known.used_ms.fetch_max(used_ms, Relaxed);
        }
    }

    /// The latest recorded use of `name`, or 0.
    pub fn last_use(&self, name: &str) -> u64 {
        self.names.read().get(name).map_or(0, |known| known.used_ms.load(Relaxed))
    }

    /// The certificate for `name`, even if it has expired.
    pub fn certificate(&self, name: &str) -> Option<Arc<CertifiedKey>> {
        self.names.read().get(name)?.certificate.clone()
    }

    /// Whether `name` has a certificate that has not expired.
    pub fn covers(&self, name: &str, now_ms: u64) -> bool {
        self.names.read().get(name).is_some_and(|known| now_ms < known.not_after_ms)
    }

    pub(crate) fn source(&self) -> Option<&dyn OnDemandSource> {
        self.source.get().map(|source| &**source as &dyn OnDemandSource)
    }
}

impl fmt::Debug for OnDemandCertificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OnDemandCertificates").finish_non_exhaustive()
    }
}
