//! Validation of the key source of a JWT issuer.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tidegate_cluster::transport::keyring::file::is_accessible_to_others;
use tidegate_net::tls::{OriginatePlan, Trust};
use tidegate_proxy::jwt_keys::{KeyFileFormat, KeyLocation, KeySourcePlan, RemotePlan};

use crate::file::BackendTls;
use crate::scalars::url::Url;
use crate::validate::Diagnostics;
use crate::validate::secret_files::permissions_hint;
use crate::validate::tls::originate;

/// Maximum number of skipped keys that are reported per file.
const MAX_REPORTED: usize = 20;

/// The settings of an issuer that concern its keys.
pub(super) struct Settings<'a> {
    pub(super) issuer: Option<&'a str>,
    pub(super) jwks_url: Option<&'a Url>,
    pub(super) jwks_file: Option<&'a Path>,
    pub(super) secret_file: Option<&'a Path>,
    pub(super) tls: Option<&'a BackendTls>,
    pub(super) allows_http: bool,
    pub(super) refresh: Duration,
    pub(super) max_stale: Duration,
}

/// Selects the key source of the issuer at `field_path`. Returns `None` after reporting an error.
pub(super) fn plan(
    settings: &Settings<'_>,
    field_path: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<KeySourcePlan> {
    let (key, path, format) = match (settings.jwks_url, settings.jwks_file, settings.secret_file) {
        (_, None, None) => return remote_plan(settings, field_path, diagnostics),
        (None, Some(path), None) => ("jwks_file", path, KeyFileFormat::Jwks),
        (None, None, Some(path)) => ("secret_file", path, KeyFileFormat::Secret),
        _ => {
            let hint = "keep one of `jwks_url`, `jwks_file` and `secret_file`";
            diagnostics.error(field_path, "has more than one source of keys", hint);
            return None;
        }
    };
    if settings.tls.is_some_and(|tls| tls.enabled) {
        let message = format!("cannot be combined with `{key}`");
        diagnostics.error(&format!("{field_path}.tls"), message, "remove it");
    }
    file_plan(path, format, &format!("{field_path}.{key}"), diagnostics)
}

/// Reads JWT keys from a file. Warnings are reported once per file, however many issuers use it.
fn file_plan(
    path: &Path,
    format: KeyFileFormat,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<KeySourcePlan> {
    let path = diagnostics.resolve_path(path);
    let file = diagnostics.cache.jwt_keys(path.clone(), format);
    let file = file.map_err(|error| diagnostics.error(field, error.message, error.hint)).ok()?;
    if diagnostics.warned_files.insert(path) {
        let name = file.path.display();
        for key in file.keys.skipped().take(MAX_REPORTED) {
            diagnostics.warn(field, format!("{name}: skipping {key}"), "replace or remove the key");
        }
        if file.keys.count() == 0 {
            let message = format!("{name} has no keys, so every token is rejected");
            diagnostics.warn(field, message, "add the issuer's keys");
        }
        if file.keys.has_secret() && is_accessible_to_others(&file.path) {
            let message = format!("{name} is readable by other users");
            diagnostics.warn(field, message, permissions_hint(&file.path));
        }
    }
    Some(KeySourcePlan::File(file))
}

/// Builds the plan for fetching keys from `jwks_url`, or else by OIDC discovery from `issuer`.
fn remote_plan(
    settings: &Settings<'_>,
    field_path: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<KeySourcePlan> {
    let (key, url, location) = match settings.jwks_url {
        Some(url) => ("jwks_url", url.clone(), KeyLocation::Url(url.origin() + &url.target)),
        None => {
            let issuer = settings.issuer.unwrap_or_default();
            // Discovery appends a path to the issuer, which therefore cannot have a query.
            let url = if issuer.contains('?') { None } else { issuer.parse::<Url>().ok() };
            let Some(url) = url else {
                let message = "has no source of keys: OIDC discovery requires an `issuer` such as \
                               `https://login.example.com/`";
                diagnostics.error(
                    field_path,
                    message,
                    "add `jwks_url`, `jwks_file` or `secret_file`",
                );
                return None;
            };
            ("issuer", url, KeyLocation::Discovery(issuer.to_owned()))
        }
    };
    let (field, tls_field) = (format!("{field_path}.{key}"), format!("{field_path}.tls"));
    if !url.tls && !url.is_loopback() && !settings.allows_http {
        let message = "keys must be fetched over HTTPS, except from a loopback address";
        let hint = "write an `https://` URL, or set `jwks_allow_http: true` on a private network";
        diagnostics.error(&field, message, hint);
        return None;
    }
    let tls = match settings.tls {
        Some(tls) if tls.enabled != url.tls => {
            let message = format!("conflicts with the scheme of `{key}`");
            let hint = "use `https://` with TLS enabled, or `http://` without `tls`";
            diagnostics.error(&tls_field, message, hint);
            return None;
        }
        Some(tls) if url.tls => originate::plan(tls, &tls_field, diagnostics)?,
        None if url.tls => originate::plan(&BackendTls::default(), &field, diagnostics)?,
        // A plaintext server may still refer to an HTTPS URL.
        _ => Arc::new(OriginatePlan { trust: Trust::System, server_name: None, certificate: None }),
    };
    if url.tls {
        originate::check_setup(&tls, &url.endpoint, &field, diagnostics);
    }
    let Settings { allows_http, refresh, max_stale, .. } = *settings;
    if refresh < Duration::from_secs(1) {
        let hint = "write at least `1s`; new keys are also fetched on demand";
        diagnostics.error(&format!("{field_path}.jwks_refresh"), "would flood the issuer", hint);
    }
    Some(KeySourcePlan::Remote(Arc::new(RemotePlan {
        location,
        tls,
        allows_http,
        refresh,
        max_stale,
    })))
}

#[cfg(test)]
mod tests {
    use std::fs;

    #[test]
    fn invalid_sources_are_rejected_with_their_cause() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("short"), "secret\n").unwrap();
        for (settings, expected) in [
            ("issuer: name", "OIDC discovery requires"),
            ("issuer: 'http://a.test'", "over HTTPS"),
            ("issuer: name, jwks_url: 'http://a.test/keys'", "over HTTPS"),
            ("issuer: 'http://localhost', jwks_refresh: 5ms", "at least `1s`"),
            ("issuer: 'http://[::1]', tls: { server_name: a }", "conflicts with the scheme"),
            ("jwks_file: short, secret_file: short", "more than one source"),
            ("jwks_file: missing", "cannot be read"),
            ("secret_file: short", "has 6 bytes"),
        ] {
            let text = format!(
                "rules: [{{ listen: '127.0.0.1:8001', protocol: http, routes: [{{ respond: 200 }}], \
                 auth: {{ jwt: {{ audience: api, {settings} }} }} }}]"
            );
            let errors = crate::parse(&text, "lb.yaml", dir.path()).err().unwrap();
            assert!(errors.to_string().contains(expected), "{errors}");
        }
    }
}
