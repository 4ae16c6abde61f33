//! Reports the conditions that no real request meets, such as `path: /users/{id}`. On a route
//! that restricts access, and in the `match` of a `block` entry, they are errors, because the
//! intended requests would be served unchecked.

use std::collections::HashMap;

use tidegate_proxy::RuleSpec;
use tidegate_proxy::http::Protections;
use tidegate_proxy::plan::http_plan::{HttpPlan, RoutePlan};

use crate::validate::Diagnostics;
use crate::validate::filters::is_barrier;
use crate::validate::route_context::RoutesByRule;

/// Turns each recorded condition into an unsafe setting or a warning. The requests that the author
/// meant are unknown, so a stored configuration cannot close them.
pub(in crate::validate) fn report(
    rules: &[(usize, RuleSpec)],
    routes: &RoutesByRule<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    if diagnostics.dead_conditions.is_empty() {
        return;
    }
    let mut barriers = HashMap::new();
    for (i, rule) in rules {
        let Some(http) = &rule.http else { continue };
        for (route, record) in http.routes.iter().zip(&routes[i]) {
            barriers.extend(added_barrier(http, route).map(|name| (record.path.as_str(), name)));
        }
    }
    for mut error in std::mem::take(&mut diagnostics.dead_conditions) {
        let route = error.field.split_once(".match.").map(|(route, _)| route);
        if route.is_some_and(|entry| entry.contains(".block")) {
            error.message += ", so this entry does not block the intended requests";
            diagnostics.errors.push(error);
            continue;
        }
        match route.and_then(|route| barriers.get(route)) {
            Some(name) => {
                error.message += &format!(", so requests bypass this route's {name}");
                diagnostics.unsafe_settings.push(error);
            }
            None => diagnostics.warnings.push(error),
        }
    }
}

/// The quoted key of a barrier that `route` adds to the barriers of its parent or rule.
fn added_barrier(http: &HttpPlan, route: &RoutePlan) -> Option<&'static str> {
    let (parent, default_route) = (http.parent_of(route), http.default_route());
    let inherited = Protections::barriers_of(parent.unwrap_or(&default_route), None);
    let own = Protections::barriers_of(route, parent);
    own.all_missing_from(&inherited).find(|name| is_barrier(name, route))
}

#[cfg(test)]
mod tests {
    use crate::tests::stored;

    #[test]
    fn dead_condition_is_an_error_only_on_a_route_that_adds_a_barrier() {
        let login = "auth: { forward: 'http://auth.test/' },";
        for condition in ["path: '/users/{id}'", "path_regex: ^admin", "method: ANY"] {
            for (rule, route, is_error) in [
                ("", &*format!("{login} respond: 200"), true),
                ("", "access: { allow: [192.0.2.1] }, respond: 200", true),
                ("", "respond: 403", true),
                ("", "respond: 404", true),
                ("", "respond: 410", false),
                (login, "respond: 200", false),
                (login, "auth: { enabled: false }, respond: 200", false),
            ] {
                let text = format!(
                    "rules: [{{ listen: '127.0.0.1:1', protocol: http, backends: ['b:1'], {rule} \
                     routes: [{{ match: {{ {condition} }}, {route} }}] }}]"
                );
                let loaded = stored(&text);
                let counts = (loaded.plan.written.unsafe_settings().len(), loaded.warnings.len());
                assert_eq!(counts, if is_error { (1, 0) } else { (0, 1) }, "{text}");
            }
        }
    }
}
