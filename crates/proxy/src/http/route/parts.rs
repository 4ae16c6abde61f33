//! The stateful objects from which a route is built.

use std::sync::Arc;

use tidegate_base::common::RuleName;
use tidegate_http::RequestStats;
use tidegate_http::balancing::sticky_cookie::CookieKeys;
use tidegate_limits::request_limits::RequestLimit;
use tidegate_limits::{ClientPacers, ConnectionCaps};

use crate::http::auth::Authenticator;
use crate::mirror_budget::MirrorBudget;
use crate::otlp::SecretValues;
use crate::plan::UpstreamGroups;
use crate::plan::http_plan::MirrorPlan;
use crate::stats::mirror::MirrorStats;
use crate::upstream::Pool;

/// The objects that a route needs besides its plan. They can persist across reloads.
#[derive(Clone, Default)]
pub struct RouteParts {
    /// The pool of each group, in the order of the plan. Empty if the route does not forward.
    pub pools: Vec<Arc<Pool>>,
    /// The groups of a rule's default backends, which have no route in the plan.
    pub default_groups: Option<UpstreamGroups>,
    /// `rule/route`, or `rule` for the default backends. Sticky cookies are bound to it, so they stay
    /// valid when the backends move into an upstream. Defaults to the key of the first pool. A nested
    /// route that inherits its action has the name of its parent here.
    pub full_name: Option<RuleName>,
    /// The rate limits of the route, of its parent and of its rule.
    pub limits: Vec<Arc<RequestLimit>>,
    /// The limits on concurrent requests.
    pub caps: Option<Arc<ConnectionCaps>>,
    /// The bandwidth limit per client, in addition to the rule's.
    pub client_pacers: Option<Arc<ClientPacers>>,
    /// The `caps` of the parent route.
    pub parent_caps: Option<Arc<ConnectionCaps>>,
    /// The `client_pacers` of the parent route.
    pub parent_pacers: Option<Arc<ClientPacers>>,
    /// The authenticator. If the plan has `auth` and this is `None`, every request is rejected.
    pub auth: Option<Arc<Authenticator>>,
    /// The request counters. They persist across reloads as long as the route keeps its name.
    pub stats: Arc<RequestStats>,
    /// The keys for sticky cookies.
    pub cookie_keys: Arc<CookieKeys>,
    /// The mirror, if the route has one.
    pub mirror: Option<Arc<RouteMirror>>,
}

/// The running state of a route's `mirror`.
pub struct RouteMirror {
    /// The settings.
    pub plan: MirrorPlan,
    /// The backends that receive the copies.
    pub pool: Arc<Pool>,
    /// The counters. They persist across reloads as long as the route keeps its name and a mirror.
    pub stats: Arc<MirrorStats>,
    /// The limits that all mirrors of the node share.
    pub budget: Arc<MirrorBudget>,
    /// The secrets of the route's configuration. A reload can rotate them while a copy is pending, so
    /// they cannot come from the current snapshot.
    pub secrets: SecretValues,
}

impl RouteParts {
    /// The pools of the groups, followed by the mirror's pool.
    pub(crate) fn all_pools(&self) -> impl Iterator<Item = &Arc<Pool>> {
        self.pools.iter().chain(self.mirror.iter().map(|mirror| &mirror.pool))
    }
}
