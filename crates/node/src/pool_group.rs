//! Groups the pools that serve the same clients, such as the backend groups of a route.

use std::collections::HashSet;
use std::iter::once;
use std::sync::Arc;

use tidegate_base::common::RuleName;
use tidegate_http::balancing::groups::any_group_available;
use tidegate_proxy::plan::http_plan::RoutePlan;
use tidegate_proxy::upstream::{BackendState, BackendStatus, Pool, PoolMemo, PoolPlan};
use tidegate_proxy::{RouteParts, Rule};

/// The pools of one route, or a single pool.
pub(crate) struct PoolGroup<'a> {
    /// `web`, `web/api` or `upstream:app`.
    pub(crate) name: &'a RuleName,
    /// The pools with their weights.
    pub(crate) pools: Vec<(u32, &'a Arc<Pool>)>,
}

impl<'a> PoolGroup<'a> {
    /// The pool groups of `rule`, of its routes and of its auth services.
    pub(crate) fn for_rule(rule: &'a Rule) -> impl Iterator<Item = PoolGroup<'a>> {
        let plans = rule.plan.http.iter().flat_map(|http| &http.routes);
        let routes = rule.http.iter().flat_map(|http| http.routes());
        let route_groups = plans
            .zip(routes)
            .filter(|(plan, _)| !plan.inherits_action())
            .filter_map(|(plan, route)| Self::for_route(plan, &route.parts));
        let default = Self::for_backends(rule, None);
        let default = default
            .unwrap_or_else(|| PoolGroup { name: &rule.plan.name, ..Self::single(&rule.pool) });
        let mut seen = HashSet::from([&rule.pool.plan().rule]);
        let tls_groups = rule.tls_pools.iter().enumerate().filter_map(move |(index, pool)| {
            let pool = pool.as_ref()?;
            let grouped = Self::for_backends(rule, Some(index));
            grouped.or_else(|| seen.insert(&pool.plan().rule).then(|| Self::single(pool)))
        });
        once(default)
            .chain(tls_groups)
            .chain(route_groups)
            .chain(rule.authorities().map(Self::single))
    }

    /// The pools of a TLS route or else of the default backends, if their upstream has groups.
    pub(crate) fn for_backends(rule: &'a Rule, tls_route: Option<usize>) -> Option<Self> {
        let pools = rule.groups.get(&tls_route)?.all().collect();
        Some(PoolGroup { name: &rule.plan.name, pools })
    }

    /// The group of a route's pools, or `None` if the route does not forward.
    pub(crate) fn for_route(plan: &RoutePlan, parts: &'a RouteParts) -> Option<Self> {
        let weights = plan.action.groups().iter().map(|group| group.weight);
        let name = parts.full_name.as_ref().unwrap_or(&parts.pools.first()?.plan().rule);
        Some(PoolGroup { name, pools: weights.zip(&parts.pools).collect() })
    }

    pub(crate) fn single(pool: &'a Arc<Pool>) -> Self {
        PoolGroup { name: &pool.plan().rule, pools: vec![(1, pool)] }
    }

    /// Whether clients can reach a backend for which `is_usable` returns true. `counts` holds
    /// earlier results for the same `is_usable`.
    pub(crate) fn has_usable_backend(
        &self,
        counts: &mut PoolMemo<usize>,
        is_usable: impl Fn(&Pool, &BackendStatus) -> bool,
    ) -> bool {
        let mut usable_count = |pool: &Pool| {
            counts.get(pool, |status| {
                status.backends.iter().filter(|backend| is_usable(pool, backend)).count()
            })
        };
        any_group_available(self.pools.iter().map(|(weight, pool)| (*weight, usable_count(pool))))
    }
}

/// Whether `backend` receives clients, or is a standby whose role allows it to take over.
pub(crate) fn can_serve(plan: &PoolPlan, backend: &BackendStatus) -> bool {
    let has_suitable_role = match plan.role {
        Some(wanted) => backend.role.is_some_and(|role| role.rank(wanted).is_some()),
        None => true,
    };
    backend.state == BackendState::Up && backend.weight > 0 && has_suitable_role
}
