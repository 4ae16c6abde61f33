//! Plans the overrides that drain, add, remove and reweight backends.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tidegate_admin::api::commands::{BackendSelector, CommandError};
use tidegate_base::common::{Endpoint, RuleName};
use tidegate_cluster::overrides::{OverrideKey, OverrideValue};
use tidegate_config::{Plan, is_loop};
use tidegate_net::Resolver;
use tidegate_proxy::RuleSpec;
use tidegate_proxy::plan::{ClientFamilies, NatObstacle};
use tidegate_proxy::upstream::{BackendPlan, PoolPlan};
use tokio::time::timeout;

use super::PlannedCommand;
use super::backend_names::display_name;
use super::consequences::{
    Reach, check_last_backend, recheck_alternatives, shared_address_warning, sticky_note,
};
use super::scope::{NamedPool, Scope, all_pools, join_truncated, upstream_hint};
use super::undrain::{drained_name_hint, plan_undrain};
use crate::availability::Recheck;
use crate::overrides::backend_overrides;
use crate::overrides::pools::PoolOverrides;
use crate::overrides::resolved_names::{
    equivalent_hostnames, resolved_names, resolved_names_with_aliases,
};
use crate::overrides::split_overrides::backend_weight_note;
use crate::services::kernel_forwarding::diagnosis::local_ips;
use crate::state::ActiveConfig;

/// Time allowed for resolving a new backend's hostname.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Validates backend commands against the running configuration, without issuing them.
pub(crate) struct BackendPlanner {
    config: Arc<ActiveConfig>,
    resolver: Resolver,
    pool_overrides: Arc<PoolOverrides>,
}

impl BackendPlanner {
    pub(crate) fn new(
        config: Arc<ActiveConfig>,
        resolver: Resolver,
        pool_overrides: Arc<PoolOverrides>,
    ) -> Self {
        BackendPlanner { config, resolver, pool_overrides }
    }

    /// Returns the `keep_last` argument for a command that takes a backend out of service.
    pub(super) async fn recheck_if(
        &self,
        keep_last: bool,
        selector: &BackendSelector,
    ) -> Option<Recheck> {
        if !keep_last {
            return None;
        }
        let (snapshot, backend) = (self.config.snapshot(), &selector.backend);
        Some(recheck_alternatives(&snapshot, &self.pool_names_containing(backend), backend).await)
    }

    /// Plans a drain of the backend in every selected pool that contains it. With `keep_last`,
    /// fails if clients would be left without a usable backend. `node_hosts` are the IP addresses
    /// of the cluster's members.
    pub(super) fn drain_backend(
        &self,
        selector: &BackendSelector,
        node_hosts: &[IpAddr],
        keep_last: Option<&Recheck>,
        close_connections: bool,
    ) -> Result<PlannedCommand, CommandError> {
        let (file_plan, backend) = (self.config.plan(), &selector.backend);
        let (scope, pools_with_backend) = (
            Scope::from_selector(selector, &file_plan).pools()?,
            self.pool_names_containing(backend),
        );
        let pools = filter_by_name(&pools_with_backend, &scope);
        if pools.is_empty() {
            return Err(self.unknown_backend_error(backend, &scope));
        }
        Scope::from_selector(selector, &file_plan).check_covers_upstreams(&pools)?;
        let hostnames = equivalent_hostnames(&self.config.snapshot(), backend, node_hosts);
        let drain_override = |pool: &NamedPool<'_>| {
            let backend = hostnames.get(&pool.plan.rule).unwrap_or(backend);
            let fingerprint = backend_overrides::fingerprint(pool.configured_backend(backend));
            (
                OverrideKey::Drain(pool.backend_ref(backend)),
                OverrideValue::Drain { fingerprint, close_connections },
            )
        };
        let mut warning = check_last_backend(
            &self.config.snapshot(),
            &pools,
            backend,
            Reach::AllAddresses,
            keep_last,
        )?;
        if !close_connections {
            let note = sticky_note(&self.config.snapshot(), &pools, backend, Reach::AllAddresses);
            warning.insert_str(0, &note);
        }
        let closed_note = if close_connections { "; its open connections are closed" } else { "" };
        let pool_list = join_pool_names(&pools);
        let drained_names = pools.iter().filter_map(|pool| hostnames.get(&pool.plan.rule));
        let warning = hostname_note(drained_names) + &warning;
        let name = display_name(backend, &pools);
        let message = format!("{name} is drained in {pool_list}{closed_note}{warning}");
        Ok((pools.iter().map(drain_override).collect(), None, message))
    }

    /// Plans the overrides that put a drained backend back in service in the selected pools.
    pub(super) fn undrain_backend(
        &self,
        selector: &BackendSelector,
    ) -> Result<PlannedCommand, CommandError> {
        let (file_plan, backend) = (self.config.plan(), &selector.backend);
        let scope = Scope::from_selector(selector, &file_plan);
        // Search the drain overrides, so that a drain can be lifted after its backend was removed
        // from the file.
        let mut entries = self.pool_overrides.backend_overrides();
        let is_in_scope = scope.name_filter();
        entries.retain(|entry| is_in_scope(&entry.target.rule));
        let name_hint = drained_name_hint(backend, &entries);
        let result = plan_undrain(
            backend,
            entries,
            &file_plan,
            &resolved_names_with_aliases(&self.config.snapshot()),
        );
        let mut configured = scope.pools().unwrap_or_default();
        let backend = display_name(backend, &configured);
        configured.retain(|pool| result.pools.contains(&*pool.plan.rule.0));
        scope.check_covers_upstreams(&configured)?;
        if result.overrides.is_empty() {
            let problem = format!(
                "{backend} is not drained{name_hint}; list drained backends with `tidegate status`"
            );
            return Err(CommandError::NotFound(problem));
        }
        let pools = join_truncated(result.pools.into_iter());
        let mut message = format!("{backend} is back in service in {pools}");
        if !result.still_drained.is_empty() {
            let rest = join_truncated(result.still_drained.into_iter());
            message += &format!("; the other addresses of its hostname stay drained: {rest}");
        }
        Ok((result.overrides, None, message))
    }

    /// Resolves a new backend. Returns no addresses if the lookup fails or times out.
    pub(super) async fn resolve_backend(&self, backend: &Endpoint) -> Vec<SocketAddr> {
        if !backend.has_port() {
            return Vec::new();
        }
        let lookup = self.resolver.resolve(&backend.host);
        match timeout(RESOLVE_TIMEOUT, lookup).await {
            Ok(Ok(resolved)) => {
                resolved.addresses.iter().map(|ip| SocketAddr::new(*ip, backend.port)).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Plans the addition of a backend whose resolved addresses are `addresses`.
    pub(super) fn add_backend(
        &self,
        selector: &BackendSelector,
        addresses: &[SocketAddr],
        weight: Option<u32>,
    ) -> Result<PlannedCommand, CommandError> {
        let (file_plan, running) = (self.config.plan(), self.pool_overrides.running_plan());
        let scope = Scope::from_selector(selector, &file_plan);
        let pool = match scope.pool_to_add_to() {
            Ok(pool) => pool,
            Err(error) => {
                return self.restore_backend(scope, &selector.backend, weight, error);
            }
        };
        let (backend, name) = (&selector.backend, &pool.plan.rule);
        let (names, active_pool) =
            (resolved_names(&self.config.snapshot()), backend_overrides::find_pool(&running, name));
        let find_existing = |backend: &Endpoint| {
            let mut candidates =
                [Some(backend), names.hostname_of(name, backend)].into_iter().flatten();
            candidates
                .find(|candidate| active_pool.is_some_and(|pool| has_backend(pool, candidate)))
                .cloned()
        };
        // A hostname is a duplicate if the pool already has all of its addresses.
        let by_address = || {
            let matches: Option<Vec<_>> =
                addresses.iter().map(|address| find_existing(&(*address).into())).collect();
            matches?.into_iter().next()
        };
        if let Some(existing) = find_existing(backend).or_else(by_address) {
            let alias_note =
                if existing == *backend { String::new() } else { format!(", as {existing}") };
            let problem = format!(
                "{name} already has {backend}{alias_note}; change its weight with `tidegate \
                 backend weight {} {existing} …`",
                pool.cli_options()
            );
            return Err(CommandError::Conflict(problem));
        }
        let is_backend =
            |listen: SocketAddr| addresses.iter().any(|address| is_loop(listen, *address));
        let mut users = all_pools(&file_plan).filter(|user| user.plan.rule == *name);
        if let Some(pool) = users.find(|user| user.rule.all_listeners().any(is_backend)) {
            return Err(CommandError::Invalid(format!(
                "{backend} is the listener of {} itself, which would create a loop",
                pool.rule.name
            )));
        }
        let kernel_users = all_pools(&file_plan)
            .filter(|user| user.plan.rule == *name && user.rule.forwarding.is_kernel());
        for user in kernel_users {
            check_nat_reach(user.rule, backend, addresses, &local_ips(&file_plan))?;
        }
        // A backend that an override removed is still in the file, so restore it with its
        // configured weight or the new one.
        let value = match (pool.configured_backend(backend), weight) {
            (None, _) if backend.unix_path().is_some() => {
                return Err(CommandError::Invalid(format!(
                    "{backend} cannot be added at run time, because that would let API clients \
                     expose any local socket; add it to the configuration"
                )));
            }
            (None, weight) => OverrideValue::Add { weight: weight.unwrap_or(1) },
            (Some(configured), weight) => weight_value(configured, weight),
        };
        let message = self.added_message(backend, &[pool]);
        Ok((vec![(OverrideKey::Backend(pool.backend_ref(backend)), value)], None, message))
    }

    /// Plans the opposite of a removal from several pools, for a `scope` that selects no single
    /// pool. Fails with `ambiguity` if the backend was not removed.
    fn restore_backend(
        &self,
        scope: Scope<'_>,
        backend: &Endpoint,
        weight: Option<u32>,
        ambiguity: CommandError,
    ) -> Result<PlannedCommand, CommandError> {
        let in_service = configured_pool_names(&self.pool_overrides.running_plan(), backend);
        let (mut pools, mut overrides) = (Vec::new(), Vec::new());
        for pool in scope.pools().unwrap_or_default() {
            if let Some(configured) = pool.configured_backend(backend)
                && !in_service.contains(&pool.plan.rule)
            {
                let key = OverrideKey::Backend(pool.backend_ref(backend));
                overrides.push((key, weight_value(configured, weight)));
                pools.push(pool);
            }
        }
        if pools.is_empty() {
            return Err(ambiguity);
        }
        scope.check_covers_upstreams(&pools)?;
        Ok((overrides, None, self.added_message(backend, &pools)))
    }

    fn added_message(&self, backend: &Endpoint, pools: &[NamedPool<'_>]) -> String {
        let (name, pool_list) = (display_name(backend, pools), join_pool_names(pools));
        let mut message = format!("{name} was added to {pool_list}");
        if pools.iter().any(|pool| self.pool_overrides.is_drained(pool.backend_ref(backend))) {
            message += &format!("; it stays drained until you run `tidegate undrain {backend}`");
        }
        message
    }

    /// Plans the removal of a backend from the selected pools of one rule. A backend from the file
    /// gets a `Remove` override. For one added at run time, its `Add` override is lifted instead.
    pub(super) fn remove_backend(
        &self,
        selector: &BackendSelector,
        keep_last: Option<&Recheck>,
    ) -> Result<PlannedCommand, CommandError> {
        let (file_plan, running) = (self.config.plan(), self.pool_overrides.running_plan());
        let selector = &self.with_configured_name(selector, &file_plan, &running)?;
        let pools = self.select_pools_in_one_rule(selector, &file_plan, &running)?;
        let backend = &selector.backend;
        let running_pools: HashMap<_, _> =
            running.rules.pools().map(|pool| (&pool.rule, pool)).collect();
        let would_become_empty = |pool: &&NamedPool<'_>| {
            let running = running_pools.get(&pool.plan.rule);
            // A pool without backends in the file may become empty again.
            !pool.plan.backends.is_empty()
                && running.is_none_or(|pool| pool.backends.iter().all(|b| b.address == *backend))
        };
        if let Some(pool) = pools.iter().find(would_become_empty) {
            let route_hint =
                if pools.len() > 1 { ", or select other routes with `--route`" } else { "" };
            let problem = format!(
                "{backend} is the last backend of {}; add another first{route_hint}",
                pool.plan.rule
            );
            return Err(CommandError::Conflict(problem));
        }
        let remove_override = |pool: &NamedPool<'_>| {
            let value = match pool.configured_backend(backend) {
                Some(configured) => OverrideValue::Remove {
                    fingerprint: backend_overrides::fingerprint(Some(configured)),
                },
                None => OverrideValue::Lifted,
            };
            (OverrideKey::Backend(pool.backend_ref(backend)), value)
        };
        let warning =
            check_last_backend(&self.config.snapshot(), &pools, backend, Reach::Entry, keep_last)?;
        let message = format!(
            "{} was removed from {}; its open connections continue{warning}",
            display_name(backend, &pools),
            join_pool_names(&pools)
        );
        Ok((pools.iter().map(remove_override).collect(), None, message))
    }

    /// Plans a weight change in the selected pools of one rule. Setting the configured weight lifts
    /// the override, and a backend added at run time is added again with the new weight.
    pub(super) fn set_backend_weight(
        &self,
        selector: &BackendSelector,
        weight: u32,
        keep_last: Option<&Recheck>,
    ) -> Result<PlannedCommand, CommandError> {
        let (file_plan, running) = (self.config.plan(), self.pool_overrides.running_plan());
        let selector = &self.with_configured_name(selector, &file_plan, &running)?;
        let pools = self.select_pools_in_one_rule(selector, &file_plan, &running)?;
        let backend = &selector.backend;
        let weight_override = |pool: &NamedPool<'_>| {
            let value = match pool.configured_backend(backend) {
                Some(configured) => weight_value(configured, Some(weight)),
                None => OverrideValue::Add { weight },
            };
            (OverrideKey::Backend(pool.backend_ref(backend)), value)
        };
        let warning = match weight {
            0 => check_last_backend(
                &self.config.snapshot(),
                &pools,
                backend,
                Reach::Entry,
                keep_last,
            )?,
            _ => shared_address_warning(&self.config.snapshot(), &pools, backend, Reach::Entry),
        };
        let clients_note = if weight == 0 {
            sticky_note(&self.config.snapshot(), &pools, backend, Reach::Entry)
        } else {
            String::new()
        };
        let message = format!(
            "{} has weight {weight} in {}{clients_note}{warning}",
            display_name(backend, &pools),
            join_pool_names(&pools)
        );
        let changed: HashSet<_> = pools.iter().map(|pool| &pool.plan.rule).collect();
        let note = backend_weight_note(&file_plan, |pool| changed.contains(pool));
        Ok((pools.iter().map(weight_override).collect(), None, message + &note))
    }

    /// Replaces an address in `selector` with the backend's configured hostname, if that hostname
    /// has no other address.
    fn with_configured_name(
        &self,
        selector: &BackendSelector,
        file_plan: &Plan,
        running: &Plan,
    ) -> Result<BackendSelector, CommandError> {
        let (backend, names) = (&selector.backend, resolved_names(&self.config.snapshot()));
        let scope = Scope::from_selector(selector, file_plan).pools()?;
        let mut selector = selector.clone();
        if filter_by_name(&configured_pool_names(running, backend), &scope).is_empty() {
            let mut hostnames = scope
                .iter()
                .filter_map(|pool| names.single_address_hostname(&pool.plan.rule, backend));
            selector.backend = hostnames.next().unwrap_or(backend).clone();
        }
        Ok(selector)
    }

    /// The selected pools that contain the backend. They must all belong to one rule or upstream.
    fn select_pools_in_one_rule<'a>(
        &self,
        selector: &'a BackendSelector,
        file_plan: &'a Plan,
        running: &Plan,
    ) -> Result<Vec<NamedPool<'a>>, CommandError> {
        let scope = Scope::from_selector(selector, file_plan).pools()?;
        let pools = filter_by_name(&configured_pool_names(running, &selector.backend), &scope);
        Scope::from_selector(selector, file_plan).check_covers_upstreams(&pools)?;
        let hint = upstream_hint(pools.iter().copied());
        if selector.rule.is_none() && pools.len() > 1 && !hint.is_empty() {
            return Err(CommandError::Invalid(format!(
                "{} is a backend of {}; select one with `--upstream` or `--rule`{hint}",
                display_name(&selector.backend, &pools),
                join_pool_names(&pools)
            )));
        }
        let mut rules: Vec<String> = pools.iter().map(|pool| pool.rule.name.to_string()).collect();
        rules.dedup();
        match &rules[..] {
            [] => Err(self.unknown_backend_error(&selector.backend, &scope)),
            [_] => Ok(pools),
            several => Err(CommandError::Invalid(format!(
                "{} is a backend of several rules; select one with `--rule`: {}",
                selector.backend,
                several.join(", ")
            ))),
        }
    }

    /// The names of the pools that contain the backend, by hostname or by resolved address.
    fn pool_names_containing(&self, backend: &Endpoint) -> HashSet<RuleName> {
        let mut pools = resolved_names(&self.config.snapshot()).pools_with(backend);
        pools.extend(configured_pool_names(&self.pool_overrides.running_plan(), backend));
        pools
    }

    fn unknown_backend_error(&self, backend: &Endpoint, scope: &[NamedPool<'_>]) -> CommandError {
        let scope: HashSet<&RuleName> = scope.iter().map(|pool| &pool.plan.rule).collect();
        let names = resolved_names(&self.config.snapshot());
        // One address of a hostname can be drained, but not removed or reweighted.
        let resolved =
            scope.iter().find_map(|pool| Some((pool, names.hostname_of(pool, backend)?)));
        if let Some((pool, name)) = resolved {
            return CommandError::Conflict(format!(
                "{backend} is one of several addresses of {name} in {pool}; use the hostname \
                 to remove or reweight it"
            ));
        }
        let running = self.pool_overrides.running_plan();
        let pools = running.rules.pools();
        let available = pools.filter(|pool| scope.contains(&pool.rule)).flat_map(|pool| {
            pool.backends.iter().map(|configured| format!("{} ({})", configured.address, pool.rule))
        });
        CommandError::NotFound(format!(
            "unknown backend {backend}; available: {}",
            join_truncated(available)
        ))
    }
}

/// The override that puts a `configured` backend in its pool, with `weight` or its own weight.
fn weight_value(configured: &BackendPlan, weight: Option<u32>) -> OverrideValue {
    match weight {
        Some(weight) if weight != configured.weight => {
            let fingerprint = backend_overrides::fingerprint(Some(configured));
            OverrideValue::Weight { weight, fingerprint }
        }
        _ => OverrideValue::Lifted,
    }
}

/// The note for a drain of an address that was stored under these `hostnames`.
fn hostname_note<'a>(hostnames: impl Iterator<Item = &'a Endpoint>) -> String {
    let names: BTreeSet<String> = hostnames.map(ToString::to_string).collect();
    if names.is_empty() {
        return String::new();
    }
    let names = join_truncated(names.into_iter());
    format!("; the drain applies to {names}, even if its address changes")
}

/// Rejects a new backend of a kernel `rule` if NAT can reach none of its resolved `addresses`.
fn check_nat_reach(
    rule: &RuleSpec,
    backend: &Endpoint,
    addresses: &[SocketAddr],
    local_ips: &[IpAddr],
) -> Result<(), CommandError> {
    let clients = ClientFamilies::of(&rule.listen_ranges);
    let obstacles: Option<Vec<_>> = addresses
        .iter()
        .map(|address| NatObstacle::of_address(address.ip(), clients, local_ips))
        .collect();
    let Some(&[obstacle, ..]) = obstacles.as_deref() else { return Ok(()) };
    let (cause, fix) = (obstacle.describe(backend), obstacle.fix());
    Err(CommandError::Invalid(format!("rule `{}`: {cause}; {fix}", rule.name)))
}

fn has_backend(pool: &PoolPlan, backend: &Endpoint) -> bool {
    backend_overrides::find_backend(pool, backend).is_some()
}

/// The names of the pools of `plan` that have the backend.
fn configured_pool_names(plan: &Plan, backend: &Endpoint) -> HashSet<RuleName> {
    let matching = plan.rules.pools().filter(|pool| has_backend(pool, backend));
    matching.map(|pool| pool.rule.clone()).collect()
}

fn filter_by_name<'a>(names: &HashSet<RuleName>, pools: &[NamedPool<'a>]) -> Vec<NamedPool<'a>> {
    pools.iter().filter(|pool| names.contains(&pool.plan.rule)).copied().collect()
}

fn join_pool_names(pools: &[NamedPool<'_>]) -> String {
    join_truncated(pools.iter().map(|pool| pool.plan.rule.to_string()))
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;
    use crate::fixtures;

    fn select(backend: &str) -> BackendSelector {
        BackendSelector {
            rule: None,
            route: None,
            upstream: None,
            backend: backend.parse().unwrap(),
        }
    }

    #[tokio::test]
    async fn earlier_removal_counts_toward_the_last_backend() {
        let config = fixtures::config("");
        let overrides = fixtures::overrides();
        let pools = Arc::new(PoolOverrides::new(config.clone(), overrides.clone()));
        let planner = BackendPlanner::new(config, fixtures::resolver(), pools.clone());
        let (removal, ..) = planner.remove_backend(&select("127.0.0.1:1"), None).unwrap();
        overrides.issue(time::now(), 1, &removal, None).unwrap();
        assert_eq!(pools.running_plan().rules[0].pool.backends.len(), 1);
        let error = planner.remove_backend(&select("127.0.0.1:2"), None).unwrap_err();
        assert!(error.message().contains("is the last backend of web"));
    }
}
