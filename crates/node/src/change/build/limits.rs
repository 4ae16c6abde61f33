//! Builds rate limiters under the node's usage IDs. Each continues the limiter with its ID,
//! whichever rule had it.

use std::collections::HashMap;
use std::sync::Arc;

use tidegate_base::common::{LimitId, time};
use tidegate_config::Plan;
use tidegate_limits::LimitPlan;
use tidegate_limits::Limiter;
use tidegate_limits::request_limits::{
    OverridePlan, PreviousLimits, RequestLimit, RequestLimitPlan, load_limits,
};
use tidegate_limits::usage_ids::{Salt, UsageIds};
use tidegate_net::prefetch;
use tidegate_proxy::{RuleSpec, Snapshot};

use super::{RuleDeps, clock_origin};
use crate::change::usage_ids::ListIds;

/// Builds the rate limiters of one snapshot.
pub(super) struct LimitBuilder<'a> {
    /// Whether the node has adopted other IDs, so that unchanged rules need new limiters too.
    pub(super) has_new_ids: bool,
    ids: ListIds,
    salt: u64,
    secret: u64,
    requests: PreviousLimits<'a>,
    /// The previous limiters of TCP and UDP rules, by the ID in use.
    connections: HashMap<LimitId, &'a Arc<Limiter>>,
}

impl RuleDeps {
    /// The IDs under which the limits of `plan` would count.
    pub(crate) fn usage_ids_for(&self, plan: &Plan) -> UsageIds {
        self.usage_edits.follow_edit(&self.usage_ids(), &plan.rules, time::unix_ms())
    }

    /// Makes the `limiters` of `plan` the running ones, and passes the local usage on to them.
    pub(crate) fn register_limiters(&self, plan: &Plan, limiters: Vec<Arc<Limiter>>) {
        let ids = self.usage_ids_for(plan);
        self.limiters.set_usage_ids(ids.clone());
        self.limiters.replace_after_edit(limiters, &ids.transfers, time::now());
    }

    /// The IDs of the running limits.
    pub(crate) fn usage_ids(&self) -> UsageIds {
        let salt = Salt { value: self.salt, ..Salt::default() };
        self.limiters.usage_ids().unwrap_or(UsageIds { salt, ..UsageIds::default() })
    }
}

impl<'a> LimitBuilder<'a> {
    pub(super) fn new(plan: &Plan, previous: &'a Snapshot, deps: &RuleDeps) -> Self {
        let ids = deps.usage_ids_for(plan);
        let salt = ids.salt.value;
        let http = previous.rules.iter().filter_map(|rule| rule.http.as_deref());
        let requests = http.flat_map(|http| http.limits());
        let connections = previous.rules.iter().filter_map(|rule| rule.limiter.as_ref());
        // Usage under another salt cannot be continued.
        let mut requests: PreviousLimits<'a> =
            requests.filter(|limit| limit.limiter().salt() == salt).collect();
        let has_new_ids = deps.usage_ids().needs_rebuild;
        // Only a list that adopts the ID of a peer must find its limiters by name.
        if !has_new_ids {
            requests.ignore_names();
        }
        LimitBuilder {
            has_new_ids,
            ids: ListIds::of(&ids.lists),
            salt,
            secret: deps.secret,
            requests,
            connections: connections
                .filter(|limiter| limiter.salt() == salt)
                .map(|limiter| (limiter.plan().id, limiter))
                .collect(),
        }
    }

    /// Builds the request limits for `plans` with their `overrides`.
    pub(super) fn request_limits(
        &self,
        plans: &[RequestLimitPlan],
        overrides: &[Option<Arc<OverridePlan>>],
    ) -> Vec<Arc<RequestLimit>> {
        let Some(first) = plans.first() else { return Vec::new() };
        let (list, origin) = (self.ids.get(first.limit.id), clock_origin());
        let create = |plan| RequestLimit::new(plan, (self.salt, self.secret), origin, prefetch);
        let limits =
            load_limits(list, plans, &self.requests, origin, create).into_iter().enumerate();
        let overrides = |index: usize| overrides.get(index).and_then(Option::as_ref);
        limits.map(|(index, limit)| limit.with_overrides(overrides(index), origin)).collect()
    }

    /// The limiter for the `rate_limit` of a TCP or UDP rule. `old` is the rule with the same name.
    pub(super) fn connection_limiter(
        &self,
        rule: &RuleSpec,
        old: Option<&RuleSpec>,
    ) -> Option<Arc<Limiter>> {
        let configured = rule.rate_limit.as_ref()?;
        let limit = LimitPlan { id: self.ids.get(configured.id), ..configured.clone() };
        let is_unchanged = old.is_some_and(|old| {
            old.rate_limit == rule.rate_limit && old.limit_clients == rule.limit_clients
        });
        let clients = rule.limit_clients.clone();
        let limiter = match self.connections.get(&limit.id).copied() {
            Some(old) if is_unchanged && old.configured_id() == configured.id => {
                return Some(Arc::clone(old));
            }
            Some(old) => old.succeed_with(limit, clients, clock_origin()),
            None => Limiter::new(limit, self.salt, self.secret, clock_origin())
                .fetching(prefetch)
                .with_clients(clients),
        };
        Some(Arc::new(limiter.configured_as(configured.id)))
    }
}
