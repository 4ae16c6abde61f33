//! The check that every reload, apply and upgrade must pass.

use std::sync::Arc;

use tidegate_config::Plan;
use tidegate_net::Resolver;

use super::build::RuleDeps;
use super::dns_failures::new_name_warning;
use super::moved_pools::MovedPools;
use super::moved_splits::{SplitChange, Splits};
use super::obsolete_overrides::{Listing, ObsoleteOverrides};
use super::pool_map::{PlanChange, PoolMap};
use super::route_table::RouteTable;
use super::warnings::{Activation, LimitSummary, limit_warnings, running_limits};
use crate::change::warnings::ChangeWarnings;
use crate::overrides::pools::PoolOverrides;
use crate::overrides::split_overrides::SplitRoute;
use crate::services::certificate_fallbacks::CertificateFallbacks;
use crate::services::credentials::CredentialStore;
use crate::services::discovery::Preflight;
use crate::state::ActiveConfig;

/// A change of the configuration.
#[derive(Clone, Copy)]
pub(crate) enum Change<'a> {
    /// The node's file contains this plan.
    Reload(&'a Plan),
    /// `tidegate apply` or a rollback proposes this plan.
    Apply(&'a Plan),
    /// This process has loaded its plan, and takes over from a previous process.
    Upgrade(&'a PoolMap),
}

/// Rejects unsafe changes, and collects the warnings about the others.
pub(crate) struct ChangeCheck {
    pub(crate) config: Arc<ActiveConfig>,
    pub(crate) resolver: Resolver,
    pub(crate) rule_deps: Arc<RuleDeps>,
    pub(crate) pool_overrides: Arc<PoolOverrides>,
    pub(crate) preflight: Arc<Preflight>,
    pub(crate) fallbacks: Arc<CertificateFallbacks>,
    pub(crate) moved_pools: Arc<MovedPools>,
    pub(crate) obsolete_overrides: Arc<ObsoleteOverrides>,
    pub(crate) credentials: Arc<CredentialStore>,
}

impl ChangeCheck {
    /// Checks that `change` does not shift traffic by accident, and returns its warnings.
    ///
    /// # Errors
    /// The change replaces running backends with an empty service, ends or swaps a split by moving
    /// its groups, or merges pools that have different overrides.
    pub(crate) async fn check_change(&self, change: Change<'_>) -> Result<ChangeWarnings, String> {
        let (next, listing) = match change {
            Change::Reload(next) => {
                self.preflight.check_file_services(next).await?;
                (next, Listing::Masking)
            }
            Change::Apply(next) => {
                self.preflight.check_new_services(next).await?;
                (next, Listing::All)
            }
            // Only the previous process knows which backends are running. The upgrade protocol has
            // it check the services, in `check_empty_services`, before it hands over its state.
            Change::Upgrade(map) => {
                SplitChange::new(map, &self.pool_overrides.splits_and_resets()).check()?;
                self.moved_pools.check_merged_pools(map)?;
                return Ok(ChangeWarnings::default());
            }
        };
        let current = self.config.plan();
        let change = PlanChange::new(&current, next);
        let mut warnings = self.change_warnings(&change, listing).await;
        // Overrides come last, because a command can arrive during the lookups above.
        let split_warnings = self.check_overrides(&change, listing)?;
        warnings.routing = [split_warnings, warnings.routing].concat();
        Ok(warnings)
    }

    /// Checks that `change` does not end or swap an active split by accident, and does not merge
    /// pools that have different backend overrides. Returns the warnings about splits.
    fn check_overrides(
        &self,
        change: &PlanChange<'_>,
        listing: Listing,
    ) -> Result<Vec<String>, String> {
        let splits = self.pool_overrides.splits_and_resets();
        if splits.is_empty() && !self.pool_overrides.has_backend_overrides() {
            return Ok(Vec::new());
        }
        let split_change = SplitChange::new(change.map(), &splits);
        let mut warnings = split_change.check()?;
        if listing == Listing::All {
            let mut next = splits.clone();
            next.extend(split_change.copies());
            warnings.extend(remaining_splits(&change.map().new, &next));
        }
        self.moved_pools.check_merged_pools(change.map())?;
        Ok(warnings)
    }

    /// Compares the two plans. The lookups run concurrently, so that their timeouts do not add up.
    /// The new plan must have passed `check_new_services`.
    async fn change_warnings(&self, change: &PlanChange<'_>, listing: Listing) -> ChangeWarnings {
        let (current, next) = (change.old, change.new);
        let (services, server, unresolved_names) = tokio::join!(
            self.preflight.new_service_warnings(next),
            self.preflight.new_server_warning(next),
            new_name_warning(&self.resolver, current, next),
        );
        let next_overrides = self.moved_pools.preview_overrides(change);
        let mut routing =
            self.obsolete_overrides.backend_warnings(change, &next_overrides, listing);
        routing.extend(
            self.moved_pools.drain_warnings(change).into_iter().chain(services).chain(server),
        );
        routing.extend(self.fallbacks.change_warnings(next));
        routing.extend(self.credentials.change_warnings(current, next).await);
        let ids = self.rule_deps.usage_ids_for(next);
        let limits = LimitSummary::new(&next.rules, next.cluster.as_ref(), &ids);
        let running = running_limits(&self.config, &self.rule_deps.limiters);
        routing.extend(limit_warnings(&running, &limits, Activation::Reload));
        ChangeWarnings { routing, unresolved_names }
    }
}

/// Describes each of the `splits` that replaces the weights that `table` configures.
fn remaining_splits(table: &RouteTable, splits: &Splits) -> Vec<String> {
    let mut warnings = Vec::new();
    for route in SplitRoute::all(table) {
        let split = splits.get(&route.name).map(|issued| &issued.split);
        if route.weights(split) != route.weights(None) {
            let (name, weights, configured) =
                (&route.name, route.describe(split), route.describe(None));
            warnings.push(format!(
                "the split {weights} of {name} still applies instead of the configured {configured}; \
                 to undo it, use `tidegate split {name} --reset`"
            ));
        }
    }
    warnings
}
