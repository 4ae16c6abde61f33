//! Validation of `backend_tls:`: server verification and the client certificate.

use std::sync::Arc;

use tidegate_base::common::Endpoint;
use tidegate_net::tls::{CaPurpose, OriginatePlan, Originator, SetupError, Trust};

use crate::file;
use crate::validate::Diagnostics;

/// Builds the plan for TLS connections to backends. Returns `None` if the settings were
/// rejected.
pub(in crate::validate) fn plan(
    tls: &file::BackendTls,
    field_path: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Arc<OriginatePlan>> {
    let trust = trust(tls, field_path, diagnostics);
    let key = diagnostics.key_file(field_path, tls.cert.as_deref(), tls.key.as_deref());
    let is_complete = diagnostics.check_key_pair(field_path, tls.cert.is_some(), key.is_some());
    let certificate = match (&tls.cert, key) {
        (Some(cert), Some(key)) => Some(diagnostics.client_certificate(field_path, cert, key)?),
        _ => None,
    };
    let server_name = tls.server_name.as_ref().map(|name| name.0.clone());
    let plan = OriginatePlan { trust: trust?, server_name, certificate };
    is_complete.then(|| Arc::new(plan))
}

/// Reports settings that would fail every handshake. [`trust`] warns if the host has no CAs.
pub(in crate::validate) fn check_setup(
    plan: &OriginatePlan,
    backend: &Endpoint,
    field_path: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    match Originator::new(plan, backend).fault() {
        None | Some(SetupError::NoSystemRoots) => {}
        Some(error) => {
            let message = format!("TLS to {backend} cannot be set up: {error}");
            diagnostics.error(
                field_path,
                message,
                "write a `server_name` that matches its certificate",
            );
        }
    }
}

/// Selects how backend certificates are verified: by CA file, by pinned certificate, not at
/// all, or by the system's CAs. Returns `None` after reporting an error.
fn trust(
    tls: &file::BackendTls,
    field_path: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Trust> {
    let present: Vec<&str> = [
        ("ca", tls.ca.is_some()),
        ("pinned_cert", tls.pinned_cert.is_some()),
        ("insecure_skip_verify", tls.insecure_skip_verify),
    ]
    .into_iter()
    .filter_map(|(key, is_set)| is_set.then_some(key))
    .collect();
    if let [first, others @ ..] = &*present
        && let Some(other) = others.last()
    {
        let message = format!("cannot be combined with `{first}`");
        let hint = "keep one of `ca`, `pinned_cert` and `insecure_skip_verify`";
        diagnostics.error(&format!("{field_path}.{other}"), message, hint);
        return None;
    }
    if let Some(file) = &tls.ca {
        return diagnostics
            .ca_certificates(&format!("{field_path}.ca"), file, CaPurpose::Servers)
            .map(Trust::Roots);
    }
    if let Some(file) = &tls.pinned_cert {
        return diagnostics
            .roots(&format!("{field_path}.pinned_cert"), file, CaPurpose::Servers)
            .map(Trust::Pinned);
    }
    if tls.insecure_skip_verify {
        let message = "the backend's certificate is not verified, so an attacker on the network \
                    can read and modify the traffic";
        let hint = "set the CA in `ca:`, or the certificate itself in `pinned_cert:`";
        diagnostics.warn(&format!("{field_path}.insecure_skip_verify"), message, hint);
        return Some(Trust::Anybody);
    }
    if diagnostics.system_roots() == 0 {
        let message = "this host has no system CA certificates, so no backend can be verified";
        diagnostics.warn(field_path, message, "set `ca:`, or install ca-certificates");
    }
    Some(Trust::System)
}
