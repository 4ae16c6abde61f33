//! Validation of the access log's `add_fields`, `redact_query`, `unmask`, `skip` and `only`.

use tidegate_base::common::redact::{Mask, SecretNames};
use tidegate_http::log_options::{FieldTemplate, LineFilter, LogOptions, SkipMatch};
use tidegate_http::uri::path::PathMatching;
use tidegate_proxy::RuleSpec;
use tidegate_proxy::http::match_plans;
use tidegate_proxy::plan::http_plan::{HttpPlan, RouteMatch};

use crate::file::{self, File};
use crate::validate::Diagnostics;
use crate::validate::http::conditions;
use crate::validate::likely_mistakes::matches::check_match;

/// Maximum number of entries under each key. Every request is tested against all of them.
const MAX_ENTRIES: usize = 100;

/// Builds the access log's added fields, masked names and filters. Returns the
/// defaults if the section is absent, or after reporting a list that is too long.
pub(in crate::validate) fn plan(
    file: &File,
    rules: &[(usize, RuleSpec)],
    diagnostics: &mut Diagnostics<'_>,
) -> LogOptions {
    let Some(log) = &file.access_log else { return LogOptions::default() };
    for (field, count) in [
        ("access_log.add_fields", log.add_fields.len()),
        ("access_log.redact_query", log.redact_query.len()),
        ("access_log.redact_headers", log.redact_headers.len()),
        ("access_log.unmask", log.unmask.len()),
        ("access_log.skip", log.skip.len()),
    ] {
        if count > MAX_ENTRIES {
            let hint = format!("keep at most {MAX_ENTRIES}");
            diagnostics.error(field, format!("has {count} entries"), hint);
            return LogOptions::default();
        }
    }
    let fields = log.add_fields.iter();
    let fields = fields
        .filter_map(|(name, text)| Some((name.as_str().into(), FieldTemplate::parse(text).ok()?)));
    let parameters = log.redact_query.iter().flatten().map(|name| name.as_str().into()).collect();
    let headers = log.redact_headers.iter().flatten().map(|name| name.as_str().into()).collect();
    let public = log.unmask.iter().flatten().map(|name| name.as_str().into()).collect();
    let skip = log.skip.iter().enumerate().filter_map(|(i, entry)| {
        skip_match(entry.as_ref()?, &format!("access_log.skip[{i}]"), diagnostics)
    });
    let options = LogOptions {
        fields: fields.collect(),
        secrets: SecretNames { parameters, headers, public },
        skip: skip.collect(),
        geoip: diagnostics.geoip.clone(),
        only: log.only.as_ref().map(line_filter),
    };
    warn_about_masking(&options, rules, diagnostics);
    options
}

fn line_filter(only: &file::LogOnly) -> LineFilter {
    LineFilter {
        statuses: file::values(&only.status).iter().map(|range| range.0).collect(),
        slower_than: only.slower_than.as_ref().map(|time| time.0),
    }
}

/// Warns about fields that are always masked, and about names that cannot be unmasked.
fn warn_about_masking(
    options: &LogOptions,
    rules: &[(usize, RuleSpec)],
    diagnostics: &mut Diagnostics<'_>,
) {
    let plans = rules.iter().filter_map(|(_, rule)| rule.http.as_ref());
    let rule_secrets = HttpPlan::all_secret_names(plans);
    let mask = Mask([&options.secrets, &rule_secrets]);
    for (field, template) in &options.fields {
        for name in template.headers().filter(|name| mask.hides_header(name, "")) {
            let (cause, hint) = if mask.lists_header(name) {
                (
                    "it carries a limit key or a JWT, or `require` or `redact_headers` lists it",
                    "remove it from the field",
                )
            } else {
                ("its name suggests a credential", "if it is public, add it to `access_log.unmask`")
            };
            let message = format!("the header `{name}` is always masked, because {cause}");
            diagnostics.warn(&format!("access_log.add_fields.{field}"), message, hint);
        }
    }
    for name in &options.secrets.public {
        if mask.lists_header(name) || mask.lists_parameter(name) {
            let message = format!(
                "`{name}` stays masked, because a rate limit, JWT authentication, `require`, \
                 `redact_headers` or `redact_query` uses it"
            );
            diagnostics.warn("access_log.unmask", message, "remove it from `unmask`");
        }
    }
}

/// Validates and compiles one entry of `access_log.skip`. Returns `None` if it cannot be compiled,
/// in which case an error has been reported.
fn skip_match(
    config: &file::Match,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<SkipMatch> {
    if diagnostics.positions.is_rejected(field) {
        return None;
    }
    conditions::check_tests(config, field, diagnostics);
    let matches = crate::validate::http::route_match(config, field, diagnostics);
    let RouteMatch { hosts, paths, methods, .. } = &matches;
    let matches_any_target = hosts.is_empty() && paths.is_empty() && methods.is_empty();
    if matches_any_target && config.headers.is_empty() && config.query.is_empty() {
        let message = "has no condition, so no request would be logged";
        diagnostics.error(field, message, "write a condition such as `path: /healthz`");
    }
    let matching = PathMatching::Normalized;
    check_match(&matches, matching, None, field, diagnostics);
    let plans = match_plans(&matches, matching).map_err(|error| error.to_string());
    let entry = plans.and_then(|plans| SkipMatch::new(plans).map_err(|error| error.to_string()));
    let hint = "see docs/reference/routes.md for the syntax";
    entry.map_err(|message| diagnostics.error(field, message, hint)).ok()
}
