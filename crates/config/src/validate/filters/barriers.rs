//! The protections that a route must not drop without saying so, and the keys that say so.

use std::collections::HashSet;

use tidegate_limits::Access;
use tidegate_proxy::plan::http_plan::{PathMatch, RouteAction, RoutePlan};

/// A protection that decides who may send a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Barrier {
    /// The name from `Protections::all_missing_from`.
    pub(super) name: &'static str,
    /// The key that errors refer to, so that the importer can write it.
    pub(super) key: &'static str,
    /// A route that has one of these keys has made its own decision.
    pub(super) stated_by: &'static [&'static str],
    /// The part of a hint that explains how to state an exception.
    pub(super) opt_out: &'static str,
}

pub(super) const AUTH: Barrier = Barrier {
    name: "`auth`",
    key: "auth",
    stated_by: &["auth"],
    opt_out: "if these requests are public, write `auth: { enabled: false }`",
};
/// Applies if the winning route accepts tokens with claims. Its `auth` does not decide about them.
pub(super) const CLAIMS: Barrier = Barrier {
    name: "`require_claims`",
    key: "require_claims",
    stated_by: &["require_claims"],
    opt_out: "a route for only these requests may require other claims or values instead",
};
/// A deny list admits all other clients, so it does not decide about an allow list.
pub(super) const ACCESS: Barrier = Barrier {
    name: "`access`",
    key: "access",
    stated_by: &["access.allow", "match.client"],
    opt_out: r#"if these requests are public, add `access: { allow: ["0.0.0.0/0", "::/0"] }`"#,
};
/// Applies if the lost list only blocks some clients.
pub(super) const DENY_LIST: Barrier = Barrier { stated_by: &["access", "match.client"], ..ACCESS };
/// A fixed 401, 403 or 404 acts like an access list that denies every client.
pub(super) const DENIAL: Barrier = Barrier { name: "`respond`", ..ACCESS };
/// The [`Barrier::opt_out`] for a route that inherits an allow list, which it cannot widen.
pub(super) const REPEAT_ACCESS: &str =
    "if the `access` that this route inherits is sufficient, repeat it here";
/// Deny rules alone admit all other clients, so they do not decide about them.
pub(super) const AUTHORIZATION: Barrier = Barrier {
    name: "`authorization`",
    key: "authorization",
    stated_by: &["authorization.default"],
    opt_out: "if these requests are public, write `authorization: { default: allow }`",
};

const BARRIERS: [Barrier; 5] = [AUTH, CLAIMS, ACCESS, AUTHORIZATION, DENIAL];

impl Barrier {
    /// Adapts an authentication barrier of `protected` to the authentication that `winner` has.
    pub(super) fn for_auth_of(self, winner: &RoutePlan, protected: &RoutePlan) -> Barrier {
        if (self != AUTH && self != CLAIMS) || lacks_claim(winner, protected) {
            return self;
        }
        let opt_out = match winner.options.auth {
            Some(_) => "if the `auth` that this route inherits is sufficient, repeat it here",
            None => AUTH.opt_out,
        };
        Barrier { name: self.name, opt_out, ..AUTH }
    }
}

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

pub(super) fn find_barrier(name: &str, route: &RoutePlan) -> Option<Barrier> {
    // Other error statuses stand for a page that is gone or under maintenance, and hide nothing.
    if name == DENIAL.name && !is_denial(route) {
        return None;
    }
    BARRIERS.into_iter().find(|barrier| barrier.name == name)
}

pub(super) fn is_denial(route: &RoutePlan) -> bool {
    match route.action {
        RouteAction::Respond { status: 401 | 403, .. } => true,
        RouteAction::Respond { status: 404, .. } => !is_for_public_files(route),
        _ => false,
    }
}

/// Whether `access` admits every client that it does not name.
pub(super) fn is_open_by_default(access: &Access) -> bool {
    !access.is_allow_list() && access.boundaries().any(|ip| ip.is_ipv4() && access.allows(ip))
}

/// Whether the allow list of `access` has every IPv4 address, in any number of networks.
pub(super) fn lists_everyone(access: &Access) -> bool {
    let [allow, _] = access.sets();
    allow.boundaries().all(|ip| ip.is_ipv6() || allow.longest_prefix(ip).is_some())
}

/// Whether a route gives no client more than its own fixed response or redirect.
pub(super) fn exposes_nothing(route: &RoutePlan) -> bool {
    denies_everyone(&route.access) || !matches!(route.action, RouteAction::Forward(_))
}

pub(super) fn denies_everyone(access: &Access) -> bool {
    !access.has_geo() && access.boundaries().all(|ip| !access.allows(ip))
}

/// Whether both routes list the same backend.
pub(super) fn share_backend(route: &RoutePlan, other: &RoutePlan) -> bool {
    let [addresses, others] = [route, other].map(|route| {
        let backends = route.action.groups().iter().flat_map(|group| &group.pool.backends);
        backends.map(|backend| &backend.address).collect::<HashSet<_>>()
    });
    !addresses.is_disjoint(&others)
}

/// Whether a route matches only files that browsers and crawlers request from every site.
fn is_for_public_files(route: &RoutePlan) -> bool {
    let is_public = |path: &PathMatch| match path {
        PathMatch::Exact(path) | PathMatch::Prefix(path) => {
            ["/favicon.ico", "/robots.txt", "/sitemap.xml"].contains(&path.as_str())
        }
        PathMatch::Regex(_) => false,
    };
    !route.matches.paths.is_empty() && route.matches.paths.iter().all(is_public)
}

/// Whether both routes accept tokens, and `protected` requires a claim that `winner` does not.
fn lacks_claim(winner: &RoutePlan, protected: &RoutePlan) -> bool {
    let [Some(own), Some(other)] =
        [winner, protected].map(|route| route.options.auth.as_ref().and_then(|auth| auth.jwt()))
    else {
        return false;
    };
    other.required_claims.iter().any(|claim| !own.required_claims.contains(claim))
}
