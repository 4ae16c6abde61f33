//! The times at which commands have drained backends or set their weight to 0. The drain timeout of
//! sticky sessions counts from these times.

use std::collections::HashMap;
use std::time::Instant;

use tidegate_base::common::{Endpoint, RuleName};
use tidegate_cluster::overrides::{OverrideStore, OverrideValue};
use tidegate_config::Plan;

use super::backend_overrides::{active_overrides, pools_by_name, register_applies};

/// The start of each drain in Unix seconds, by pool and backend.
#[derive(Debug, Default)]
pub(super) struct DrainStarts(HashMap<RuleName, HashMap<Endpoint, u32>>);

impl DrainStarts {
    /// Reads the overrides that apply to `file_plan`. A backend keeps its start for as long as it is
    /// draining, so that repeating a command does not postpone the timeout. The earlier start is not
    /// stored, so a restarted node uses the time of the repeated command.
    pub(super) fn update(&mut self, file_plan: &Plan, store: &OverrideStore, now: Instant) {
        let (previous, pools) = (std::mem::take(&mut self.0), pools_by_name(file_plan));
        for (target, register, entry, _) in active_overrides(store, now) {
            let is_draining = matches!(
                entry.value,
                OverrideValue::Drain { .. }
                    | OverrideValue::Weight { weight: 0, .. }
                    | OverrideValue::Add { weight: 0 }
            );
            let Some(pool) = pools.get(&target.rule) else { continue };
            if !is_draining || !register_applies(register, pool.find(&target.backend)) {
                continue;
            }
            // The version of an operator's override is its issue time in milliseconds.
            let issued_at = u32::try_from(register.version / 1000).unwrap_or(u32::MAX);
            let known = previous.get(&target.rule).and_then(|starts| starts.get(&target.backend));
            let starts = self.0.entry(target.rule.clone()).or_default();
            let start = starts.entry(target.backend.clone()).or_insert(*known.unwrap_or(&u32::MAX));
            *start = issued_at.min(*start);
        }
    }

    /// The starts of the backends in the pool `name`.
    pub(super) fn of_pool(&self, name: &RuleName) -> HashMap<Endpoint, u32> {
        self.0.get(name).cloned().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;
    use tidegate_cluster::overrides::{BackendRef, OverrideKey};

    use super::*;
    use crate::fixtures;
    use crate::overrides::backend_overrides::fingerprint;

    #[tokio::test]
    async fn start_is_the_time_of_the_first_command_that_still_applies() {
        let (plan, overrides) = (fixtures::config("").plan(), fixtures::overrides());
        let pool = &plan.rules[0].pool;
        let backend = &pool.backends[0];
        let target = BackendRef { rule: pool.rule.clone(), backend: backend.address.clone() };
        let (drain_key, weight_key) =
            (OverrideKey::Drain(target.clone()), OverrideKey::Backend(target));
        let fingerprint = fingerprint(Some(backend));
        let drain = OverrideValue::Drain { fingerprint, close_connections: false };
        let weight = |weight| OverrideValue::Weight { weight, fingerprint };
        let mut starts = DrainStarts::default();
        for (seconds, key, value, expected) in [
            (10, &weight_key, weight(2), None),
            (20, &drain_key, drain, Some(20)),
            (30, &drain_key, drain, Some(20)),
            (40, &drain_key, OverrideValue::Lifted, None),
            (50, &weight_key, weight(0), Some(50)),
            (60, &drain_key, drain, Some(50)),
        ] {
            overrides.issue(time::now(), seconds * 1000, &[(key.clone(), value)], None).unwrap();
            overrides.with_store(|store| starts.update(&plan, store, time::now()));
            let start = starts.of_pool(&pool.rule).get(&backend.address).copied();
            assert_eq!(start, expected, "{seconds}");
        }
    }
}
