//! The watches of a node. A watch runs for as long as a pool subscribes to it.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::common::tasks::spawn_supervised;
use tidegate_base::common::{Service, time};
use tidegate_config::Plan;
use tidegate_config::plan::DiscoveryPlan;
use tidegate_net::Resolver;
use tidegate_proxy::upstream::{Discovery, ServiceState};
use tokio::sync::watch;

use crate::feed::{Feed, FeedDeps, ServiceStates};
use crate::filter::{AddressFilter, RuleListeners, rule_listeners};
use crate::overlap::Overlap;
use crate::readiness::FirstLists;
use crate::relay::watch_or_follow;
use crate::store::{SavedList, list_id};
use crate::tracker::{KnownList, Tracker};

/// How long a list without a watch is kept, so that a change can be reverted during an outage.
const RETENTION: Duration = Duration::from_secs(3600);

/// The watches of all services that the pools of a node use.
pub struct Watches {
    pub(crate) deps: Arc<FeedDeps>,
    table: Arc<Mutex<Table>>,
}

#[derive(Default)]
struct Table {
    /// The settings for new watches.
    plan: DiscoveryPlan,
    rule_listeners: RuleListeners,
    first_lists: Option<FirstLists>,
    feeds: BTreeMap<Service, Arc<Feed>>,
    /// The lists without a watch by [`list_id`], with the time at which they expire.
    unused: HashMap<String, (KnownList, Instant)>,
}

impl Watches {
    /// Starts without any watch. `on_list_change` is called whenever a list needs to be saved, and
    /// must not call back into the watches.
    pub fn new(
        plan: &Plan,
        resolver: Resolver,
        on_list_change: impl Fn() + Send + Sync + 'static,
    ) -> Watches {
        Watches {
            deps: Arc::new(FeedDeps {
                resolver,
                filter: AddressFilter::new(plan),
                overlap: Overlap::new(time::now()),
                on_list_change: Box::new(on_list_change),
                state_changed: watch::Sender::default(),
                relayed: watch::Sender::default(),
                awaits_handover: AtomicBool::new(false),
            }),
            table: Arc::default(),
        }
    }

    /// Applies `plan` only to the watches that start from now on.
    pub fn stage(&self, plan: &Plan) {
        let mut table = self.table.lock();
        (table.plan, table.rule_listeners) = (plan.discovery.clone(), rule_listeners(plan));
    }

    /// Applies `plan` to all watches. They keep their lists until the new server responds.
    pub fn configure(&self, plan: &Plan) {
        self.stage(plan);
        let plan = &plan.discovery;
        self.table.lock().unused.retain(|_, (_, expiry)| *expiry > time::now());
        for feed in self.feeds() {
            feed.modify(|tracker, _| tracker.empty_grace = plan.empty_grace);
            let listeners = self.table.lock().rule_listeners.get(&feed.service).cloned();
            feed.set_rule_listeners(listeners.unwrap_or_default());
            // A watch whose provider was removed ends with its pools.
            let Some(api) = plan.api(&feed.service) else { continue };
            feed.api.send_if_modified(|current| current.replace(api.clone()).as_ref() != Some(api));
        }
    }

    /// Makes the node's readiness wait for the services of the staged plan.
    pub fn await_first_lists(&self) {
        let mut table = self.table.lock();
        let services = table.rule_listeners.keys().cloned().collect();
        table.first_lists = Some(FirstLists::new(services, time::now()));
    }

    /// Names the services whose first lists a starting node still waits for.
    pub fn not_ready_reason(&self) -> Option<String> {
        let Table { first_lists, feeds, .. } = &*self.table.lock();
        first_lists.as_ref()?.not_ready_reason(time::now(), |service| {
            feeds.get(service).is_some_and(|feed| feed.read(|tracker| tracker.list.is_none()))
        })
    }

    pub(crate) fn feed(&self, service: &Service) -> Option<Arc<Feed>> {
        self.table.lock().feeds.get(service).cloned()
    }

    pub(crate) fn feeds(&self) -> Vec<Arc<Feed>> {
        self.table.lock().feeds.values().cloned().collect()
    }

    /// Gives `lists` to the watches that have none, and keeps the rest for later watches.
    pub fn import(&self, lists: &[SavedList]) {
        let (table, now) = (&mut *self.table.lock(), time::now());
        for saved in lists {
            let list = saved.restore(&self.deps.filter, now, time::unix_ms());
            table.unused.insert(saved.id.clone(), (list, now + RETENTION));
        }
        for feed in table.feeds.values() {
            if let Some((list, _)) = table.unused.remove(&id_of(feed)) {
                feed.hosts.inherit(list.hosts.clone());
                feed.modify(|tracker, _| _ = tracker.list.get_or_insert(list));
                feed.filter_lists();
            }
        }
        self.deps.overlap.restart(now);
        self.deps.awaits_handover.store(false, Relaxed);
        table.feeds.values().for_each(|feed| feed.hosts.changed.notify_one());
    }

    /// Signals each change of a service's state.
    pub fn state_changes(&self) -> watch::Receiver<()> {
        self.deps.state_changed.subscribe()
    }

    /// Brings `sent` up to date, and returns the states that have changed.
    pub fn export_changes(&self, sent: &mut ServiceStates) -> ServiceStates {
        let mut changes = ServiceStates::new();
        for feed in self.feeds() {
            let (name, state) = (feed.service.to_string(), feed.state.borrow().clone());
            if sent.get(&name).is_none_or(|previous| **previous != state) {
                changes.insert(name, Arc::new(state));
            }
        }
        sent.extend(changes.clone());
        changes
    }

    /// Applies the `changes` of the current process, which suspends this process's watches.
    pub fn import_changes(&self, changes: ServiceStates) {
        self.deps.relayed.send_modify(|states| states.extend(changes));
    }

    /// Whether a pool that subscribes to `service` gets a usable instance even if the API fails.
    pub(crate) fn has_fallback(&self, service: &Service, plan: &DiscoveryPlan) -> bool {
        let table = self.table.lock();
        if let Some(feed) = table.feeds.get(service) {
            return feed.read(Tracker::has_usable_instance);
        }
        let saved = table.unused.get(&list_id(service, plan.api(service)));
        saved.is_some_and(|(list, expiry)| list.has_usable_instance() && *expiry > time::now())
    }

    /// Keeps the list of `feed` for a later watch.
    pub(crate) fn retain_list(&self, feed: &Feed) {
        self.table.lock().retain_list(feed);
    }

    /// All known lists, for `state_dir` and for the new process of an upgrade.
    pub fn saved_lists(&self) -> Vec<SavedList> {
        let (table, now, unix_ms) = (self.table.lock(), time::now(), time::unix_ms());
        let unused = table.unused.iter().filter(|(_, (_, expiry))| *expiry > now);
        let mut lists: BTreeMap<_, _> =
            unused.map(|(id, (list, _))| (id.clone(), list.clone())).collect();
        lists.extend(table.feeds.values().filter_map(|feed| list_of(feed)));
        drop(table);
        lists.into_iter().map(|(id, list)| SavedList::new(id, &list, now, unix_ms)).collect()
    }

    /// Makes new watches expect [`Watches::import`] to bring the lists of the previous process.
    pub fn expect_handover(&self) {
        self.deps.awaits_handover.store(true, Relaxed);
    }

    /// Whether no service is watched.
    pub fn is_idle(&self) -> bool {
        self.table.lock().feeds.is_empty()
    }

    /// Whether a pool subscribes to `service`.
    pub fn is_watched(&self, service: &Service) -> bool {
        self.table.lock().feeds.contains_key(service)
    }
}

impl Table {
    fn retain_list(&mut self, feed: &Feed) {
        let expiry = time::now() + RETENTION;
        self.unused.extend(list_of(feed).map(|(id, list)| (id, (list, expiry))));
    }
}

impl Discovery for Watches {
    /// Subscribes to the state of `service`. The first subscriber starts its watch, which falls
    /// back to a saved list if there is one.
    fn subscribe(&self, service: &Service) -> watch::Receiver<ServiceState> {
        let (mut table, now) = (self.table.lock(), time::now());
        if let Some(feed) = table.feeds.get(service) {
            return feed.state.subscribe();
        }
        let api = table.plan.api(service).cloned();
        let saved = table.unused.remove(&list_id(service, api.as_ref()));
        let saved = saved.filter(|(_, expiry)| *expiry > now).map(|(list, _)| list);
        let mut tracker = Tracker::new(saved, table.plan.empty_grace, now);
        if self.deps.awaits_handover.load(Relaxed) {
            tracker.expect_handover();
        }
        let feed = Arc::new(Feed::new(service.clone(), api, tracker, Arc::clone(&self.deps)));
        feed.set_rule_listeners(table.rule_listeners.get(service).cloned().unwrap_or_default());
        let receiver = feed.state.subscribe();
        table.feeds.insert(service.clone(), Arc::clone(&feed));
        spawn_supervised("service watch", run_while_used(feed, Arc::downgrade(&self.table)));
        receiver
    }
}

/// Keeps `feed` up to date until its last subscriber is gone. Then removes it from the table, and
/// keeps its list for a later watch.
async fn run_while_used(feed: Arc<Feed>, table: Weak<Mutex<Table>>) {
    loop {
        tokio::select! {
            () = watch_or_follow(&feed) => {}
            () = feed.state.closed() => {}
        }
        let Some(table) = table.upgrade() else { return };
        let mut table = table.lock();
        // A pool may have subscribed in the meantime.
        if feed.state.is_closed() {
            table.feeds.remove(&feed.service);
            table.retain_list(&feed);
            return;
        }
    }
}

fn id_of(feed: &Feed) -> String {
    list_id(&feed.service, feed.api.borrow().as_ref())
}

fn list_of(feed: &Feed) -> Option<(String, KnownList)> {
    let list = feed.read(|tracker| tracker.list_to_save().cloned())?;
    Some((id_of(feed), KnownList { hosts: feed.hosts.addresses(), ..list }))
}
