//! Validation of `discovery:`, and of the backends that depend on it.

use std::path::{Path, PathBuf};

use tidegate_base::common::Service;
use tidegate_net::tls::{CaPurpose, Certificate, CertificateFiles, FileRole, Roots};
use tidegate_proxy::RuleSpec;

use super::{Diagnostics, resolve};
use crate::file::{ConsulApi, File, KubernetesApi};
use crate::plan::{DiscoveryApi, DiscoveryPlan};
use crate::referenced_files::discovery_token::read_token;

const SERVICE_ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const LOCAL_CONSUL_AGENT: &str = "http://127.0.0.1:8500";
const INVALID_FILE_HINT: &str = "discovery fails until this file is readable and valid";

pub(super) fn plan(
    file: &File,
    rules: &[(usize, RuleSpec)],
    diagnostics: &mut Diagnostics<'_>,
) -> DiscoveryPlan {
    let section = file.discovery.clone().unwrap_or_default();
    let plan = DiscoveryPlan {
        kubernetes: section.kubernetes.map(|keys| kubernetes_api(keys, diagnostics)),
        consul: section.consul.map(|keys| consul_api(keys, diagnostics)),
        empty_grace: section.empty_grace.0,
    };
    check_backends(&plan, rules, diagnostics);
    plan
}

/// Builds the settings for the Kubernetes API. Without `server`, the CA and the token default to
/// the files of the pod's service account.
fn kubernetes_api(keys: KubernetesApi, diagnostics: &mut Diagnostics<'_>) -> DiscoveryApi {
    let dir = diagnostics.dir;
    let server = keys.server.map(|url| url.0);
    let certificate = certificate(
        original_path(dir, keys.cert),
        original_path(dir, keys.key),
        "discovery.kubernetes",
        diagnostics,
    );
    let mut api = DiscoveryApi {
        server,
        ca: original_path(dir, keys.ca),
        token_file: original_path(dir, keys.token_file),
        certificate,
        datacenter: None,
    };
    check_api(&api, "discovery.kubernetes", "server", diagnostics);
    // By default, the pod's token goes only to the pod's API server.
    if api.server.is_none() {
        api.ca.get_or_insert_with(|| Path::new(SERVICE_ACCOUNT_DIR).join("ca.crt"));
        api.token_file.get_or_insert_with(|| Path::new(SERVICE_ACCOUNT_DIR).join("token"));
    }
    api
}

/// Builds the settings for the Consul API, which is the local agent by default.
fn consul_api(keys: ConsulApi, diagnostics: &mut Diagnostics<'_>) -> DiscoveryApi {
    let dir = diagnostics.dir;
    let server = keys.address.map(|url| url.0).or_else(|| LOCAL_CONSUL_AGENT.parse().ok());
    let certificate = certificate(
        original_path(dir, keys.cert),
        original_path(dir, keys.key),
        "discovery.consul",
        diagnostics,
    );
    if !keys.datacenter.as_deref().is_none_or(is_datacenter) {
        let hint = "write letters, digits, `-` and `_`, such as `dc1`";
        diagnostics.error("discovery.consul.datacenter", "is not a datacenter name", hint);
    }
    // Consul converts the name of a datacenter to lowercase at startup, but not in queries.
    let datacenter = keys.datacenter.map(|name| name.to_ascii_lowercase());
    let api = DiscoveryApi {
        server,
        ca: original_path(dir, keys.ca),
        token_file: original_path(dir, keys.token_file),
        certificate,
        datacenter,
    };
    check_api(&api, "discovery.consul", "address", diagnostics);
    api
}

/// Resolves `path` without substituting a saved copy. The files rotate, so even the last good
/// configuration reads the originals.
fn original_path(dir: &Path, path: Option<PathBuf>) -> Option<PathBuf> {
    Some(resolve(dir, &path?))
}

fn is_datacenter(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// Returns the client certificate files for a discovery API. Without `key`, the key is read from
/// the certificate file. Unusable files cause only a warning, and are still returned.
fn certificate(
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    section: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<CertificateFiles> {
    if cert.is_none() && key.is_some() {
        diagnostics.error(&format!("{section}.key"), "requires `cert`", "add the certificate file");
    }
    let cert = cert?;
    let files = CertificateFiles { key: key.unwrap_or_else(|| cert.clone()), cert, ocsp: None };
    if let Err(error) = Certificate::read(files.clone()) {
        let is_key_file = error.which == FileRole::Key && files.key != files.cert;
        let field = format!("{section}.{}", if is_key_file { "key" } else { "cert" });
        diagnostics.warn(&field, error.what, INVALID_FILE_HINT);
    }
    Some(files)
}

/// Warns about unreadable CA and token files, and checks that the URL suits the credentials.
/// `url_key` is the key in `section` that sets the URL.
fn check_api(api: &DiscoveryApi, section: &str, url_key: &str, diagnostics: &mut Diagnostics<'_>) {
    // Another program may create the files later, which must not block startup.
    let ca_error = api
        .ca
        .clone()
        .and_then(|path| Roots::read_for(path, CaPurpose::Servers).err())
        .map(|error| error.what);
    let token_error = api.token_file.as_deref().and_then(|path| read_token(path).err());
    for (key, error) in [("ca", ca_error), ("token_file", token_error)] {
        if let Some(message) = error {
            diagnostics.warn(&format!("{section}.{key}"), message, INVALID_FILE_HINT);
        }
    }
    let Some(server) = &api.server else { return };
    let field = format!("{section}.{url_key}");
    if server.target.contains('?') {
        diagnostics.error(&field, "has a query", "remove it; a token belongs in `token_file`");
    } else if !server.tls && api.ca.is_some() {
        diagnostics.error(&field, "must be an HTTPS URL if `ca` is set", "write `https://`");
    } else if !server.tls && api.certificate.is_some() {
        diagnostics.error(&field, "must be an HTTPS URL if `cert` is set", "write `https://`");
    } else if !server.tls && !server.is_loopback() && api.token_file.is_some() {
        diagnostics.warn(&field, "the token is sent in plaintext", "write `https://`");
    }
}

/// Reports the first backend of each rule whose provider is not configured.
fn check_backends(
    plan: &DiscoveryPlan,
    rules: &[(usize, RuleSpec)],
    diagnostics: &mut Diagnostics<'_>,
) {
    for (index, rule) in rules {
        let backends = rule.pools().flat_map(|pool| &pool.backends);
        let mut services = backends.filter_map(|backend| backend.address.service());
        let Some(service) = services.find(|service| plan.api(service).is_none()) else { continue };
        let provider = match service {
            Service::Kubernetes { .. } => "kubernetes",
            Service::Consul { .. } => "consul",
        };
        let message = format!("the backend `{service}` requires `discovery.{provider}`");
        let hint = format!("add `discovery: {{ {provider}: {{}} }}` to each node's own file");
        diagnostics.error(&format!("rules[{index}]"), message, hint);
    }
}
