//! Queries the services of a configuration that is not running yet.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::common::{Service, time};
use tidegate_config::Plan;
use tidegate_config::plan::DiscoveryPlan;
use tokio::time::sleep;

use crate::feed::Feed;
use crate::filter::{RuleListeners, rule_listeners};
use crate::store::list_id;
use crate::tracker::Tracker;
use crate::watcher;
use crate::watches::Watches;

/// The parts of a plan that determine the result of a query.
pub struct QuerySettings {
    plan: DiscoveryPlan,
    listeners: RuleListeners,
}

/// How a service is known to have a usable instance.
#[derive(Debug, PartialEq)]
pub enum ListOrigin {
    /// The API has just listed it.
    Api,
    /// The query failed, but an earlier list has it.
    Fallback,
}

/// A service without a usable instance.
#[derive(Debug, PartialEq)]
pub struct EmptyService {
    /// The service as the configuration names it.
    pub name: String,
    /// Why no instance is usable.
    pub cause: String,
}

impl QuerySettings {
    /// Copies the settings from `plan`.
    pub fn of(plan: &Plan) -> Self {
        QuerySettings { plan: plan.discovery.clone(), listeners: rule_listeners(plan) }
    }
}

impl Watches {
    /// Checks that `service` has a usable instance, and returns whether that is known from the API or
    /// only from an earlier list. It queries the API for up to `max_wait` with a temporary watch, so
    /// that running watches are not affected, and keeps the list for a later watch.
    ///
    /// # Errors
    /// The service has no usable instance.
    pub async fn prefetch(
        &self,
        service: Service,
        settings: &QuerySettings,
        max_wait: Duration,
    ) -> Result<ListOrigin, EmptyService> {
        let QuerySettings { plan, listeners } = settings;
        // A known list may be outdated, so it counts only if the query fails.
        let has_fallback = self.has_fallback(&service, plan);
        let uses_fallback = |tracker: &Tracker| has_fallback && !tracker.has_result();
        let is_done = |tracker: &Tracker| is_conclusive(tracker) || uses_fallback(tracker);
        let (api, tracker) =
            (plan.api(&service).cloned(), Tracker::new(None, plan.empty_grace, time::now()));
        let feed = Feed::new(service, api, tracker, Arc::clone(&self.deps));
        feed.set_rule_listeners(listeners.get(&feed.service).cloned().unwrap_or_default());
        let mut updates = feed.state.subscribe();
        let response = async { while updates.changed().await.is_ok() && !feed.read(is_done) {} };
        tokio::select! {
            biased;
            () = watcher::run(&feed) => {}
            () = response => {}
            () = sleep(max_wait) => {}
        }
        if feed.read(uses_fallback) {
            return Ok(ListOrigin::Fallback);
        }
        // An empty list also replaces the known one, whose addresses the API no longer lists.
        self.retain_list(&feed);
        if !feed.read(Tracker::has_usable_instance) {
            return Err(EmptyService { name: feed.service.to_string(), cause: feed.read(cause) });
        }
        Ok(ListOrigin::Api)
    }

    /// The watched services that have no usable instance, each with the cause.
    pub fn empty_services(&self) -> BTreeMap<Service, String> {
        let mut causes = BTreeMap::new();
        for feed in self.feeds() {
            if !feed.read(Tracker::has_usable_instance) {
                causes.insert(feed.service.clone(), feed.read(cause));
            }
        }
        causes
    }

    /// Whether `service` has a usable instance, and `next` moves it to another server or datacenter.
    pub fn is_moved(
        &self,
        service: &Service,
        current: &DiscoveryPlan,
        next: &DiscoveryPlan,
    ) -> bool {
        list_id(service, current.api(service)) != list_id(service, next.api(service))
            && self.has_fallback(service, next)
    }
}

/// Whether there is no reason to wait for another result: the service has a usable instance, or is
/// empty without any problem. An error can be temporary, and the hostname of an ignored instance
/// may still resolve.
fn is_conclusive(tracker: &Tracker) -> bool {
    tracker.has_usable_instance() || (tracker.error().is_none() && tracker.ignored.count == 0)
}

/// Why a service has no usable instance.
fn cause(tracker: &Tracker) -> String {
    let cause = tracker.error().or(tracker.ignored.example.as_deref());
    let default = match tracker.has_result() {
        true => "all of its instances are draining or have weight 0",
        false => "the API did not respond",
    };
    cause.or_else(|| tracker.problem()).unwrap_or(default).to_owned()
}
