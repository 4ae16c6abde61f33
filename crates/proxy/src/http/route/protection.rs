//! The protections that a route enforces. A request must not evade one by matching another route,
//! either with a spelling that its backend reads differently or because the routes overlap.
//!
//! A barrier is a protection that decides who may send a request. The other protections are limits,
//! which decide how often.

use std::net::IpAddr;
use std::sync::Arc;

use tidegate_base::common::LimitId;
use tidegate_limits::request_limits::RequestLimitPlan;
use tidegate_limits::{Access, AuthorizationPlan};

use super::inherited::InheritedLimits;
use crate::http::filter::FilterKind;
use crate::plan::auth_plan::{AuthMethod, AuthPlan};
use crate::plan::http_plan::{HttpPlan, RouteAction, RoutePlan};

/// The restrictions that a route enforces, and that another route of its rule may lack.
pub struct Protections(Vec<Protection>);

enum Protection {
    /// The route responds with an error status.
    Blocked,
    Access(Access),
    Auth(Arc<AuthPlan>),
    Authorization(AuthorizationPlan),
    /// The enforced limits that the route adds to those of its rule.
    RateLimits(Vec<LimitId>),
    /// A request takes this many tokens, which is more than one.
    Cost(u32),
    /// The route has its own `auto_ban` entries, which count no other route's responses.
    AutoBan,
}

impl Protections {
    /// The protections of each route of a rule.
    pub fn of_routes(plan: &HttpPlan) -> Vec<Self> {
        let inherited = InheritedLimits::new(plan);
        let of_route = |route: &RoutePlan| {
            let limits = plan.limits_of(route).into_iter();
            Protections::new(route, plan.parent_of(route), limits, &inherited)
        };
        plan.routes.iter().map(of_route).collect()
    }

    /// The protections that decide who may use the route of `plan`. Rate limits, costs and
    /// automatic bans are excluded.
    pub fn barriers_of(plan: &RoutePlan, parent: Option<&RoutePlan>) -> Self {
        let mut all =
            Protections::new(plan, parent, std::iter::empty(), &InheritedLimits::default());
        all.0.retain(Protection::is_barrier);
        all
    }

    /// The protections of the route of `plan`, to which these rate `limits` apply.
    pub(super) fn new<'l>(
        plan: &RoutePlan,
        parent: Option<&RoutePlan>,
        limits: impl Iterator<Item = &'l RequestLimitPlan>,
        rule: &InheritedLimits,
    ) -> Self {
        let enforced = limits.filter(|plan| !plan.limit.shadow);
        let enforced = Vec::from_iter(enforced.map(|plan| plan.limit.id));
        let mut all = Vec::new();
        match plan.action {
            RouteAction::Respond { status: 400.., .. } => all.push(Protection::Blocked),
            RouteAction::Respond { .. }
            | RouteAction::Redirect { .. }
            | RouteAction::Forward(_) => {}
        }
        for route in parent.into_iter().chain([plan]) {
            // The settings that declare a route public protect nothing.
            let policy = route.authorization.as_ref().filter(|policy| !policy.allows_everyone());
            all.extend(policy.cloned().map(Protection::Authorization));
        }
        for kind in FilterKind::ALL {
            match kind {
                FilterKind::Access => {
                    for route in parent.into_iter().chain([plan]) {
                        let list = &route.access;
                        if !list.allows_everyone() {
                            all.push(Protection::Access(list.clone()));
                        }
                    }
                }
                FilterKind::RateLimit => {
                    // A limit that applies to every route cannot be evaded.
                    let own = Vec::from_iter(
                        enforced.iter().copied().filter(|id| !rule.limit_ids.contains(id)),
                    );
                    if !own.is_empty() {
                        all.push(Protection::RateLimits(own));
                    }
                    if plan.quotas.cost > 1 && !enforced.is_empty() {
                        all.push(Protection::Cost(plan.quotas.cost));
                    }
                }
                FilterKind::Auth => all.extend(plan.options.auth.clone().map(Protection::Auth)),
                FilterKind::AutoBan => {
                    let has_own_ban = plan.options.auto_bans.len() > rule.auto_ban_count;
                    if has_own_ban {
                        all.push(Protection::AutoBan);
                    }
                }
                FilterKind::Concurrency
                | FilterKind::FairQueue
                | FilterKind::Sticky
                | FilterKind::Headers
                | FilterKind::ClientCert
                | FilterKind::RewriteResponses
                | FilterKind::Cache
                | FilterKind::Compression
                | FilterKind::Cors
                | FilterKind::AltSvc
                | FilterKind::Grpc => {}
            }
        }
        Protections(all)
    }

    /// Whether the route is unprotected.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The quoted key of a protection for which `other` has no counterpart. Each route counts
    /// its own requests, so any limit or `auto_ban` is the counterpart of another.
    pub fn missing_from(&self, other: &Protections) -> Option<&'static str> {
        self.all_missing_from(other).next()
    }

    /// Like [`Protections::missing_from`], but returns every such key.
    pub fn all_missing_from(&self, other: &Protections) -> impl Iterator<Item = &'static str> {
        let has_counterpart = move |required: &Protection| {
            other.0.iter().any(|other| match (other, required) {
                (Protection::RateLimits(_), Protection::RateLimits(_))
                | (Protection::AutoBan, Protection::AutoBan) => true,
                _ => other.implies(required),
            })
        };
        self.0.iter().filter(move |required| !has_counterpart(required)).map(Protection::key)
    }

    /// Whether `client` would bypass a restriction if the route with the `other` protections served it.
    pub(super) fn is_evaded(&self, other: &Protections, client: IpAddr) -> bool {
        self.0.iter().any(|required| required.is_evaded(other, client))
    }

    /// Like [`Protections::is_evaded`], but considers only barriers, and returns the quoted key of one.
    pub(super) fn evaded_barrier(
        &self,
        other: &Protections,
        client: IpAddr,
    ) -> Option<&'static str> {
        let mut barriers = self.0.iter().filter(|required| required.is_barrier());
        barriers.find(|required| required.is_evaded(other, client)).map(Protection::key)
    }

    /// Whether a barrier keeps the public out. An access list that only blocks some clients does not.
    pub(super) fn has_barrier(&self) -> bool {
        self.0.iter().any(|protection| match protection {
            Protection::Access(access) => access.is_allow_list(),
            other => other.is_barrier(),
        })
    }

    pub(super) fn is_blocking(&self) -> bool {
        self.0.iter().any(|protection| matches!(protection, Protection::Blocked))
    }
}

impl Protection {
    /// Whether the protection decides who may send requests, rather than how often.
    fn is_barrier(&self) -> bool {
        !matches!(self, Self::RateLimits(_) | Self::Cost(_) | Self::AutoBan)
    }

    /// Whether `client` would bypass this protection if a route with the `other` protections served
    /// its request.
    fn is_evaded(&self, other: &Protections, client: IpAddr) -> bool {
        match self {
            Self::Access(access) => !access.allows(client),
            Self::Auth(required) if required.exempt.contains(client) => false,
            Self::Auth(required) => !other.0.iter().any(|other| match other {
                Self::Auth(auth) => !auth.exempt.contains(client) && implies(auth, required),
                other => other.implies(self),
            }),
            _ => !other.0.iter().any(|other| other.implies(self)),
        }
    }

    /// Whether this protection enforces everything that the `required` one of another route does.
    fn implies(&self, required: &Protection) -> bool {
        match (self, required) {
            (Self::Blocked, _) => true,
            // A database update can change how two different lists relate.
            (Self::Access(access), Self::Access(required))
                if access.has_geo() || required.has_geo() =>
            {
                access == required
            }
            (Self::Access(access), Self::Access(required)) => {
                // A list's decision changes only at the boundaries of its networks.
                let mut addresses = access.boundaries().chain(required.boundaries());
                access == required || addresses.all(|ip| !access.allows(ip) || required.allows(ip))
            }
            (Self::Auth(auth), Self::Auth(required)) => {
                implies(auth, required) && required.exempt.always_covers(&auth.exempt)
            }
            (Self::Authorization(plan), Self::Authorization(required)) => plan == required,
            (Self::RateLimits(limits), Self::RateLimits(required)) => {
                required.iter().all(|limit| limits.contains(limit))
            }
            (Self::Cost(cost), Self::Cost(required)) => cost >= required,
            _ => false,
        }
    }

    fn key(&self) -> &'static str {
        match self {
            Self::Blocked => "`respond`",
            Self::Access(..) => "`access`",
            Self::Auth(auth) if auth.jwt().is_some_and(|jwt| !jwt.required_claims.is_empty()) => {
                "`require_claims`"
            }
            Self::Auth(_) => "`auth`",
            Self::Authorization(_) => "`authorization`",
            Self::RateLimits(_) => "`rate_limit`",
            Self::Cost(_) => "`cost`",
            Self::AutoBan => "`auto_ban`",
        }
    }
}

/// Whether `auth` admits only requests that `required` admits. The realm and `hide_credentials` do
/// not affect that, and the caller compares `exempt`.
fn implies(auth: &AuthPlan, required: &AuthPlan) -> bool {
    let has_same_users = match (&auth.by, &required.by) {
        (AuthMethod::Basic { file, .. }, AuthMethod::Basic { file: required, .. }) => {
            file.path == required.path
        }
        (AuthMethod::Jwt(plan), AuthMethod::Jwt(required)) => plan.implies(required),
        (method, required) => method == required,
    };
    has_same_users && (required.allow_preflight || !auth.allow_preflight)
}
