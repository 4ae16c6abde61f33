//! The backend paths that a route's `rewrite` can produce.
//!
//! A template cannot be inverted like a prefix replacement. The route's conditions are therefore
//! compiled a second time, with these backend paths in place of its public paths.

use std::net::IpAddr;

use regex::escape;
use tidegate_http::message::RequestHead;
use tidegate_http::rewriting::rewrite::{CAPTURE_MARK, Rewrite};
use tidegate_http::route::{Alternative, Alternatives, Reading, RoutedRequest, Router};
use tidegate_http::uri::path::PathMatching;

use crate::http::rule::matches::{match_plans, path_pattern};
use crate::http::rule::plan_error::HttpPlanError;
use crate::plan::http_plan::{PathMatch, RouteMatch, RoutePlan};

/// A path segment that no route names.
pub(super) const ARBITRARY_PAGE: &str = "anypage";
/// Replaces a capture group whose own expression cannot be reused.
const ANY_TEXT: &str = "(?s:.*)";

/// Matches the requests that a backend could have received through one route's `rewrite`.
pub(in crate::http) struct RewriteTargets {
    /// The index of the route.
    pub(in crate::http) index: usize,
    /// Samples of the route's public paths, if a `block` entry may reject them.
    pub(in crate::http) blocked_samples: Vec<String>,
    router: Router,
    alternatives: Alternatives,
}

impl RewriteTargets {
    /// Combines the backend `paths`, which must not be empty, with the other conditions of the route
    /// of `plan`.
    pub(super) fn new(
        index: usize,
        plan: &RoutePlan,
        paths: Vec<PathMatch>,
        blocked_samples: Vec<String>,
    ) -> Result<Self, HttpPlanError> {
        let matches = RouteMatch { paths, ..plan.matches.clone() };
        let plans = match_plans(&matches, plan.options.path_matching)?;
        let plans = Vec::from_iter(plans.into_iter().map(|plan| (index, plan)));
        let router = Router::from_indexed(plans.iter().cloned())?;
        Ok(RewriteTargets {
            index,
            blocked_samples,
            router,
            alternatives: Alternatives::new(&plans, true),
        })
    }

    /// Whether the route can produce this request, which has the backend's `path`.
    pub(in crate::http) fn contains(
        &self,
        head: &RequestHead<'_>,
        path: &str,
        client: &IpAddr,
    ) -> bool {
        self.router.find_from(head, path, client).is_some()
    }

    /// Calls `visit` for each reading of the backend's `request` that the route can produce. Returns
    /// `None` if the readings cannot be listed.
    pub(in crate::http) fn visit(
        &self,
        request: &RoutedRequest<'_>,
        mut visit: impl FnMut(&Reading<'_>),
    ) -> Option<()> {
        let (head, path) = (request.head, request.normalized_path);
        let alternative = Alternative::Route(self.index);
        if self.contains(head, path, &request.origin.client) {
            visit(&Reading { head, path, alternative });
        }
        self.alternatives.visit(&self.router, request, &mut |reading| {
            if reading.alternative == alternative {
                visit(reading);
            }
        })
    }
}

/// The backend paths into which `rewrite` turns the paths that match `pattern`. Returns `None` if the
/// template writes a query, which then selects the resource, or uses `{path}` with a regex.
///
/// If no valid pattern describes exactly these paths, the result matches more paths. That happens if
/// the template repeats a named group, for example.
pub(super) fn target_pattern(
    rewrite: &Rewrite,
    pattern: &PathMatch,
    matching: PathMatching,
) -> Option<PathMatch> {
    // Group 0 stands for the part of the path that the pattern does not spell out.
    let path = match pattern {
        PathMatch::Exact(path) => path.clone(),
        PathMatch::Prefix(path) => format!("{}/{CAPTURE_MARK}0", path.trim_end_matches('/')),
        PathMatch::Regex(_) => format!("/{CAPTURE_MARK}0"),
    };
    let target = rewrite.with_marked_captures(&path).filter(|target| target.query.is_none())?;
    let mut pieces = target.path.split(CAPTURE_MARK);
    let start = pieces.next()?;
    let mut groups = Vec::new();
    for piece in pieces {
        let (number, literal) = piece.split_at_checked(1)?;
        let group = match pattern {
            PathMatch::Regex(_) if number == "0" => return None,
            PathMatch::Regex(text) => group_source(text, number.parse().ok()?).unwrap_or(ANY_TEXT),
            PathMatch::Exact(_) | PathMatch::Prefix(_) => "(.*)",
        };
        groups.push((group, literal));
    }
    let precise = match groups[..] {
        [] => PathMatch::Exact(start.to_owned()),
        [("(.*)" | "(.+)", "")] if start.ends_with('/') => PathMatch::Prefix(start.to_owned()),
        _ => PathMatch::Regex(join(start, &groups)),
    };
    if path_pattern(&precise, matching).is_ok() {
        return Some(precise);
    }
    for (group, _) in &mut groups {
        *group = ANY_TEXT;
    }
    Some(PathMatch::Regex(join(start, &groups)))
}

/// Whether the paths of a [`target_pattern`] have a fixed start other than `/`.
pub(super) fn has_fixed_start(target: &PathMatch) -> bool {
    match target {
        PathMatch::Exact(path) | PathMatch::Prefix(path) => path != "/",
        PathMatch::Regex(text) => !text.trim_start_matches(['^', '/']).starts_with('('),
    }
}

/// The regex for the literal `start`, followed by each group and the literal after it.
fn join(start: &str, groups: &[(&str, &str)]) -> String {
    let mut regex = format!("^{}", escape(start));
    for (group, literal) in groups {
        // A rewrite merges repeated slashes.
        if group.starts_with("(/") && regex.ends_with('/') {
            regex.pop();
        }
        regex.push_str(group);
        regex.push_str(&escape(literal));
    }
    regex + "$"
}

/// The text of capture group `number` of `regex`, with its parentheses and any `?` after them.
fn group_source(regex: &str, number: usize) -> Option<&str> {
    let (mut count, mut is_in_class) = (0, false);
    // The start of each unclosed group, and whether it is the wanted one.
    let mut open = Vec::new();
    let mut bytes = regex.bytes().enumerate();
    while let Some((offset, byte)) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'[' => is_in_class = true,
            b']' => is_in_class = false,
            b'(' if !is_in_class => {
                let rest = &regex[offset + 1..];
                let captures =
                    !rest.starts_with('?') || rest.starts_with("?<") || rest.starts_with("?P<");
                count += usize::from(captures);
                open.push((offset, captures && count == number));
            }
            b')' if !is_in_class => {
                let (start, is_wanted) = open.pop()?;
                if is_wanted {
                    let is_optional = regex[offset + 1..].starts_with('?');
                    return Some(&regex[start..=offset + usize::from(is_optional)]);
                }
            }
            _ => {}
        }
    }
    None
}
