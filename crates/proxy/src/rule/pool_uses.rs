//! Lists the places in which a rule uses a pool.

use std::collections::HashSet;
use std::sync::Arc;

use tidegate_base::common::{PoolKey, RuleName};

use crate::plan::http_plan::{Group, RoutePlan};
use crate::plan::{GroupSource, RuleSpec};
use crate::upstream::PoolPlan;

/// What a rule uses a pool for.
#[derive(Clone, Copy, Debug)]
pub enum PoolRole<'a> {
    /// The rule's default backends.
    Default,
    /// The backends of a TLS route that does not select from the default backends.
    TlsRoute,
    /// A backend group of an HTTP route.
    Group {
        /// The route that has the group.
        route: &'a RoutePlan,
        /// The zero-based position of the group in the route.
        index: usize,
        /// The group's share of the route's requests.
        weight: u32,
    },
    /// A group of the upstream that serves as the default backends, or as those of a TLS route.
    UpstreamGroup {
        /// Whether a TLS route uses the upstream.
        is_tls_route: bool,
        /// The group's share of the traffic.
        weight: u32,
    },
    /// The target of a mirror.
    Mirror,
}

impl RuleSpec {
    /// The pools of the rule, its routes and their mirrors, in that order. An upstream appears once
    /// for each use.
    pub fn pools_with_roles(&self) -> impl Iterator<Item = (&PoolPlan, PoolRole<'_>)> {
        let default = Some((&self.pool, PoolRole::Default));
        let default = if self.groups.contains_key(&None) { None } else { default };
        let shared = self.groups.iter().flat_map(|(tls_route, shared)| {
            let is_tls_route = tls_route.is_some();
            shared.groups.iter().map(move |group| {
                (&*group.pool, PoolRole::UpstreamGroup { is_tls_route, weight: group.weight })
            })
        });
        let tls_pools = self.tls_pools.iter().enumerate();
        let tls_pools = tls_pools
            .filter(|(index, _)| !self.groups.contains_key(&Some(*index)))
            .filter_map(|(_, pool)| pool.as_deref());
        let routes = self.http.iter().flat_map(|http| &http.routes);
        let mirrors = self.http.iter().flat_map(|http| http.mirrors.values());
        default
            .into_iter()
            .chain(shared)
            .chain(tls_pools.map(|pool| (pool, PoolRole::TlsRoute)))
            .chain(routes.flat_map(group_pools))
            .chain(mirrors.map(|mirror| (&*mirror.pool, PoolRole::Mirror)))
    }

    /// The groups of the default backends and TLS routes that have any, and of each HTTP route.
    pub fn group_lists(&self) -> impl Iterator<Item = (&GroupSource, &[Group])> {
        let of_rule = self.groups.values().map(|shared| (&shared.source, &shared.groups[..]));
        let routes = self.http.iter().flat_map(|http| &http.routes);
        of_rule.chain(routes.map(|route| (&route.group_source, route.action.groups())))
    }

    /// The key of the upstream with groups that `route` uses, or else the full name of the route that
    /// lists its backends. A split is stored under this name.
    pub fn owner_of(&self, route: &RoutePlan) -> RuleName {
        let listing_route = || PoolKey::route(&self.name.0, route.action_owner()).to_name();
        route.group_source.upstream_key().unwrap_or_else(listing_route)
    }

    /// The name and the groups of each upstream with groups, once for each use.
    pub fn upstream_groups(&self) -> impl Iterator<Item = (&Arc<str>, &[Group])> {
        self.group_lists().filter_map(|(source, groups)| Some((source.upstream.as_ref()?, groups)))
    }

    /// Like [`RuleSpec::pools_with_roles`], without the roles.
    pub fn pool_uses(&self) -> impl Iterator<Item = &PoolPlan> {
        self.pools_with_roles().map(|(pool, _)| pool)
    }

    /// The distinct pools of the rule and of its routes. The rule's own pool comes first.
    pub fn pools(&self) -> impl Iterator<Item = &PoolPlan> {
        let mut seen = HashSet::new();
        self.pool_uses().filter(move |pool| seen.insert(pool.rule.clone()))
    }
}

fn group_pools(route: &RoutePlan) -> impl Iterator<Item = (&PoolPlan, PoolRole<'_>)> {
    let groups = route.action.groups().iter().enumerate();
    groups.map(move |(index, group)| {
        (&*group.pool, PoolRole::Group { route, index, weight: group.weight })
    })
}
