//! Groups the pools that serve the same clients, such as the backend groups of a route.

use std::iter::once;
use std::sync::Arc;

use crate::base::RuleName;
use crate::http::groups::is_served;
use crate::proxy::Rule;
use crate::upstream::{BackendState, BackendStatus, Pool};

/// The pools of one route, or a single pool.
pub(super) struct SharedClients<'a> {
    /// `web`, or `web/api`.
    pub(super) name: &'a RuleName,
    /// The pools with their weights.
    pub(super) pools: Vec<(u32, &'a Arc<Pool>)>,
}

impl<'a> SharedClients<'a> {
    /// The pool groups of `rule`, of its routes and of its auth services.
    pub(super) fn of(rule: &'a Rule) -> impl Iterator<Item = SharedClients<'a>> {
        let alone =
            |pool: &'a Arc<Pool>| SharedClients { name: &pool.plan().rule, pools: vec![(1, pool)] };
        let plans = rule.plan.http.iter().flat_map(|http| &http.routes);
        let routes = rule.http.iter().flat_map(|http| http.routes());
        let of_routes = plans.zip(routes).filter_map(|(plan, route)| {
            let weights = plan.action.groups().iter().map(|group| group.weight);
            let pools = &route.parts.pools;
            let name = &pools.first()?.plan().rule;
            Some(SharedClients { name, pools: weights.zip(pools).collect() })
        });
        once(alone(&rule.pool)).chain(of_routes).chain(rule.authorities().map(alone))
    }

    /// Whether clients can reach a usable backend for which `counts` returns true.
    pub(super) fn are_served(&self, counts: impl Fn(&Pool, &BackendStatus) -> bool) -> bool {
        let usable = |pool: &Pool| {
            let mut backends = pool.snapshot().backends;
            backends.retain(|one| one.state == BackendState::Up && one.weight > 0);
            backends.iter().filter(|one| counts(pool, one)).count()
        };
        is_served(self.pools.iter().map(|(weight, pool)| (*weight, usable(pool))))
    }
}
