//! Rewrites a list in which the first match wins, so that tidegate's priorities give the same result.
//!
//! String prefixes become regular expressions, which tidegate tries in file order. Where a later
//! route would still outrank an earlier one, a narrower copy of the earlier route takes the requests
//! that they share.

use serde_json::{Value, json};

use crate::matcher::{Matcher, Pattern};
use crate::route::Route;
use crate::{spellings, yaml};

/// Bounds the routes of one site, which are compared in pairs.
pub(crate) const MAX_ROUTES: usize = 2000;
/// tidegate's limit on `path_regex` conditions per host.
const MAX_REGEXES: usize = 100;
pub(crate) const TOO_MANY: &str = "the site needs more than 2,000 routes or 100 regular expressions; write its routes by hand with `path_prefix`";

/// Returns the routes with their `match`, or `None` if there are too many.
pub(crate) fn arrange(routes: &[Route]) -> Option<Vec<Value>> {
    let reversed = outrank_later_routes(routes)?;
    let mut arranged: Vec<Value> = Vec::new();
    let mut later_regexes: Vec<&Pattern> = Vec::new();
    let mut copies = Vec::new();
    for (index, route) in reversed.iter().enumerate() {
        let path = &route.matcher.path;
        let mut value = route.settings.clone();
        let has_spellings = yaml::remove(&mut value, spellings::MARK).is_some();
        declare_exception(&mut value, path, &reversed[..index]);
        // A protection stays in one route, because `check` compares each exception with one route.
        let needs_regex = has_spellings && route.is_protected();
        // A regular expression outranks every `path_prefix`, wherever it is in the file.
        if let Some(prefix) = segment_prefix(route, &reversed)
            && later_regexes.iter().all(|later| later.excludes(path))
            && !needs_regex
        {
            value["match"] = json!({ "path_prefix": prefix });
        } else {
            value["match"] = route.matcher.to_yaml();
            if matches!(path, Pattern::Prefix { .. } | Pattern::Regex(_)) {
                later_regexes.push(path);
            }
        }
        if has_spellings && let Some(copy) = add_spellings(&mut value, path) {
            copies.push(arranged.len());
            arranged.push(copy);
        }
        arranged.push(value);
    }
    if later_regexes.len() + copies.len() > MAX_REGEXES {
        reject_spellings(&mut arranged, &copies);
    }
    arranged.reverse();
    arranged.dedup_by(join_paths);
    (later_regexes.len() <= MAX_REGEXES).then_some(arranged)
}

/// Extends the `path_regex` of `route` to the encoded spellings of `path`. For a route with `path` or
/// `path_prefix`, it returns a copy that matches them. tidegate's ambiguity check keeps the copy from
/// bypassing a protection that is later added only to the original.
fn add_spellings(route: &mut Value, path: &Pattern) -> Option<Value> {
    if route["match"].get("path_regex").is_some() {
        route["name"] = path.to_regex().into();
        set_regex(route, spellings::all(path), path);
        return None;
    }
    let mut copy = route.clone();
    set_regex(&mut copy, spellings::others(path)?, path);
    copy["name"] = format!("{}-encoded", path.to_regex()).into();
    copy[yaml::COMMENT] = "The same location, spelled with encoded slashes.".into();
    Some(copy)
}

/// Makes `route` match `regex`, which has spellings of `path`.
fn set_regex(route: &mut Value, mut regex: String, path: &Pattern) {
    // `strip_prefix` would leave a prefix with an encoded slash in place.
    if let Some(prefix) = route["strip_prefix"].as_str()
        && *path == Pattern::path_prefix(&format!("{prefix}/"), false)
    {
        let rewrite = format!("{}/{{1}}", route["rewrite_prefix"].as_str().unwrap_or_default());
        yaml::merge(
            route,
            &json!({ "rewrite": rewrite, "strip_prefix": null, "rewrite_prefix": null }),
        );
        regex.push_str("(.*)");
    }
    let conditions = json!({ "path": null, "path_prefix": null, "path_regex": regex });
    yaml::merge(&mut route["match"], &conditions);
}

/// Replaces the `copies` among the `reversed` routes with a few routes that respond with 400.
fn reject_spellings(reversed: &mut Vec<Value>, copies: &[usize]) {
    /// Keeps each expression within tidegate's size limit.
    const COPIES_PER_REGEX: usize = 25;
    let copies: Vec<_> = copies.iter().rev().map(|&index| reversed.remove(index)).collect();
    for chunk in copies.chunks(COPIES_PER_REGEX) {
        let regexes: Vec<_> =
            chunk.iter().filter_map(|copy| copy["match"]["path_regex"].as_str()).collect();
        let mut route = json!({ "name": "encoded", "match": { "path_regex": regexes.join("|") }, "respond": 400 });
        route[yaml::COMMENT] = "Encoded slashes in the names of locations are rejected.".into();
        reversed.push(route);
    }
}

/// States that a route is public if it lies below one of the `later` routes that is protected.
/// `tidegate check` would otherwise warn that the protection may have been forgotten.
fn declare_exception(settings: &mut Value, path: &Pattern, later: &[Route]) {
    for (key, public) in [
        ("auth", json!({ "enabled": false })),
        ("access", json!({ "allow": ["0.0.0.0/0", "::/0"] })),
    ] {
        if settings[key].is_null()
            && later
                .iter()
                .any(|other| !other.settings[key].is_null() && other.matcher.path.covers(path))
        {
            settings[key] = public;
        }
    }
}

/// Makes each route win over the routes after it. Where tidegate would rank a later route higher, a
/// narrower copy of the earlier route takes the shared requests. Returns the reachable routes in
/// reverse order, or `None` if there are too many.
fn outrank_later_routes(routes: &[Route]) -> Option<Vec<Route>> {
    let mut later: Vec<Route> = Vec::new();
    for route in routes.iter().rev() {
        later.retain(|other| !route.matcher.covers(&other.matcher));
        let mut matchers = vec![route.matcher.clone()];
        for other in &later {
            if other.matcher.rank() > route.matcher.rank()
                && !route.matcher.excludes(&other.matcher)
                && let Some(shared) = route.matcher.narrowed(&other.matcher)
                && !matchers.contains(&shared)
            {
                matchers.push(shared);
            }
        }
        later.extend(
            matchers.into_iter().map(|matcher| Route { matcher, settings: route.settings.clone() }),
        );
        if later.len() > MAX_ROUTES {
            return None;
        }
    }
    Some(later)
}

/// Returns the `path_prefix` that can replace the route's string prefix, if there is one.
/// `path_prefix: /app` matches `/app/` and also `/app`, so another route must take `/app` itself.
fn segment_prefix<'a>(route: &'a Route, all: &[Route]) -> Option<&'a str> {
    let Pattern::Prefix { text, ignore_case: false } = &route.matcher.path else { return None };
    let prefix = text.strip_suffix('/')?;
    let bare = Matcher::path(Pattern::Exact(prefix.to_owned()));
    let tests_only_path = route.matcher == Matcher::path(route.matcher.path.clone());
    (tests_only_path && all.iter().any(|other| other.matcher == bare)).then_some(prefix)
}

/// Moves the path of `route` into `previous` if the routes differ in nothing else.
fn join_paths(route: &mut Value, previous: &mut Value) -> bool {
    for key in ["path", "path_regex"] {
        let (path, paths) = (route["match"].get(key).cloned(), previous["match"].get(key).cloned());
        let (Some(path), Some(paths)) = (path, paths) else { continue };
        let mut renamed = route.clone();
        renamed["match"][key] = paths.clone();
        if renamed == *previous {
            if !paths.is_array() {
                previous["match"][key] = json!([paths]);
            }
            yaml::push(&mut previous["match"][key], path);
            return true;
        }
    }
    false
}
