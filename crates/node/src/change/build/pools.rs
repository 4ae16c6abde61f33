//! Starts or reuses the pools of a snapshot. Each key has one pool, whichever rules use it.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use tidegate_base::balance::Policy;
use tidegate_base::common::RuleName;
use tidegate_config::Plan;
use tidegate_config::effective::secret_values;
use tidegate_proxy::otlp::SecretValues;
use tidegate_proxy::plan::UpstreamGroups;
use tidegate_proxy::upstream::{Groups, Pool, PoolPlan, Predecessor};
use tidegate_proxy::{PoolRole, Rule, RuleSpec, Snapshot};

use super::{RuleDeps, rules_by_name, start_pool};
use crate::change::moves::Move;

/// The pools of the next snapshot.
pub(super) struct Pools<'a> {
    /// Each list has the base pool, followed by its variants.
    by_key: HashMap<&'a RuleName, Vec<Arc<Pool>>>,
    /// The values that the pools of mirrors must not receive.
    pub(super) mirror_secrets: SecretValues,
}

impl<'a> Pools<'a> {
    /// Starts the pools of `plan` that `previous` does not have with the same settings.
    pub(super) fn build(
        plan: &'a Plan,
        previous: &Snapshot,
        moves: &[&Move],
        deps: &RuleDeps,
    ) -> Self {
        let running: HashMap<_, _> =
            previous.pools().map(|pool| (&pool.plan().rule, pool)).collect();
        let mut moved_from: HashMap<_, Vec<&Pool>> = HashMap::new();
        for Move { from, to, .. } in moves {
            moved_from.entry(to).or_default().extend(running.get(from).map(|pool| &***pool));
        }
        let (outdated, opaque) = (outdated_queues(plan, previous), opaque_pools(plan));
        let pools = distinct_uses(plan).into_iter().map(|(key, uses)| {
            let mut plan = base_plan(&uses);
            plan.failover.serves_only_http = !opaque.contains(key);
            let base = match running.get(key) {
                Some(old) if *old.plan() == plan && !outdated.contains(key) => Arc::clone(old),
                Some(old) => start_pool(&plan, Predecessor::Replaced(old), deps),
                None => {
                    let sources = moved_from.get(key).map_or(&[][..], Vec::as_slice);
                    start_pool(&plan, Predecessor::Moved(sources), deps)
                }
            };
            let mut pools = vec![Arc::clone(&base)];
            let others = uses.into_iter().filter(|other| other.variant_key() != plan.variant_key());
            pools.extend(others.map(|other| base.variant(other.clone())));
            (key, pools)
        });
        Pools { by_key: pools.collect(), mirror_secrets: mirror_secrets(plan) }
    }

    /// The pool for `plan`, which must come from the configuration that these pools were built for.
    pub(super) fn get(&self, plan: &PoolPlan) -> Arc<Pool> {
        let pools = &self.by_key[&plan.rule];
        let variant = pools.iter().find(|pool| pool.plan().variant_key() == plan.variant_key());
        Arc::clone(variant.unwrap_or(&pools[0]))
    }

    /// The pools of an upstream's groups, with their weights.
    pub(super) fn groups(&self, shared: &UpstreamGroups) -> Groups {
        Groups::new(shared.groups.iter().map(|group| (group.weight, self.get(&group.pool))))
    }

    /// Whether all pools of `rule` stay. A change to another rule can replace an upstream's pool.
    pub(super) fn keeps_pools_of(&self, rule: &Rule) -> bool {
        rule.pools().all(|old| {
            self.by_key.get(&old.plan().rule).is_some_and(|pools| Arc::ptr_eq(&pools[0], old))
        })
    }
}

fn mirror_secrets(plan: &Plan) -> SecretValues {
    match plan.rules.pools().any(|pool| pool.is_mirror) {
        true => SecretValues::new(secret_values(plan)),
        false => SecretValues::default(),
    }
}

/// Groups the pool plans of all rules by pool key, with one plan per variant. The first plan
/// becomes the base of the pool. Plans of HTTP rules come first, because only they set an HTTP
/// version.
fn distinct_uses(plan: &Plan) -> HashMap<&RuleName, Vec<&PoolPlan>> {
    let (http, tcp): (Vec<_>, Vec<_>) = plan.rules.iter().partition(|rule| rule.http.is_some());
    let mut by_key: HashMap<_, Vec<&PoolPlan>> = HashMap::new();
    for pool in http.into_iter().chain(tcp).flat_map(RuleSpec::pool_uses) {
        let uses = by_key.entry(&pool.rule).or_default();
        if uses.iter().all(|other| other.variant_key() != pool.variant_key()) {
            uses.push(pool);
        }
    }
    by_key
}

/// The keys of the pools that a TCP or UDP rule uses. Their backends cannot be assumed to speak
/// HTTP, whatever kind of health check they have.
fn opaque_pools(plan: &Plan) -> HashSet<&RuleName> {
    let rules = plan.rules.iter().filter(|rule| rule.http.is_none());
    rules.flat_map(RuleSpec::pool_uses).map(|pool| &pool.rule).collect()
}

/// Derives the plan of the base pool that all `uses` share, which also determines how health checks
/// connect. It is the first plan, except that it has consistent hashing or PROXY headers only if
/// all uses do. `uses` must not be empty.
fn base_plan(uses: &[&PoolPlan]) -> PoolPlan {
    let mut plan = uses[0].clone();
    for other in uses {
        if other.policy != Policy::ConsistentHash {
            plan.policy = other.policy;
        }
        // A pool that sends PROXY headers keeps no idle connections for any of its variants.
        if other.send_proxy.is_none() {
            plan.send_proxy = None;
        }
    }
    plan
}

/// The pools with a connection queue whose rule changes its authorization or TLS routes. These
/// settings decide which backends a queued connection may use, and that is recomputed only when the
/// pool is replaced, so such a pool must not be reused.
fn outdated_queues<'a>(plan: &Plan, previous: &'a Snapshot) -> HashSet<&'a RuleName> {
    let old_rules = rules_by_name(previous);
    let routes = |rule: &RuleSpec| rule.tls.as_ref().map(|tls| tls.routes.clone());
    let changed = plan.rules.iter().filter_map(|new| {
        let old = &*old_rules.get(&new.name).copied()?.plan;
        (old.authorization != new.authorization || routes(old) != routes(new)).then_some(old)
    });
    let mut outdated = HashSet::new();
    for (pool, role) in changed.flat_map(RuleSpec::pools_with_roles) {
        if !matches!(role, PoolRole::Group { .. } | PoolRole::Mirror) && pool.queue.size > 0 {
            outdated.insert(&pool.rule);
        }
    }
    outdated
}
