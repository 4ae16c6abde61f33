//! Publishes the state of one service to its pools, and logs its problems.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::common::{Service, time};
use tidegate_config::plan::DiscoveryApi;
use tidegate_net::Resolver;
use tidegate_proxy::upstream::ServiceState;
use tokio::sync::{Notify, watch};
use tokio::time::timeout_at;

use crate::filter::AddressFilter;
use crate::hosts::Hosts;
use crate::listing::Listing;
use crate::overlap::Overlap;
use crate::tracker::Tracker;
use crate::watch_health::WatchOutcome;

const LOG_TARGET: &str = "tidegate::node::discovery::feed";

/// The states of services by name.
pub type ServiceStates = HashMap<String, Arc<ServiceState>>;

/// The resources that all feeds of a node share.
pub(crate) struct FeedDeps {
    pub(crate) resolver: Resolver,
    pub(crate) filter: AddressFilter,
    pub(crate) overlap: Overlap,
    pub(crate) on_list_change: Box<dyn Fn() + Send + Sync>,
    pub(crate) state_changed: watch::Sender<()>,
    /// In an old process, the states that the current process has sent.
    pub(crate) relayed: watch::Sender<ServiceStates>,
    /// This is the new process of an upgrade, and it has not imported the lists yet.
    pub(crate) awaits_handover: AtomicBool,
}

pub(crate) struct Feed {
    pub(crate) service: Service,
    pub(crate) deps: Arc<FeedDeps>,
    /// `None` if the provider is not configured. A change restarts the watch.
    pub(crate) api: watch::Sender<Option<DiscoveryApi>>,
    pub(crate) state: watch::Sender<ServiceState>,
    pub(crate) hosts: Hosts,
    /// The listeners of the rules that use the service.
    rule_listeners: Mutex<BTreeSet<SocketAddr>>,
    tracker: Mutex<Tracker>,
    deadline_changed: Notify,
}

impl Feed {
    pub(crate) fn new(
        service: Service,
        api: Option<DiscoveryApi>,
        tracker: Tracker,
        deps: Arc<FeedDeps>,
    ) -> Feed {
        let (api, state) = (watch::Sender::new(api), watch::Sender::new(tracker.state()));
        let hosts = Hosts::default();
        if let Some(saved) = tracker.list_to_save() {
            hosts.inherit(saved.hosts.clone());
        }
        let (tracker, deadline_changed) = (Mutex::new(tracker), Notify::new());
        let rule_listeners = Mutex::default();
        Feed { service, deps, api, state, hosts, rule_listeners, tracker, deadline_changed }
    }

    pub(crate) fn update(&self, result: Result<Listing, String>) {
        let result = result.map(|listing| self.filter(listing));
        self.modify(|tracker, now| tracker.update(result, now));
    }

    /// Excludes `listeners` from the lists, in place of the previous ones.
    pub(crate) fn set_rule_listeners(&self, listeners: BTreeSet<SocketAddr>) {
        let previous = std::mem::replace(&mut *self.rule_listeners.lock(), listeners.clone());
        if !previous.is_subset(&listeners) && self.read(|tracker| tracker.ignored.count > 0) {
            // Only a new list can return the instances that were ignored.
            self.api.send_modify(|_| {});
        }
        self.filter_lists();
    }

    /// Filters the current and the saved list again.
    pub(crate) fn filter_lists(&self) {
        self.modify(|tracker, _| tracker.filter_lists(|listing| self.filter(listing)));
    }

    fn filter(&self, listing: Listing) -> Listing {
        self.deps.filter.apply(&self.rule_listeners.lock(), listing)
    }

    pub(crate) fn confirm(&self) {
        self.modify(Tracker::confirm);
    }

    pub(crate) fn record_watch(&self, outcome: WatchOutcome) {
        self.modify(|tracker, _| tracker.watch.record(outcome));
    }

    pub(crate) fn watch_duration(&self) -> Duration {
        self.read(|tracker| tracker.watch.next_duration())
    }

    pub(crate) fn read<T>(&self, read: impl FnOnce(&Tracker) -> T) -> T {
        read(&self.tracker.lock())
    }

    /// Changes the tracker, and publishes the effect.
    pub(crate) fn modify(&self, change: impl FnOnce(&mut Tracker, Instant)) {
        let (mut tracker, service) = (self.tracker.lock(), &self.service);
        let (deadline, example) = (tracker.deadline(), tracker.ignored.example.clone());
        change(&mut tracker, time::now());
        if tracker.deadline() != deadline {
            self.deadline_changed.notify_one();
        }
        if let Some(first) = &tracker.ignored.example
            && tracker.ignored.example != example
        {
            let count = tracker.ignored.count;
            tracing::warn!(target: LOG_TARGET, %service, count, first, "ignoring discovered instances");
        }
        let (previous, next) = (self.state.borrow().clone(), tracker.state());
        let is_new_list = next.instances != previous.instances;
        if is_new_list {
            (self.deps.on_list_change)();
        }
        match &next.error {
            error if *error == previous.error => {}
            Some(error) => {
                tracing::warn!(target: LOG_TARGET, %service, error, "cannot discover backends")
            }
            None => tracing::info!(target: LOG_TARGET, %service, "service discovery recovered"),
        }
        if is_new_list || next.is_unlisted != previous.is_unlisted || next.error != previous.error {
            self.state.send_replace(next);
            self.deps.state_changed.send_replace(());
        }
    }

    /// Runs the tracker's timers. Never returns.
    pub(crate) async fn run_timers(&self) {
        loop {
            let changed = self.deadline_changed.notified();
            match self.read(Tracker::deadline) {
                Some(deadline) => _ = timeout_at(deadline.into(), changed).await,
                None => changed.await,
            }
            self.modify(Tracker::tick);
        }
    }
}
