//! Loads, saves and hands over the purge log as the node starts, stops and upgrades.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::store::{FILE_NAME, PurgeStore};
use crate::base::metrics::Sink;
use crate::base::time;
use crate::node::instance::Node;
use crate::node::services::{Drain, Hook, InheritedState, Service, Startup, Upgrade, done};
use crate::node::state_file;

const MIN_SAVE_INTERVAL: Duration = Duration::from_secs(2);
const FINAL_SAVE_TIMEOUT: Duration = Duration::from_secs(5);

impl Service for Arc<PurgeStore> {
    fn start<'a>(&'a self, node: &'a Arc<Node>, step: Startup) -> Hook<'a> {
        match (step, &self.dir) {
            (Startup::Created, Some(dir)) if !node.is_successor => {
                for snapshot in state_file::load(dir, FILE_NAME) {
                    self.purges.restore(time::now(), time::unix_ms(), snapshot);
                }
            }
            (Startup::Complete, Some(_)) => {
                node.spawn("purge store", Arc::clone(self).save_on_request(Arc::downgrade(node)));
            }
            _ => {}
        }
        done()
    }

    fn drain<'a>(&'a self, node: &'a Arc<Node>, step: Drain) -> Hook<'a> {
        Box::pin(async move {
            if matches!(step, Drain::Idle { .. }) && !node.is_superseded() {
                let _ = timeout(FINAL_SAVE_TIMEOUT, Arc::clone(self).save()).await;
            }
        })
    }

    fn upgrade<'a>(&'a self, _node: &'a Node, step: Upgrade<'a>) -> Hook<'a> {
        match step {
            Upgrade::Import(InheritedState { purges: Some(snapshot), .. }) => {
                self.purges.restore(time::now(), time::unix_ms(), snapshot.clone());
            }
            // Saves are skipped during the handover.
            Upgrade::Resume => self.request_save(),
            _ => {}
        }
        done()
    }

    fn export(&self, state: &mut InheritedState) {
        if self.is_clustered {
            state.purges = self.purges.snapshot(time::now(), time::unix_ms());
        }
    }

    fn metrics(&self, _out: &mut dyn Sink) {}
}

impl PurgeStore {
    async fn save_on_request(self: Arc<Self>, node: Weak<Node>) {
        loop {
            self.save_requested.notified().await;
            if node.upgrade().is_some_and(|node| !node.is_superseded()) {
                Arc::clone(&self).save().await;
            }
            sleep(MIN_SAVE_INTERVAL).await;
        }
    }
}
