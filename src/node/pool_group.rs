//! Groups the pools that serve the same clients, such as the backend groups of a route.

use std::iter::once;
use std::sync::Arc;

use crate::base::RuleName;
use crate::http::groups::any_group_available;
use crate::proxy::Rule;
use crate::upstream::{BackendState, BackendStatus, Pool};

/// The pools of one route, or a single pool.
pub(super) struct PoolGroup<'a> {
    /// `web`, or `web/api`.
    pub(super) name: &'a RuleName,
    /// The pools with their weights.
    pub(super) pools: Vec<(u32, &'a Arc<Pool>)>,
}

impl<'a> PoolGroup<'a> {
    /// The pool groups of `rule`, of its routes and of its auth services.
    pub(super) fn for_rule(rule: &'a Rule) -> impl Iterator<Item = PoolGroup<'a>> {
        let single_pool =
            |pool: &'a Arc<Pool>| PoolGroup { name: &pool.plan().rule, pools: vec![(1, pool)] };
        let plans = rule.plan.http.iter().flat_map(|http| &http.routes);
        let routes = rule.http.iter().flat_map(|http| http.routes());
        let route_groups = plans.zip(routes).filter_map(|(plan, route)| {
            let weights = plan.action.groups().iter().map(|group| group.weight);
            let pools = &route.parts.pools;
            let name = &pools.first()?.plan().rule;
            Some(PoolGroup { name, pools: weights.zip(pools).collect() })
        });
        once(single_pool(&rule.pool)).chain(route_groups).chain(rule.authorities().map(single_pool))
    }

    /// Whether clients can reach a backend that is up and has a positive weight. Only backends for
    /// which `include` returns true count.
    pub(super) fn has_usable_backend(
        &self,
        include: impl Fn(&Pool, &BackendStatus) -> bool,
    ) -> bool {
        let usable_count = |pool: &Pool| {
            let mut backends = pool.snapshot().backends;
            backends.retain(|backend| backend.state == BackendState::Up && backend.weight > 0);
            backends.iter().filter(|backend| include(pool, backend)).count()
        };
        any_group_available(self.pools.iter().map(|(weight, pool)| (*weight, usable_count(pool))))
    }
}
