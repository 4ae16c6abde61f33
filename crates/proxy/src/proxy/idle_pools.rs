//! Pools that are configured to receive no traffic, such as a canary between two releases.

use std::collections::HashSet;

use super::Snapshot;
use crate::base::RuleName;
use crate::upstream::{BackendState, Pool, PoolStatus};

/// The pools that only groups with weight 0 use.
pub struct IdlePools<'a>(HashSet<&'a RuleName>);

impl Snapshot {
    /// Finds the idle pools of all rules.
    pub fn idle_pools(&self) -> IdlePools<'_> {
        let (mut idle, mut in_use) = (HashSet::new(), HashSet::new());
        for rule in &self.rules {
            in_use.insert(&rule.plan.pool.rule);
            in_use.extend(rule.plan.tls_pools.iter().flatten().map(|pool| &pool.rule));
            let Some(http) = &rule.plan.http else { continue };
            in_use.extend(http.mirrors.values().map(|mirror| &mirror.pool.rule));
            for group in http.routes.iter().flat_map(|route| route.action.groups()) {
                let pools = if group.weight == 0 { &mut idle } else { &mut in_use };
                pools.insert(&group.pool.rule);
            }
        }
        IdlePools(&idle - &in_use)
    }
}

impl IdlePools<'_> {
    /// Whether `pool` is idle.
    pub fn contains(&self, pool: &Pool) -> bool {
        self.0.contains(&pool.plan().rule)
    }

    /// The status of `pool` for the operator. An idle pool is often scaled to zero, so its services
    /// and names without an address count as drained instead of down.
    pub fn status(&self, pool: &Pool) -> PoolStatus {
        let mut status = pool.snapshot();
        if self.contains(pool) {
            for backend in status.backends.iter_mut().filter(|backend| backend.address.is_none()) {
                backend.state = BackendState::Draining;
            }
        }
        status
    }
}
