//! Validation of the access log's `add_fields`, `redact_query` and `skip`.

use super::likely_mistakes::matches::check_match;
use super::{Diagnostics, conditions};
use crate::config::file::{self, File};
use crate::http::log_options::{FieldTemplate, LogOptions, SecretNames, SkipMatch};
use crate::internal::proxy::http::match_plans;
use crate::internal::proxy::http_plan::RouteMatch;

/// Maximum number of entries under each key. Every request is tested against all of them.
const MAX_ENTRIES: usize = 100;

pub(super) fn plan(file: &File, diagnostics: &mut Diagnostics<'_>) -> LogOptions {
    let Some(log) = &file.access_log else { return LogOptions::default() };
    for (field, count) in [
        ("access_log.add_fields", log.add_fields.len()),
        ("access_log.redact_query", log.redact_query.len()),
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
    let skip = log.skip.iter().enumerate().filter_map(|(i, entry)| {
        skip_match(entry.as_ref()?, &format!("access_log.skip[{i}]"), diagnostics)
    });
    LogOptions {
        fields: fields.collect(),
        secrets: SecretNames { parameters, headers: Vec::new() },
        skip: skip.collect(),
    }
}

fn skip_match(
    config: &file::Match,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<SkipMatch> {
    if diagnostics.positions.is_rejected(field) {
        return None;
    }
    conditions::check_tests(config, field, diagnostics);
    let matches = super::http::route_match(config, field, diagnostics);
    if matches == RouteMatch::default() && config.headers.is_empty() && config.query.is_empty() {
        let message = "has no condition, so no request would be logged";
        diagnostics.error(field, message, "write a condition such as `path: /healthz`");
    }
    let conditions = conditions::plan(config);
    check_match(&matches, &conditions, None, field, diagnostics);
    let plans = match_plans(&matches, &conditions).map_err(|error| error.to_string());
    let entry = plans.and_then(|plans| SkipMatch::new(plans).map_err(|error| error.to_string()));
    let hint = "see docs/reference/routes.md for the syntax";
    entry.map_err(|message| diagnostics.error(field, message, hint)).ok()
}
