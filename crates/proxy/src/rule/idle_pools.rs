//! Pools that are configured to receive no traffic, such as a canary between two releases.

use std::collections::HashMap;

use tidegate_base::common::RuleName;

use super::pool_uses::PoolRole;
use crate::plan::RuleSpec;
use crate::upstream::{BackendState, Pool, PoolStatus};

/// The pools that serve no clients. Such a pool is idle unless a mirror uses it.
#[derive(Debug)]
pub struct IdlePools(HashMap<RuleName, Traffic>);

/// What a pool receives. If a pool has several uses, the greatest value applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Traffic {
    Nothing,
    Copies,
    Clients,
}

impl IdlePools {
    pub(crate) fn of<'a>(rules: impl Iterator<Item = &'a RuleSpec>) -> Self {
        let mut pools = HashMap::new();
        for (pool, role) in rules.flat_map(RuleSpec::pools_with_roles) {
            let traffic = match role {
                PoolRole::Group { weight: 0, .. } | PoolRole::UpstreamGroup { weight: 0, .. } => {
                    Traffic::Nothing
                }
                PoolRole::Mirror => Traffic::Copies,
                PoolRole::Default
                | PoolRole::TlsRoute
                | PoolRole::Group { .. }
                | PoolRole::UpstreamGroup { .. } => Traffic::Clients,
            };
            let greatest = pools.entry(pool.rule.clone()).or_insert(traffic);
            *greatest = traffic.max(*greatest);
        }
        IdlePools(pools.into_iter().filter(|(_, traffic)| *traffic != Traffic::Clients).collect())
    }

    /// Whether `pool` is idle, which means that only groups with weight 0 use it.
    pub fn contains(&self, pool: &Pool) -> bool {
        self.0.get(&pool.plan().rule) == Some(&Traffic::Nothing)
    }

    /// Whether `pool` has a use other than mirrors and groups with weight 0.
    pub(crate) fn serves_clients(&self, pool: &Pool) -> bool {
        !self.0.contains_key(&pool.plan().rule)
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
