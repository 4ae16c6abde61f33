//! Loads the databases of `geoip:`, and checks the settings that depend on them.

use std::sync::Arc;

use tidegate_http::template::has_placeholder;
use tidegate_limits::geoip::{GeoAttribute, GeoDatabase, GeoIp};

use super::{Diagnostics, resolve};
use crate::error::quote;
use crate::file::{File, GeoIpPaths, Yaml};
use crate::geoip::GeoIpFile;
use crate::schema::Kind;
use crate::schema::walk::{TextValue, for_each_text};

/// The keys under which texts are templates.
const TEMPLATE_KEYS: [&str; 5] =
    ["request_headers", "response_headers", "redirect", "sign_in", "add_fields"];

/// Stores the node's databases in `diagnostics`, and returns their files.
pub(super) fn load(file: &File, diagnostics: &mut Diagnostics<'_>) -> Vec<GeoIpFile> {
    let Some(paths) = &file.geoip else { return Vec::new() };
    let (mut geoip, mut files) = (GeoIp::default(), Vec::new());
    for (attribute, path, database) in [
        (GeoAttribute::Country, &paths.country, &mut geoip.country),
        (GeoAttribute::Asn, &paths.asn, &mut geoip.asn),
    ] {
        let Some(path) = path else { continue };
        if *path == GeoIpPaths::ELSEWHERE {
            *database = Some(Arc::default());
            continue;
        }
        let mut file = GeoIpFile::new(&resolve(diagnostics.dir, path), attribute);
        // Shared rules use the content that the node has loaded, whatever the file contains now.
        if diagnostics.bundle.is_none() {
            file.refresh();
        }
        // A running node keeps its database and reports the file, so other changes can still be applied.
        if !file.is_loaded()
            && let Some(problem) = file.problem.clone()
        {
            // A repair of the file triggers another reload. A valid file is not recorded, because it
            // is too large for the saved copy of the configuration.
            diagnostics.cache.fingerprints.record(&file.path);
            diagnostics.error(&key(attribute), problem.message, problem.hint);
        }
        *database = Some(file.database());
        files.push(file);
    }
    diagnostics.geoip = geoip;
    files
}

/// Returns the database that the setting at `field` needs, or an empty one after reporting an error.
pub(super) fn require(
    attribute: GeoAttribute,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Arc<GeoDatabase> {
    if let Some(database) = diagnostics.geoip.database(attribute) {
        return Arc::clone(database);
    }
    let message = format!("needs a GeoIP database, but `{}` is not set", key(attribute));
    let hint = format!("add `geoip: {{ {}: PATH }}` to each node's own file", attribute.name());
    diagnostics.error(field, message, hint);
    Arc::default()
}

/// Reports keys and placeholders that lack their database, and lists that must not be trusted.
pub(super) fn check_uses(written: &Yaml, diagnostics: &mut Diagnostics<'_>) {
    for_each_text(written, |value| {
        for attribute in GeoAttribute::ALL {
            if uses(&value, attribute.name()) {
                require(attribute, value.field, diagnostics);
            }
        }
        let grants_trust = matches!(
            value.keys,
            ["trusted_proxies"] | [.., "client_ip_header", "from"] | [.., "auth", "exempt"]
        );
        if grants_trust && diagnostics.networks.geo_by_name.contains_key(value.text.trim()) {
            let message = format!(
                "{} has `asn` or `country` items, where anyone can rent an address",
                quote(value.text)
            );
            diagnostics.error(value.field, message, "name a list of addresses and networks");
        }
    });
}

/// Whether `value` is the rate limit key `name`, or a template with that placeholder.
fn uses(value: &TextValue<'_>, name: &str) -> bool {
    if let Kind::Words(_) | Kind::OneOrMore(Kind::Words(_)) = value.kind {
        return value.text == name;
    }
    value.keys.iter().any(|key| TEMPLATE_KEYS.contains(key))
        && has_placeholder(value.text, &format!("{{{name}}}"))
}

fn key(attribute: GeoAttribute) -> String {
    format!("geoip.{}", attribute.name())
}
