//! Rejects a configuration that replaces backends with a service that has no usable instance,
//! and warns about any other new use of such a service.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use parking_lot::Mutex;
use tidegate_base::common::Service;
use tidegate_config::Plan;
use tidegate_discovery::{EmptyService, ListOrigin, QuerySettings, Watches};
use tokio::time::{sleep, timeout};

use super::replacements::{BackendScopes, EmptyServices};
use crate::overrides::pools::PoolOverrides;
use crate::state::ActiveConfig;

const TIMEOUT: Duration = Duration::from_secs(5);
/// How long a reload waits for a result that can only cause a warning.
const WARNING_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of services that get a warning of their own.
const MAX_WARNINGS: usize = 10;
/// The pause between two queries for the services of a rejected file.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Checks the discovered services of a configuration before it runs.
pub(crate) struct Preflight {
    config: Arc<ActiveConfig>,
    discovery: Arc<Watches>,
    pool_overrides: Arc<PoolOverrides>,
    awaited: Mutex<Option<Arc<AwaitedServices>>>,
}

/// The services for which the last reload was rejected, with the settings of the rejected file.
struct AwaitedServices {
    services: BTreeSet<Service>,
    settings: QuerySettings,
}

impl Preflight {
    pub(crate) fn new(
        config: Arc<ActiveConfig>,
        discovery: Arc<Watches>,
        pool_overrides: Arc<PoolOverrides>,
    ) -> Self {
        Preflight { config, discovery, pool_overrides, awaited: Mutex::default() }
    }

    /// Cancels the retry of a rejected file, because the file is being read again.
    pub(crate) fn cancel_reload_retry(&self) {
        *self.awaited.lock() = None;
    }

    /// Checks that each service that replaces running backends in `next` has a usable instance.
    pub(crate) async fn check_new_services(&self, next: &Plan) -> Result<(), String> {
        self.check_services(self.replacement_services(next), next).await
    }

    async fn check_services(&self, services: BTreeSet<Service>, next: &Plan) -> Result<(), String> {
        let settings = QuerySettings::of(next);
        let mut queries = Vec::new();
        for service in services {
            queries.push(Box::pin(self.discovery.prefetch(service, &settings, TIMEOUT)));
        }
        try_join_all(queries).await.map_err(|empty| rejection(&empty.name, &empty.cause))?;
        Ok(())
    }

    /// Like [`Preflight::check_new_services`] for the node's own file, which is retried after a rejection.
    pub(crate) async fn check_file_services(&self, next: &Plan) -> Result<(), String> {
        let services = self.replacement_services(next);
        let Err(error) = self.check_services(services.clone(), next).await else { return Ok(()) };
        *self.awaited.lock() =
            Some(Arc::new(AwaitedServices { services, settings: QuerySettings::of(next) }));
        Err(format!("{error} (the node retries this file automatically)"))
    }

    /// Resolves when the APIs list a usable instance of each service for which the last reload was
    /// rejected. Never resolves if that reload had another outcome.
    pub(crate) async fn awaited_services_ready(&self) {
        let awaited = self.awaited.lock().clone();
        let Some(awaited) = awaited else { return std::future::pending().await };
        // One service at a time, so that a long wait puts little load on the API.
        for service in &awaited.services {
            while Box::pin(self.discovery.prefetch(service.clone(), &awaited.settings, TIMEOUT))
                .await
                != Ok(ListOrigin::Api)
            {
                sleep(RETRY_INTERVAL).await;
            }
        }
        // This also paces the reloads for a service that keeps losing its instances.
        sleep(RETRY_INTERVAL).await;
    }

    /// Warns about each service without a usable instance that `next` adds, or uses in another
    /// route. `next` must have passed [`Preflight::check_new_services`].
    pub(crate) async fn new_service_warnings(&self, next: &Plan) -> Vec<String> {
        let (mut services, mut empty) = (self.newly_used_services(next), BTreeMap::new());
        for (service, cause) in self.discovery.empty_services() {
            if services.contains(&service) {
                empty.insert(service.to_string(), cause);
            }
        }
        services.retain(|service| !self.discovery.is_watched(service));
        let settings = QuerySettings::of(next);
        let mut queries = Vec::new();
        for service in services {
            queries.push(Box::pin(self.discovery.prefetch(service, &settings, WARNING_TIMEOUT)));
        }
        let results = join_all(queries).await;
        for EmptyService { name, cause } in results.into_iter().filter_map(Result::err) {
            empty.insert(name, cause);
        }
        let mut warnings = Vec::new();
        for (service, cause) in empty.iter().take(MAX_WARNINGS) {
            warnings.push(format!("found no usable instance of {service}: {cause}"));
        }
        if empty.len() > MAX_WARNINGS {
            warnings.push(format!("found no usable instance of {} services in total", empty.len()));
        }
        warnings
    }

    /// Returns a warning if `next` moves a running service to a server that has no instance of it.
    pub(crate) async fn new_server_warning(&self, next: &Plan) -> Option<String> {
        let settings = QuerySettings::of(next);
        let plan = self.config.plan();
        let mut queries = Vec::new();
        for service in BTreeSet::from_iter(services_by_name(next).into_values()) {
            if self.discovery.is_moved(&service, &plan.discovery, &next.discovery) {
                queries.push(Box::pin(self.discovery.prefetch(service, &settings, TIMEOUT)));
            }
        }
        let EmptyService { name, cause } =
            timeout(WARNING_TIMEOUT, try_join_all(queries)).await.ok()?.err()?;
        Some(format!("{name} will lose its backends with the new discovery server: {cause}"))
    }

    /// Describes the services without a usable instance, or returns `None` if there are none. The
    /// new process of an upgrade sends this to the running process, which may reject the upgrade.
    pub(super) fn empty_services(&self) -> Option<EmptyServices> {
        let by_service = self.discovery.empty_services();
        if by_service.is_empty() {
            return None;
        }
        let file_plan = self.config.plan();
        let plan = self.pool_overrides.plan_for_build(&file_plan);
        let causes = services_by_name(&plan)
            .into_iter()
            .filter_map(|(name, service)| Some((name, by_service.get(&service)?.clone())))
            .collect();
        Some(EmptyServices { causes, scopes: BackendScopes::of(&plan).into_report() })
    }

    /// Rejects an upgrade in which an empty service replaces running backends.
    pub(super) fn check_empty_services(&self, empty: &EmptyServices) -> Result<(), String> {
        let running = self.running_scopes();
        let names = running.replacements(&empty.scopes.decode(&running), &self.resolved_backends());
        let first = names.iter().find_map(|name| empty.causes.get_key_value(name));
        first.map_or(Ok(()), |(name, cause)| Err(rejection(name, cause)))
    }

    /// The services that `next` introduces or adds to another route. Services that replace running
    /// backends are omitted, because they have a stricter check.
    fn newly_used_services(&self, next: &Plan) -> BTreeSet<Service> {
        let mut services = services_by_name(next);
        if services.is_empty() {
            return BTreeSet::new();
        }
        let plan = self.config.plan();
        let (known, checked) = (services_by_name(&plan), self.replacement_services(next));
        let added = BackendScopes::of(&plan).additions(&BackendScopes::of(next));
        services.retain(|name, _| added.contains(name) || !known.contains_key(name));
        services.into_values().filter(|service| !checked.contains(service)).collect()
    }

    /// The services that `next` puts in the place of running backends that have an address.
    fn replacement_services(&self, next: &Plan) -> BTreeSet<Service> {
        let next = self.pool_overrides.plan_for_build(next);
        let mut services = services_by_name(&next);
        if services.is_empty() {
            return BTreeSet::new();
        }
        let names = self
            .running_scopes()
            .replacements(&BackendScopes::of(&next), &self.resolved_backends());
        names.iter().filter_map(|name| services.remove(name)).collect()
    }

    fn running_scopes(&self) -> BackendScopes {
        BackendScopes::of(&self.pool_overrides.plan_for_build(&self.config.plan()))
    }

    /// The names of the running backends that have a known address.
    fn resolved_backends(&self) -> HashSet<String> {
        let snapshot = self.config.snapshot();
        snapshot
            .pools()
            .flat_map(|pool| pool.members())
            .filter(|(_, address)| address.tcp().is_none_or(|tcp| !tcp.ip().is_unspecified()))
            .map(|(name, _)| name.to_string())
            .collect()
    }
}

fn services_by_name(plan: &Plan) -> BTreeMap<String, Service> {
    let backends = plan.rules.iter().flat_map(|rule| rule.pools()).flat_map(|pool| &pool.backends);
    let names = backends.map(|backend| &backend.address);
    names.filter_map(|name| name.service().map(|service| (name.to_string(), service))).collect()
}

fn rejection(service: &str, cause: &str) -> String {
    format!(
        "cannot replace running backends with {service}: {cause}; retry when it has instances, or \
         add it first and remove the old backends in a second change"
    )
}
