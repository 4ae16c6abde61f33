//! The protections that a route must not drop without saying so, and the keys that say so.

use tidegate_proxy::plan::http_plan::{PathMatch, RouteAction, RoutePlan};

/// A protection that decides who may send a request.
pub(super) struct Barrier {
    /// The name from `Protections::all_missing_from`.
    pub(super) name: &'static str,
    /// A route that has one of these keys has made its own decision. Errors refer to the first key,
    /// so that the importer can write that key.
    pub(super) stated_by: &'static [&'static str],
    /// Like `stated_by`, for a site. A site that only blocks some clients admits all others, which
    /// may be unintended.
    pub(super) stated_in_site_by: &'static [&'static str],
    pub(super) opt_out: &'static str,
}

const AUTH: Barrier = Barrier {
    name: "`auth`",
    stated_by: &["auth"],
    stated_in_site_by: &["auth"],
    opt_out: "auth: { enabled: false }",
};
const ACCESS: Barrier = Barrier {
    name: "`access`",
    stated_by: &["access", "match.client"],
    stated_in_site_by: &["access.allow", "match.client"],
    opt_out: r#"access: { allow: ["0.0.0.0/0", "::/0"] }"#,
};
/// A fixed 401, 403 or 404 acts like an access list that denies every client.
pub(super) const DENIAL: Barrier = Barrier { name: "`respond`", ..ACCESS };

static BARRIERS: [Barrier; 5] = [
    AUTH,
    Barrier {
        name: "`require_claims`",
        stated_by: &["auth", "require_claims"],
        stated_in_site_by: &["auth", "require_claims"],
        ..AUTH
    },
    ACCESS,
    Barrier {
        name: "`authorization`",
        stated_by: &["authorization"],
        stated_in_site_by: &["authorization"],
        opt_out: "authorization: { default: allow }",
    },
    DENIAL,
];

/// Whether the protection `name` of `route` is a barrier.
pub(in crate::validate) fn is_barrier(name: &str, route: &RoutePlan) -> bool {
    find_barrier(name, route).is_some()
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

/// Whether a route redirects to the same path, which the route that serves it can still protect.
pub(super) fn keeps_path(route: &RoutePlan) -> bool {
    only_adds_slash(route)
        || matches!(&route.action, RouteAction::Redirect { to, .. } if to.contains("{path}"))
}

pub(super) fn find_barrier(name: &str, route: &RoutePlan) -> Option<&'static Barrier> {
    // Other error statuses stand for a page that is gone or under maintenance, and hide nothing.
    if name == DENIAL.name && !is_denial(route) {
        return None;
    }
    BARRIERS.iter().find(|barrier| barrier.name == name)
}

pub(super) fn is_denial(route: &RoutePlan) -> bool {
    matches!(route.action, RouteAction::Respond { status: 401 | 403 | 404, .. })
}
