//! Validation of `cors:`.

use std::sync::Arc;

use tidegate_proxy::plan::cors::{AllowedNames, AllowedOrigins, CorsPolicy, is_managed_header};

use crate::error::quote;
use crate::file::{self, Items};
use crate::validate::Diagnostics;
use crate::validate::context::RuleContext;

/// Builds the policy of a rule or route, which inherits `base` if the section is absent. Returns
/// `None` if CORS is off.
pub(super) fn plan(
    config: Option<&file::Cors>,
    base: Option<&Arc<CorsPolicy>>,
    response_headers: &file::Headers,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Arc<CorsPolicy>> {
    let policy = match config {
        None => Arc::clone(base?),
        Some(config) if config.enabled => Arc::new(policy(config, context, diagnostics)),
        Some(_) => return None,
    };
    let by_status = response_headers.by_status.iter().flatten();
    let by_status = by_status.flat_map(|entry| entry.set.keys().chain(entry.add.keys()));
    let mut edited =
        response_headers.set.keys().chain(response_headers.add.keys()).chain(by_status);
    if let Some(name) = edited.find(|name| is_managed_header(name)) {
        let message = format!("{} has no effect, because `cors` decides this header", quote(name));
        diagnostics.warn(&context.field("response_headers"), message, "remove it");
    }
    Some(policy)
}

/// Builds a CORS policy, and reports settings that browsers would reject or that are unsafe.
fn policy(
    config: &file::Cors,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> CorsPolicy {
    let origins_field = context.field("cors.origins");
    if config.origins.is_empty() && !diagnostics.positions.is_rejected(&origins_field) {
        let hint = "add `origins:`, such as `[\"https://app.example.com\"]`";
        diagnostics.error(&context.field("cors"), "allows no origin", hint);
    }
    let origins: AllowedOrigins = file::values(&config.origins).into_iter().collect();
    if config.credentials {
        if origins.is_any() {
            let message = "browsers reject `*` for requests with credentials";
            diagnostics.error(&origins_field, message, "list the origins, or remove `credentials`");
        }
        if origins.lists(b"null") {
            let message = "any website can send `null` from a sandboxed frame, and read responses \
                           with its visitors' credentials";
            diagnostics.warn(&origins_field, message, "remove `null` or `credentials`");
        }
        if has_wildcard(&config.expose_headers) {
            let message = "browsers do not treat `*` as a wildcard for requests with credentials";
            let hint = "list the headers, or remove `credentials`";
            diagnostics.error(&context.field("cors.expose_headers"), message, hint);
        }
    }
    for (key, names) in [("headers", &config.headers), ("expose_headers", &config.expose_headers)] {
        if let Some(name) = names.iter().flatten().find(|name| *name != "*" && name.contains('*')) {
            let message = format!("{} is not a wildcard, and matches only itself", quote(name));
            let hint = "list each header, or write `*` alone";
            diagnostics.error(&context.field(&format!("cors.{key}")), message, hint);
        }
    }
    let max_age = config.max_age.as_ref().map(|max_age| max_age.0);
    if max_age.is_some_and(|max_age| max_age.subsec_nanos() > 0) {
        let message = "is not a whole number of seconds";
        diagnostics.error(&context.field("cors.max_age"), message, "write a value such as `10m`");
    }
    CorsPolicy {
        origins,
        methods: allowed_names(&config.methods),
        headers: allowed_names(&config.headers),
        expose_headers: join(&config.expose_headers),
        credentials: config.credentials,
        max_age: max_age.map(|max_age| max_age.as_secs()),
    }
}

fn allowed_names(names: &Items<String>) -> AllowedNames {
    if has_wildcard(names) { AllowedNames::Any } else { AllowedNames::Listed(join(names)) }
}

fn has_wildcard(names: &Items<String>) -> bool {
    names.iter().flatten().any(|name| name == "*")
}

fn join(names: &Items<String>) -> String {
    Vec::from_iter(names.iter().flatten().map(String::as_str)).join(", ")
}
