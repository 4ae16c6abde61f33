//! Selects the routes that must also match encoded spellings of their paths, such as `/admin%2Fa`.
//!
//! tidegate's ambiguity check rejects a request if decoding its slashes would select a protected route.
//! The ambiguity check decodes no other escapes, and knows nothing about redirects or the kept
//! nginx's restrictions.

use serde_json::Value;

use crate::directive::Directive;
use crate::matcher::Pattern;
use crate::output::Output;
use crate::route::{Route, has_capture};
use crate::spellings;

/// Marks the routes whose encoded spellings would otherwise skip a restriction, or the operator's later
/// edits. `nginx` has the settings of a route to nginx, if nginx can keep the server. `restricted` lists
/// the locations that may reject requests.
pub(super) fn mark(
    routes: &mut [Route],
    restricted: &[&Pattern],
    nginx: Option<&Value>,
    server: &Directive,
    output: &mut Output,
) {
    let has_kept = routes.iter().any(|route| route.is_kept(nginx));
    // The later paths whose restrictions the ambiguity check does not know.
    let mut unchecked: Vec<Pattern> = Vec::new();
    for index in (0..routes.len()).rev() {
        let (earlier, later) = routes.split_at_mut(index + 1);
        let route = &mut earlier[index];
        let path = &route.matcher.path;
        let is_restricted =
            route.is_protected() || hides_paths(route) || restricted.contains(&path);
        if route.is_direct(nginx)
            && unchecked.iter().any(|other| !other.excludes(path))
            && spellings::can_match_empty_segment(path)
        {
            leave_wildcard_to_nginx(route, nginx, server, output);
        }
        if needs_spellings(route, later, nginx, has_kept) {
            if has_kept || route.is_protected() || spellings::can_match_escape(&route.matcher.path)
            {
                widen_if_inexact(route, nginx, server, output);
            }
            route.settings[spellings::MARK] = true.into();
        }
        if hides_paths(route) || (is_restricted && route.is_kept(nginx)) {
            unchecked.push(route.matcher.path.clone());
        }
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

/// Lets nginx select the location for a direct route that can match a segment which nginx removes. For
/// example, `^/a/[^/]+/b` also matches `/a/.%2Fb`, which is `/a/b` to nginx.
fn leave_wildcard_to_nginx(
    route: &mut Route,
    nginx: Option<&Value>,
    server: &Directive,
    output: &mut Output,
) {
    let cause = format!(
        "`{}` can match an empty or `.` segment next to `%2F`, and so bypass the restriction or \
         redirect of another location",
        route.matcher.path.to_regex()
    );
    match nginx {
        // gRPC needs HTTP/2, which the loopback listeners do not offer.
        Some(nginx) if route.settings["http"]["backend_protocol"] != "h2" => {
            output.note(server.finding(format_args!("{cause}; nginx keeps serving its requests")));
            *route = Route::new(route.matcher.clone(), nginx.clone(), &server.position);
        }
        _ => output.report(server.finding(format_args!(
            "{cause}; replace its wildcards with a class such as `[\\w-]+`, unless the backend may \
             receive that location's requests"
        ))),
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
    } else if route.is_direct(nginx) {
        let is_too_wide = spellings::can_match_escape(path);
        rivals.any(|other| {
            let is_stricter = other.is_protected() || hides_paths(other);
            other.is_kept(nginx) || (has_kept && is_marked(other)) || (is_too_wide && is_stricter)
        })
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

/// Whether `route` redirects to a page that does not depend on the path, such as a login page. Other
/// redirects only move their pages.
fn hides_paths(route: &Route) -> bool {
    let Some(target) = route.settings["redirect"]["to"].as_str() else { return false };
    let page = target.split('?').next().unwrap_or_default();
    !page.contains("{path}") && !has_capture(page)
}

/// Whether some spelling of a path can fail to match `path`.
fn has_spellings(path: &Pattern) -> bool {
    *path != Pattern::Any && !path.is_catch_all_regex()
}

fn is_marked(route: &Route) -> bool {
    route.settings[spellings::MARK] == true
}
