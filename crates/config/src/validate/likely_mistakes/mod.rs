//! Warnings about valid settings that are unlikely to do what their author intended.

mod access;
mod backends;
mod https;
pub(super) mod matches;

use tidegate_proxy::RuleSpec;

use super::Diagnostics;
use super::route_context::RoutesByRule;
use crate::file::Yaml;

/// Warns about likely mistakes in all rules and routes. `written` is the file without defaults, and
/// `rules` are paired with their index in it.
pub(super) fn check(
    written: &Yaml,
    rules: &[(usize, RuleSpec)],
    routes: &RoutesByRule<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    backends::check(written, diagnostics);
    for (i, rule) in rules {
        let rule_path = format!("rules[{i}]");
        access::check(&rule.access, &rule_path, diagnostics);
        let Some(http) = &rule.http else { continue };
        https::check_port(rule, &rule_path, diagnostics);
        for (route, record) in http.routes.iter().zip(&routes[i]) {
            access::check(&route.access, &record.path, diagnostics);
            matches::check(route, &record.path, diagnostics);
            https::check_redirect(rule, route, &record.path, diagnostics);
        }
        matches::check_identity_headers(http, &rule_path, diagnostics);
        matches::check_letter_case(&http.routes, &routes[i], diagnostics);
    }
}
