//! Warnings for a route below a protected path that drops the protection without saying so.

use std::collections::HashSet;

use tidegate_http::route::{MatchPlan, exceptions};
use tidegate_proxy::http::Protections;
use tidegate_proxy::plan::http_plan::{HttpPlan, PathMatch, RouteAction, RoutePlan};

use super::{Diagnostics, RouteRecord};
use crate::error::quote;

/// A protection that a route can state explicitly.
pub(super) struct Barrier {
    /// The name from [`Protections::all_missing_from`].
    pub(super) name: &'static str,
    /// A route that has one of these keys has made its own decision.
    pub(super) stated_by: &'static [&'static str],
    /// Like `stated_by`, for a site. A site that only blocks some clients admits all others, which
    /// may be unintended.
    pub(super) stated_in_site_by: &'static [&'static str],
    pub(super) opt_out: &'static str,
}

pub(super) static BARRIERS: [Barrier; 4] = [
    Barrier {
        name: "`auth`",
        stated_by: &["auth"],
        stated_in_site_by: &["auth"],
        opt_out: "auth: { enabled: false }",
    },
    Barrier {
        name: "`require_claims`",
        stated_by: &["auth", "require_claims"],
        stated_in_site_by: &["auth", "require_claims"],
        opt_out: "auth: { enabled: false }",
    },
    Barrier {
        name: "`access`",
        stated_by: &["access", "match.client"],
        stated_in_site_by: &["access.allow", "match.client"],
        opt_out: r#"access: { allow: ["0.0.0.0/0", "::/0"] }"#,
    },
    Barrier {
        name: "`authorization`",
        stated_by: &["authorization"],
        stated_in_site_by: &["authorization"],
        opt_out: "authorization: { default: allow }",
    },
];

/// Warns at most once per route. `route_indexes` has the route of each of the `plans`.
pub(super) fn check(
    http: &HttpPlan,
    routes: &[RouteRecord<'_>],
    plans: &[MatchPlan],
    route_indexes: &[usize],
    diagnostics: &mut Diagnostics<'_>,
) {
    let barriers = http.routes.iter().map(|r| Protections::barriers_of(r, http.parent_of(r)));
    let (barriers, positions) = (Vec::from_iter(barriers), diagnostics.positions);
    let dropped = |exception: usize, protected: usize| {
        let (exception, protected) = (route_indexes[exception], route_indexes[protected]);
        let levels = [Some(exception), deciding_parent(http, exception, protected)];
        let has_key = |key: &&str| {
            levels.iter().flatten().any(|&i| positions.has(&format!("{}.{key}", routes[i].path)))
        };
        barriers[protected]
            .all_missing_from(&barriers[exception])
            .filter_map(|name| BARRIERS.iter().find(|barrier| barrier.name == name))
            .find(|barrier| !barrier.stated_by.iter().any(has_key))
    };
    let is_protected = |plan: usize| !barriers[route_indexes[plan]].is_empty();
    let mut warned = HashSet::new();
    for (exception, protected) in exceptions(plans, is_protected, |a, b| dropped(a, b).is_some()) {
        let Some(Barrier { name, opt_out, .. }) = dropped(exception, protected) else { continue };
        if !only_adds_slash(&http.routes[route_indexes[exception]])
            && warned.insert(route_indexes[exception])
        {
            let message = format!(
                "{} is below {}, but does not inherit the {name} of {}",
                quote(&plans[exception].label()),
                quote(&plans[protected].label()),
                routes[route_indexes[protected]].label()
            );
            let hint = format!("copy that setting here, or write `{opt_out}` for a public route");
            diagnostics.warn(&routes[route_indexes[exception]].path, message, hint);
        }
    }
}

/// Whether a route redirects `/app` to `/app/`, and so exposes nothing.
pub(super) fn only_adds_slash(route: &RoutePlan) -> bool {
    match (&route.matches.paths[..], &route.action) {
        ([PathMatch::Exact(path)], RouteAction::Redirect { to, .. }) => {
            to.strip_suffix("/{query}") == Some(path.as_str())
        }
        _ => false,
    }
}

/// The parent of the route `exception`, if its settings can be meant as an exception to `protected`.
/// The settings of a whole site or of a common parent cannot.
fn deciding_parent(http: &HttpPlan, exception: usize, protected: usize) -> Option<usize> {
    let parent = http.routes[exception].parent?.index;
    let is_common = http.routes[protected].parent.is_some_and(|other| other.index == parent);
    (!is_common && !http.routes[parent].matches.paths.is_empty()).then_some(parent)
}
