//! Takes the collections through the lifecycle of a node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tidegate_base::common::NodeName;
use tidegate_cluster::MemberView;
use tidegate_config::Plan;

use super::Replicated;
use super::replica::{EncodedRecords, Relay, Replica};
use crate::barrier::{StartupTopic, fetch_now};
use crate::peers::exchange::{self, Exchange, Outcome, Topic};
use crate::services::{
    Drain, Hook, InheritedState, Reload, Reloadable, Service, Startup, Upgrade, done,
};
use crate::state::{NodeHandles, Tasks};
use crate::storage::state_file::{StateFile, json};

const LOG_TARGET: &str = "tidegate::node::replicated";

/// The registered collections of a node.
pub(crate) struct Collections {
    node: Arc<NodeHandles>,
    relay: Relay,
    drivers: BTreeMap<&'static str, Arc<dyn AnyDriver>>,
}

struct Driver<R> {
    node: Arc<NodeHandles>,
    collection: Arc<R>,
}

/// A [`Driver`] without the type of its records.
trait AnyDriver: StartupTopic {
    fn service(self: Arc<Self>) -> Box<dyn Service>;
    fn denials(&self) -> Option<EncodedRecords>;
    fn receive(&self, records: &EncodedRecords) -> Result<&Replica, String>;
    fn respond(&self, peer: NodeName, digest: Option<u64>) -> Hook<'_, Option<EncodedRecords>>;
}

impl Collections {
    pub(crate) fn new(node: Arc<NodeHandles>, relay: Relay) -> Self {
        Collections { node, relay, drivers: BTreeMap::new() }
    }

    pub(crate) fn add<R: Replicated>(&mut self, collection: Arc<R>) {
        Replica::connect(&collection, &self.relay);
        self.drivers.insert(R::NAME, Arc::new(Driver { node: Arc::clone(&self.node), collection }));
    }

    pub(crate) fn services(&self) -> Vec<Box<dyn Service>> {
        self.drivers.values().map(|driver| Arc::clone(driver).service()).collect()
    }

    /// The name and the records of each collection that denies access and is not empty.
    pub(crate) fn denials(&self) -> Vec<(&'static str, EncodedRecords)> {
        self.drivers.iter().filter_map(|(name, driver)| Some((*name, driver.denials()?))).collect()
    }

    /// Adds the records that another process of this node has sent.
    pub(crate) fn receive(&self, name: &str, records: &EncodedRecords) -> Result<&Replica, String> {
        self.drivers.get(name).ok_or("unknown collection")?.receive(records)
    }

    /// Handles the query of the default [`Replicated::exchange`]. Returns `None` if this node does
    /// not share the collection.
    pub(crate) async fn respond(
        &self,
        name: &str,
        peer: &str,
        digest: Option<u64>,
    ) -> Option<EncodedRecords> {
        self.drivers.get(name)?.respond(peer.into(), digest).await
    }
}

/// Fetches the records that a new plan starts to enforce, which the node may not have followed so far.
impl Reloadable for Arc<Collections> {
    fn reload<'a>(&'a self, plan: &'a Plan, step: Reload) -> Hook<'a> {
        // The startup barrier covers the first plan.
        if step != Reload::Load || !self.node.phase.is_serving() {
            return done();
        }
        let (running, mut fetches) = (self.node.config.plan(), Vec::new());
        for driver in self.drivers.values() {
            if driver.is_needed(plan) && !driver.is_needed(&running) {
                fetches.push(fetch_now(&self.node, &**driver));
            }
        }
        Box::pin(async move { drop(join_all(fetches).await) })
    }
}

impl<R: Replicated> Driver<R> {
    /// Records that decide who is admitted require encrypted gossip.
    fn is_shared(&self) -> bool {
        let cluster = self.node.config.boot_plan.cluster.as_ref();
        cluster.is_some_and(|cluster| !R::DENIES_ACCESS || cluster.keys.is_some())
    }

    fn load(&self) {
        let file = &self.collection.replica().file;
        let Some(dir) = file.dir() else { return };
        for item in R::FILES {
            let records = json::load(dir, item);
            if !records.is_empty() {
                self.collection.restore(records);
                // This replaces an outdated copy, and removes the records that were meant for one start.
                file.mark_changed();
            }
        }
    }
}

impl<R: Replicated> AnyDriver for Driver<R> {
    fn service(self: Arc<Self>) -> Box<dyn Service> {
        Box::new(self)
    }

    fn denials(&self) -> Option<EncodedRecords> {
        let records = if R::DENIES_ACCESS { self.collection.records() } else { Vec::new() };
        (!records.is_empty()).then(|| EncodedRecords::new(&records))
    }

    fn receive(&self, records: &EncodedRecords) -> Result<&Replica, String> {
        self.collection.add(&records.decode()?);
        Ok(self.collection.replica())
    }

    fn respond(&self, peer: NodeName, digest: Option<u64>) -> Hook<'_, Option<EncodedRecords>> {
        Box::pin(async move {
            if digest != self.collection.digest().await {
                self.collection.replica().announcing.lock().insert(peer);
            }
            self.is_shared().then(|| EncodedRecords::new(&self.collection.records()))
        })
    }
}

impl<R: Replicated> Service for Arc<Driver<R>> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        if step == self.collection.load_step() {
            self.load();
        }
        if step == Startup::Complete {
            exchange::spawn(tasks, &self.node, self);
        }
        done()
    }

    fn startup_topic(&self) -> Option<Arc<dyn StartupTopic>> {
        Some(self.clone())
    }

    fn drain<'a>(&'a self, step: Drain) -> Hook<'a> {
        match step {
            Drain::Idle { .. } if !R::HAS_FINAL_SAVE => {
                Box::pin(self.collection.replica().file.flush())
            }
            _ => done(),
        }
    }

    fn upgrade<'a>(&'a self, step: Upgrade<'a>) -> Hook<'a> {
        if let Upgrade::Import(state) = step {
            let records = state.collections.get(R::UPGRADE_FIELD);
            match records.map_or(Ok(Vec::new()), EncodedRecords::decode) {
                Ok(records) => self.collection.restore(records),
                Err(error) => {
                    tracing::warn!(target: LOG_TARGET, collection = R::NAME, error, "cannot read the records of the previous process");
                }
            }
        }
        done()
    }

    fn export(&self, state: &mut InheritedState) {
        let records = EncodedRecords::new(&self.collection.records());
        state.collections.insert(R::UPGRADE_FIELD.to_owned(), records);
    }

    fn state_file(&self) -> Option<Arc<StateFile>> {
        Some(self.collection.replica().file.clone())
    }
}

impl<R: Replicated> StartupTopic for Driver<R> {
    fn name(&self) -> &'static str {
        R::NAME
    }

    fn is_needed(&self, plan: &Plan) -> bool {
        R::DENIES_ACCESS && self.is_shared() && R::is_enforced_by(plan)
    }

    fn delays_upgrade(&self) -> bool {
        R::DENIES_ACCESS
    }

    fn fetch<'a>(&'a self, peer: &'a MemberView) -> BoxFuture<'a, bool> {
        Box::pin(async { self.collection.exchange(&self.node, peer).await != Outcome::Failed })
    }
}

impl<R: Replicated> Exchange for Driver<R> {
    const TOPIC: Topic = R::TOPIC;
    const REPEAT_INTERVAL: Duration = R::REPEAT_INTERVAL;

    async fn digest(&self) -> Option<u64> {
        self.collection.digest().await
    }

    async fn exchange(self: Arc<Self>, peer: &MemberView) -> Outcome {
        self.collection.exchange(&self.node, peer).await
    }

    fn retain_peers(&self, peers: &[MemberView]) {
        self.collection.retain_peers(peers);
    }

    fn take_announcing_peers(&self) -> Vec<NodeName> {
        self.collection.replica().announcing.lock().drain().collect()
    }

    fn unsettled_peers(&self) -> Vec<NodeName> {
        self.collection.unsettled_peers()
    }
}
