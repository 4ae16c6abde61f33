//! Validation of `tls.acme.dns` and `dns_hooks`.

use std::collections::BTreeMap;
use std::path::{PathBuf, absolute};

use tidegate_acme::{DnsPlan, DnsProvider, TsigAlgorithm, UpdateServer, is_executable};

use super::issuer::key;
use crate::error::quote;
use crate::file::{AcmeDns, File, KeyAlgorithm};
use crate::validate::{Diagnostics, resolve};

/// Resolves each program in `dns_hooks` to an absolute path, so that `PATH` is never searched.
/// Paths are relative to the node's own file, never to a bundle. A missing program is only a
/// warning, because it must not keep the node from serving its rules.
pub(super) fn hooks(file: &File, diagnostics: &mut Diagnostics<'_>) -> BTreeMap<String, PathBuf> {
    let mut hooks = BTreeMap::new();
    for (name, path) in &file.dns_hooks {
        let Some(path) = path.as_ref().map(|path| resolve(diagnostics.dir, path)) else { continue };
        if !is_executable(&path) {
            let hint = "write the path of a program without arguments, and run `chmod +x` on it";
            diagnostics.warn(&format!("dns_hooks.{name}"), "is not an executable file", hint);
        }
        hooks.insert(name.clone(), absolute(&path).unwrap_or(path));
    }
    hooks
}

/// Builds the `dns` section of the `acme` section at `field`. Returns `None` after an error.
pub(super) fn plan(
    dns: &AcmeDns,
    file: &File,
    hooks: &BTreeMap<String, PathBuf>,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<DnsPlan> {
    let propagation_delay = dns.propagation_delay.0;
    let Some(name) = &dns.hook else {
        return Some(DnsPlan { provider: DnsProvider::Server(server(dns)?), propagation_delay });
    };
    let field = format!("{field}.dns.hook");
    if dns.server.is_some() || dns.key_name.is_some() || dns.key.is_some() {
        let message = "cannot be combined with `server`, `key_name` or `key`";
        diagnostics.error(&field, message, "remove either the hook or these keys");
    }
    // A bundle on its own has an implied `cluster` section. Each node looks up the name later.
    let is_bundle = file.cluster.is_some() && !diagnostics.positions.has("cluster");
    if !is_bundle && !hooks.contains_key(name) {
        let hint = format!("add `dns_hooks: {{ {name}: PATH }}` to each node's own file");
        diagnostics.error(&field, format!("{} is not declared in `dns_hooks`", quote(name)), hint);
    }
    let program = hooks.get(name).cloned().unwrap_or_default();
    Some(DnsPlan { provider: DnsProvider::Hook { name: name.clone(), program }, propagation_delay })
}

/// Builds the settings for dynamic DNS updates. Returns `None` if a required key is missing or
/// invalid.
fn server(dns: &AcmeDns) -> Option<UpdateServer> {
    Some(UpdateServer {
        server: dns.server.clone()?.0,
        key_name: dns.key_name.clone()?,
        key: key(dns.key.as_ref())?,
        algorithm: match dns.algorithm {
            KeyAlgorithm::Sha256 => TsigAlgorithm::HmacSha256,
            KeyAlgorithm::Sha384 => TsigAlgorithm::HmacSha384,
            KeyAlgorithm::Sha512 => TsigAlgorithm::HmacSha512,
        },
    })
}
