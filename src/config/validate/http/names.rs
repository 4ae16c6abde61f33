//! Route names, either explicit or derived from the route's match.

use std::collections::HashMap;

use super::is_whole;
use crate::config::error::quote;
use crate::config::file::{Items, Match, Route};
use crate::config::validate::Diagnostics;

/// The name of each route, unique within the rule `at`. A rejected route has no name.
pub(super) fn name_routes(
    routes: &Items<Route>,
    at: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Vec<Option<String>> {
    let mut named: HashMap<String, usize> = HashMap::new();
    let mut names = Vec::with_capacity(routes.len());
    for (i, route) in routes.iter().enumerate() {
        let name = route
            .as_ref()
            .map(|route| route.name.clone().unwrap_or_else(|| name_from(&route.matches)));
        if let Some((name, route)) = name.as_ref().zip(route.as_ref()) {
            match named.get(name) {
                Some(first) if route.name.is_some() => {
                    let message = format!("{} is already the name of routes[{first}]", quote(name));
                    let field = format!("{at}.routes[{i}].name");
                    diagnostics.error(&field, message, "give each route a unique name");
                }
                Some(_) if !is_whole(&format!("{at}.routes[{i}]"), diagnostics) => {}
                Some(first) => {
                    let message = format!(
                        "the name {} generated from its `match` is already used by \
                                 routes[{first}]",
                        quote(name)
                    );
                    diagnostics.error(&format!("{at}.routes[{i}]"), message, "add `name:`");
                }
                None => {
                    named.insert(name.clone(), i);
                }
            }
        }
        names.push(name);
    }
    names
}

/// Derives a name such as `GET-www.example.com-v1-users` from the method, host and path. Only the
/// first host and path are used, so that adding more preserves the route's name and counters.
fn name_from(matches: &Match) -> String {
    let paths = [&matches.path, &matches.path_prefix, &matches.path_regex];
    let path = paths.into_iter().filter_map(|paths| paths.iter().flatten().next());
    let host = matches.host.iter().flatten().next().map(|host| &host.0);
    // Use only header names, because the values may be secrets.
    let headers = matches.headers.keys();
    let parts = matches.method.iter().flatten().chain(host).chain(path).chain(headers);
    let mut name = String::new();
    for part in parts {
        for word in part.split(|c: char| !c.is_ascii_alphanumeric() && !"._*-".contains(c)) {
            if !word.is_empty() {
                name.extend((!name.is_empty()).then_some('-'));
                name.push_str(word);
            }
        }
    }
    // Apply the same limit as for explicit names. The name is ASCII, so truncation is safe.
    name.truncate(128);
    if name.is_empty() { "all".to_owned() } else { name }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::file::HeaderValues;

    #[test]
    fn a_name_made_from_a_match_reads_like_it_and_has_no_slash() {
        let text = |text: &str| vec![Some(text.to_owned())];
        let of = |matches| name_from(&matches);
        assert_eq!(of(Match::default()), "all");
        assert_eq!(of(Match { path: text("/"), ..Match::default() }), "all");
        assert_eq!(of(Match { path_prefix: text("/v1/users/"), ..Match::default() }), "v1-users");
        assert_eq!(of(Match { path_regex: text("^/v[0-9]+/"), ..Match::default() }), "v-0-9");
        let long = Match { path: text(&format!("/{}", "é/a".repeat(500))), ..Match::default() };
        assert_eq!(of(long).len(), 128);
        let mut whole = Match {
            host: vec![Some(String::from("*.Example.com").into())],
            path_prefix: text("/apiA"),
            method: text("GET"),
            headers: [("x-canary".to_owned(), HeaderValues::One("1".to_owned()))].into(),
            ..Match::default()
        };
        assert_eq!(of(whole.clone()), "GET-*.example.com-apiA-x-canary");
        whole.host.push(Some(String::from("example.org").into()));
        whole.path_prefix.extend(text("/apiB"));
        assert_eq!(of(whole), "GET-*.example.com-apiA-x-canary", "others may join");
    }
}
