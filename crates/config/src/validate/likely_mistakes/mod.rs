//! Warnings about valid settings that are unlikely to do what their author intended.

mod access;
mod backends;
pub(super) mod dead_conditions;
mod https;
mod inherited_limits;
mod key_columns;
pub(super) mod matches;
mod no_effect;

use tidegate_proxy::RuleSpec;

use super::Diagnostics;
use super::route_context::RoutesByRule;
use crate::file::{File, Yaml};

/// Warns about likely mistakes in all rules and routes. `written` is the file without defaults, and
/// `rules` are paired with their index in it.
pub(super) fn check(
    file: &File,
    written: &Yaml,
    rules: &[(usize, RuleSpec)],
    routes: &RoutesByRule<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    backends::check(written, diagnostics);
    key_columns::check(rules, routes, diagnostics);
    no_effect::check(file, routes, diagnostics);
    check_empty_rules(file, diagnostics);
    for (i, rule) in rules {
        let rule_path = format!("rules[{i}]");
        access::check(&rule.access, &rule_path, diagnostics);
        access::check_proxies(rule, None, &rule_path, diagnostics);
        let Some(http) = &rule.http else { continue };
        https::check_port(rule, &rule_path, diagnostics);
        for (route, record) in http.routes.iter().zip(&routes[i]) {
            access::check(&route.access, &record.path, diagnostics);
            access::check_proxies(rule, Some(route), &record.path, diagnostics);
            inherited_limits::check(http, route, record, diagnostics);
            matches::check(route, &record.path, diagnostics);
            https::check_redirect(rule, route, &record.path, diagnostics);
        }
        matches::check_identity_headers(http, &rule_path, diagnostics);
        matches::check_letter_case(http, &routes[i], diagnostics);
    }
}

/// Warns about HTTP rules without backends and routes in a single file. In a directory, such a rule
/// is waiting for its first site.
fn check_empty_rules(file: &File, diagnostics: &mut Diagnostics<'_>) {
    let positions = diagnostics.positions;
    if !positions.is_single_file() {
        return;
    }
    for &index in &positions.sites.awaiting_rules {
        if file.rules.get(index).and_then(Option::as_ref).is_some_and(|rule| rule.routes.is_empty())
        {
            let message = "has no backends and no routes, so every request gets 404";
            let hint = "add `backends:` or `routes:`, or add sites to it with `extend`";
            diagnostics.warn(&format!("rules[{index}]"), message, hint);
        }
    }
}
