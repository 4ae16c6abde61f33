//! Finds the routes through which the original lets clients reach a protected path under another
//! name, such as `/app/admin` for `/admin`. By default, tidegate rejects such requests as ambiguous.

use serde_json::Value;

use crate::matcher::{Matcher, Pattern};
use crate::route::Route;

/// Sets `reject_ambiguous: false` on each such route. The first match among the `routes` wins.
pub(crate) fn keep_open(routes: &mut [Route]) {
    let mappings = Vec::from_iter(routes.iter().map(Mapping::of));
    if mappings.iter().flatten().all(|mapping| mapping.public == mapping.backend) {
        return;
    }
    let protected = routes.iter().filter(|route| is_protected(&route.settings));
    let open = Vec::from_iter(protected.flat_map(|route| aliases_of(route, routes, &mappings)));
    for index in open {
        allow_ambiguous(&mut routes[index].settings);
    }
}

pub(crate) fn allow_ambiguous(settings: &mut Value) {
    settings["http"]["reject_ambiguous"] = false.into();
}

/// The start of a route's paths, as clients and as backends see it.
struct Mapping<'a> {
    public: &'a str,
    backend: &'a str,
}

impl Mapping<'_> {
    /// Returns `None` if the route forwards nothing, or changes more than the start of a path.
    fn of(route: &Route) -> Option<Mapping<'_>> {
        let text = |key: &str| route.settings[key].as_str();
        text("upstream")?;
        let (public, backend) = match text("rewrite") {
            Some(rewrite) => (route.matcher.path.start().0, rewrite.strip_suffix("{1}")?),
            None => (text("strip_prefix").unwrap_or(""), text("rewrite_prefix").unwrap_or("")),
        };
        Some(Mapping {
            public: public.trim_end_matches('/'),
            backend: backend.trim_end_matches('/'),
        })
    }

    fn backend_path(&self, path: &str) -> Option<String> {
        Some(format!("{}{}", self.backend, path.strip_prefix(self.public)?))
    }

    fn public_path(&self, path: &str) -> Option<String> {
        let rest = path.strip_prefix(self.backend).filter(|rest| rest.starts_with('/'))?;
        Some(format!("{}{rest}", self.public))
    }
}

/// The indexes of the routes that forward another path to the resource that `protected` guards.
fn aliases_of(protected: &Route, routes: &[Route], mappings: &[Option<Mapping<'_>>]) -> Vec<usize> {
    let path = protected.matcher.path.start().0;
    // A fixed error hides the backend that would otherwise get its requests.
    let forwarding = |path: &str| {
        routes.iter().position(|route| {
            route.settings["upstream"].is_string() && route.matcher.path.matches(path)
        })
    };
    let Some(owner) = forwarding(path) else { return Vec::new() };
    let Some(target) = mappings[owner].as_ref().and_then(|mapping| mapping.backend_path(path))
    else {
        return Vec::new();
    };
    let is_alias = |&index: &usize| {
        let Some(alias) = mappings[index].as_ref().and_then(|mapping| mapping.public_path(&target))
        else {
            return false;
        };
        let route = &routes[index];
        // A route publishes the path that it names, also with the ambiguity check.
        alias != path
            && alias.trim_end_matches('/') != route.matcher.path.start().0.trim_end_matches('/')
            && route.matcher.path.matches(&alias)
            && !matches!(route.matcher.path, Pattern::Exact(_))
            && destination(route) == destination(&routes[owner])
            && lacks_protection(&route.settings, &protected.settings)
            && !routes[..index].iter().any(|earlier| takes_all(earlier, &alias))
    };
    (0..routes.len()).filter(is_alias).collect()
}

/// The upstream of `route`, and the `Host` that it sets. Like `RoutePlan::backend_host`, this ignores a
/// value that only repeats the client's host name.
fn destination(route: &Route) -> (&Value, Option<&str>) {
    let host = route.settings["request_headers"]["set"]["Host"].as_str();
    let host = host.filter(|host| host.split(':').next() != Some("{host}"));
    (&route.settings["upstream"], host)
}

/// Whether `route` gets every request for `path`.
fn takes_all(route: &Route, path: &str) -> bool {
    route.matcher.covers(&Matcher::path(Pattern::Exact(path.to_owned())))
}

fn is_protected(settings: &Value) -> bool {
    lacks_protection(&Value::Null, settings)
}

fn lacks_protection(settings: &Value, protected: &Value) -> bool {
    let respond = &protected["respond"];
    respond.as_u64().or(respond["status"].as_u64()).is_some_and(|status| status >= 400)
        || ["auth", "access"]
            .iter()
            .any(|key| !protected[key].is_null() && protected[key] != settings[key])
}
