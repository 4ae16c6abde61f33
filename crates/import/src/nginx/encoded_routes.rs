//! Selects the routes that must also match encoded spellings of their paths, such as `/admin%2Fa`.
//!
//! tidegate's ambiguity check rejects a request if decoding its slashes would select a protected route.
//! That check decodes no other escapes, and knows nothing about redirects or the kept nginx's
//! restrictions.

use serde_json::{Value, json};

use crate::directive::Directive;
use crate::matcher::{Matcher, Pattern};
use crate::output::Output;
use crate::route::Route;
use crate::{spellings, yaml};

const EMPTY_SEGMENTS: &str = "a path with an empty or `.` segment next to `%2F`, such as `/a/%2Fb`, \
    can get 400, because it could bypass a kept location; delete the `empty-segments` routes to allow it";

/// Marks the routes whose encoded spellings would otherwise skip a restriction, or the operator's later
/// edits. `nginx` has the settings of a route to nginx, if nginx can keep the server.
pub(super) fn mark(
    routes: &mut [Route],
    nginx: Option<&Value>,
    server: &Directive,
    output: &mut Output,
) {
    let has_kept = routes.iter().any(|route| route.is_kept(nginx));
    for index in (0..routes.len()).rev() {
        if !needs_spellings(&routes[index], &routes[index + 1..], nginx, has_kept) {
            continue;
        }
        let route = &mut routes[index];
        if has_kept || route.is_protected() {
            widen_if_inexact(route, nginx, server, output);
        }
        route.settings[spellings::MARK] = true.into();
    }
    // `check` accepts an exception to a protected route only if that route matches all its spellings.
    for index in 0..routes.len() {
        let route = &routes[index];
        let is_exception =
            |other: &Route| is_marked(other) && route.matcher.path.covers(&other.matcher.path);
        if route.is_protected()
            && has_spellings(&route.matcher.path)
            && routes[..index].iter().any(is_exception)
        {
            routes[index].settings[spellings::MARK] = true.into();
        }
    }
}

/// Rejects the paths that match a direct route only because of a segment that nginx removes, if they
/// could belong to one of the `restricted` locations in nginx. For example, `^/a/[^/]+/b` also matches
/// `/a/.%2Fb`, which is `/a/b` to nginx.
pub(super) fn reject_empty_segments(
    routes: &mut Vec<Route>,
    restricted: &[&Pattern],
    nginx: Option<&Value>,
    server: &Directive,
    output: &mut Output,
) {
    let mut rejections: Vec<(usize, Pattern)> = Vec::new();
    for (index, route) in routes.iter().enumerate() {
        let path = &route.matcher.path;
        if !route.is_direct(nginx) || !spellings::can_match_empty_segment(path) {
            continue;
        }
        for rival in routes[index + 1..].iter().filter(|rival| rival.is_kept(nginx)) {
            let other = &rival.matcher.path;
            if restricted.contains(&other) && !other.excludes(path) {
                let pattern = spellings::with_empty_segment(path.shared_start(other));
                if rejections.iter().all(|(_, known)| *known != pattern) {
                    rejections.push((index, pattern));
                }
            }
        }
    }
    for (index, pattern) in rejections.into_iter().rev() {
        output.note(server.finding(EMPTY_SEGMENTS));
        let mut settings = json!({ "name": "empty-segments", "respond": 400 });
        settings[yaml::COMMENT] = "These paths could bypass a location of the kept nginx.".into();
        routes.insert(index, Route { matcher: Matcher::path(pattern), settings });
    }
}

/// Whether an encoded spelling of `route` could reach the wrong one of the `later` routes, or the reverse.
fn needs_spellings(route: &Route, later: &[Route], nginx: Option<&Value>, has_kept: bool) -> bool {
    let path = &route.matcher.path;
    if !has_spellings(path) {
        return false;
    }
    // The ambiguity check covers all spellings of an exact path.
    let is_exact = matches!(path, Pattern::Exact(_));
    if route.is_protected() && !is_exact && (has_kept || spellings::misses_escapes(path)) {
        return true;
    }
    let mut rivals = later.iter().filter(|other| !other.matcher.path.excludes(path));
    if route.is_kept(nginx) {
        // Routes to nginx count too, because the operator can give them a backend after the import.
        rivals.next().is_some()
    } else if route.is_direct(nginx) && has_kept {
        rivals.any(|other| other.is_kept(nginx) || is_marked(other))
    } else if route.is_direct(nginx) {
        let is_too_wide = spellings::splits_escapes(path);
        rivals.any(|other| other.is_kept(nginx) || (is_too_wide && other.is_protected()))
    } else if route.is_protected() {
        false
    } else {
        // A redirect or a fixed page can hide paths of the backend. For an exact path, it usually stands
        // for a moved page, of which a site can have hundreds, unless it leads to the home page.
        let can_hide = !is_exact || route.settings["redirect"]["to"] == "/";
        can_hide
            && route.matcher.methods.is_empty()
            && rivals.any(|other| other.is_direct(nginx) || (!is_exact && other.is_kept(nginx)))
    }
}

/// Gives `route` a wider pattern if its spellings cannot be matched exactly. The wider route also takes
/// requests from later routes, which may be stricter, so only nginx may forward them.
fn widen_if_inexact(
    route: &mut Route,
    nginx: Option<&Value>,
    server: &Directive,
    output: &mut Output,
) {
    let Some(wider) = spellings::widen_if_inexact(&route.matcher.path) else { return };
    let cause = format!(
        "the word boundaries in `{}` cannot be matched in encoded paths",
        route.matcher.path.to_regex()
    );
    route.matcher.path = wider;
    if let Some(nginx) = nginx {
        output.note(server.finding(format_args!(
            "{cause}, so nginx receives all requests that match without them; these requests skip \
             your edits of other routes"
        )));
        *route = Route::new(route.matcher.clone(), nginx.clone(), &server.position);
    } else {
        let finding = server.finding(format_args!(
            "{cause}, so the route takes all requests that match without them; write a literal \
             separator such as `/` instead, or import with `--keep-nginx FILE`"
        ));
        output.close_existing(&mut route.settings, finding);
    }
}

/// Whether some spelling of a path can fail to match `path`.
fn has_spellings(path: &Pattern) -> bool {
    *path != Pattern::Any && !path.is_catch_all_regex()
}

fn is_marked(route: &Route) -> bool {
    route.settings[spellings::MARK] == true
}
