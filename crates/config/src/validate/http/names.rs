//! Route names, either explicit or derived from the route's match.

use crate::scalars::ConfigScalar as _;
use std::collections::HashMap;

use super::matches::has_valid_match;
use crate::error::quote;
use crate::file::{Items, Match, Route};
use crate::source::spellings::{MAX_ROUTE_NAME_LEN, name_spelling};
use crate::validate::Diagnostics;

/// A route that passed the schema check.
pub(super) struct NamedRoute<'f> {
    pub(super) config: &'f Route,
    pub(super) path: String,
    pub(super) name: String,
}

/// Names each route, and reports names that are not unique within the rule or route at `owner_path`.
pub(super) fn name_routes<'f>(
    routes: &'f Items<Route>,
    owner_path: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Vec<NamedRoute<'f>> {
    let mut index_by_name: HashMap<String, usize> = HashMap::new();
    let mut named = Vec::with_capacity(routes.len());
    let positions = diagnostics.positions;
    let label = |index: &usize| {
        positions.route_label(&format!("{owner_path}.routes[{index}]"), &format!("routes[{index}]"))
    };
    for (index, config) in routes.iter().enumerate() {
        let Some(config) = config else { continue };
        let path = format!("{owner_path}.routes[{index}]");
        let name = config.name.clone().unwrap_or_else(|| derive_name(&config.matches));
        if config.name.is_none() {
            reject_secret(&name, &format!("{path}.match"), diagnostics);
        }
        match index_by_name.get(&name) {
            Some(first) if config.name.is_some() => {
                let message = format!("{} is already the name of {}", quote(&name), label(first));
                diagnostics.error(
                    &format!("{path}.name"),
                    message,
                    "give each route a unique name",
                );
            }
            // The invalid match already has an error, and may be the cause of the duplicate name.
            Some(_) if !has_valid_match(&path, diagnostics) => {}
            Some(first) => {
                let message = format!(
                    "the name {} generated from its `match` is already used by {}",
                    quote(&name),
                    label(first)
                );
                diagnostics.error(&path, message, "add `name:`");
            }
            None => {
                index_by_name.insert(name.clone(), index);
            }
        }
        named.push(NamedRoute { config, path, name });
    }
    named
}

/// The name of a nested `route` within its rule, such as `shop/upload`.
pub(super) fn nested_name(
    parent: &str,
    route: &NamedRoute<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> String {
    let name = format!("{parent}/{}", route.name);
    if name.len() > MAX_ROUTE_NAME_LEN {
        let message =
            format!("the name, including the parent's, is longer than {MAX_ROUTE_NAME_LEN} bytes");
        diagnostics.error(&route.path, message, "give this route or its parent a shorter `name:`");
    }
    name
}

/// Reports an error if the `name` generated from `field` contains a secret. The secret cannot be left out,
/// because nodes of all versions identify the route's limits, overrides and saved state by its name.
fn reject_secret(name: &str, field: &str, diagnostics: &mut Diagnostics<'_>) {
    let positions = diagnostics.positions;
    if let Some(position) = positions.fields.get(field)
        && let Some(variable) = positions.redactor.variable_in_name(name, *position)
    {
        let message = format!(
            "the route's generated name contains the value of `${{{variable}}}`, and appears in \
             logs, metrics and the admin API"
        );
        diagnostics.unsafe_setting(field, message, "add `name:` to the route");
    }
}

/// Derives a name such as `GET-www.example.com-v1-users` from the method, host and path. Only the
/// first host and path are used, so that adding more preserves the route's name and counters.
fn derive_name(matches: &Match) -> String {
    let paths = [&matches.path, &matches.path_prefix, &matches.path_regex];
    let path = paths.into_iter().filter_map(|paths| paths.iter().flatten().next());
    let host = matches.host.iter().flatten().next().map(|host| &host.0);
    // Use only header and parameter names, because the values may be secrets.
    let headers = matches.headers.keys().chain(matches.query.keys());
    let client = matches.client.iter().flatten().next().map(|entry| entry.0.canonical());
    let parts =
        matches.method.iter().flatten().chain(host).chain(path).chain(headers).chain(&client);
    let mut name = name_spelling(&Vec::from_iter(parts.map(String::as_str)).join(" "));
    name.truncate(MAX_ROUTE_NAME_LEN);
    if name.is_empty() { "all".to_owned() } else { name }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::MatchValues;

    #[test]
    fn derives_name_from_match() {
        let text = |text: &str| vec![Some(text.to_owned())];
        let name_of = |matches| derive_name(&matches);
        assert_eq!(name_of(Match::default()), "all");
        assert_eq!(name_of(Match { path: text("/"), ..Match::default() }), "all");
        assert_eq!(
            name_of(Match { path_prefix: text("/v1/users/"), ..Match::default() }),
            "v1-users"
        );
        assert_eq!(name_of(Match { path_regex: text("^/v[0-9]+/"), ..Match::default() }), "v-0-9");
        let long = Match { path: text(&format!("/{}", "é/a".repeat(500))), ..Match::default() };
        assert_eq!(name_of(long).len(), 128);
        let mut full = Match {
            host: vec![Some(String::from("*.Example.com").into())],
            path_prefix: text("/apiA"),
            method: text("GET"),
            headers: [("x-canary".to_owned(), MatchValues::One("1".to_owned()))].into(),
            ..Match::default()
        };
        assert_eq!(name_of(full.clone()), "GET-*.example.com-apiA-x-canary");
        full.host.push(Some(String::from("example.org").into()));
        full.path_prefix.extend(text("/apiB"));
        assert_eq!(
            name_of(full),
            "GET-*.example.com-apiA-x-canary",
            "added hosts and paths keep the name"
        );
    }
}
