//! Validation of `backend_tls:`: server verification and the client certificate.

use std::sync::Arc;

use super::Diagnostics;
use crate::base::Endpoint;
use crate::config::file;
use crate::net::tls::{OriginatePlan, Originator, SetupError, Trust};

/// Returns `None` if the settings were rejected.
pub(super) fn plan(
    tls: &file::BackendTls,
    at: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Arc<OriginatePlan>> {
    let trust = trust(tls, at, diagnostics);
    let key = diagnostics.key_file(at, tls.cert.as_deref(), tls.key.as_deref());
    let whole = diagnostics.check_key_pair(at, tls.cert.is_some(), key.is_some());
    let certificate = match (&tls.cert, key) {
        (Some(cert), Some(key)) => Some(diagnostics.client_certificate(at, cert, key)?),
        _ => None,
    };
    let server_name = tls.server_name.as_ref().map(|name| name.0.clone());
    let plan = OriginatePlan { trust: trust?, server_name, certificate };
    whole.then(|| Arc::new(plan))
}

/// Reports settings that would fail every handshake. [`trust`] warns if the host has no CAs.
pub(super) fn check_setup(
    plan: &OriginatePlan,
    backend: &Endpoint,
    at: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    match Originator::new(plan, backend).fault() {
        None | Some(SetupError::NoSystemRoots) => {}
        Some(error) => {
            let message = format!("TLS to {backend} cannot be set up: {error}");
            diagnostics.error(at, message, "write a `server_name` that matches its certificate");
        }
    }
}

fn trust(tls: &file::BackendTls, at: &str, diagnostics: &mut Diagnostics<'_>) -> Option<Trust> {
    let written: Vec<&str> = [
        ("ca", tls.ca.is_some()),
        ("pinned_cert", tls.pinned_cert.is_some()),
        ("insecure_skip_verify", tls.insecure_skip_verify),
    ]
    .into_iter()
    .filter_map(|(key, written)| written.then_some(key))
    .collect();
    if let [first, others @ ..] = &*written
        && let Some(other) = others.last()
    {
        let message = format!("cannot be combined with `{first}`");
        let hint = "keep one of `ca`, `pinned_cert` and `insecure_skip_verify`";
        diagnostics.error(&format!("{at}.{other}"), message, hint);
        return None;
    }
    if let Some(file) = &tls.ca {
        return diagnostics.ca_certificates(&format!("{at}.ca"), file).map(Trust::Roots);
    }
    if let Some(file) = &tls.pinned_cert {
        return diagnostics.roots(&format!("{at}.pinned_cert"), file).map(Trust::Pinned);
    }
    if tls.insecure_skip_verify {
        let message = "the backend's certificate is not verified, so an attacker on the network \
                    can read and modify the traffic";
        let hint = "set the CA in `ca:`, or the certificate itself in `pinned_cert:`";
        diagnostics.warn(&format!("{at}.insecure_skip_verify"), message, hint);
        return Some(Trust::Anybody);
    }
    if diagnostics.system_roots() == 0 {
        let message = "this host has no system CA certificates, so no backend can be verified";
        diagnostics.warn(at, message, "set `ca:`, or install ca-certificates");
    }
    Some(Trust::System)
}
