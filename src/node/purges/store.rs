//! Keeps the purge log of a cluster node across restarts and upgrades, because an unreachable peer
//! may have no other source for a purge.

use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::base::metrics::Sink;
use crate::base::time;
use crate::cluster::purges::Purges;
use crate::config::Plan;
use crate::node::instance::Node;
use crate::node::services::{Drain, Hook, InheritedState, Service, Startup, Upgrade, done};
use crate::node::state_file;

const FILE_NAME: &str = "purges.json";
const MIN_SAVE_INTERVAL: Duration = Duration::from_secs(2);
const FINAL_SAVE_TIMEOUT: Duration = Duration::from_secs(5);

pub(in crate::node) struct PurgeStore {
    purges: Arc<Purges>,
    is_clustered: bool,
    dir: Option<PathBuf>,
    save_requested: Notify,
    write_lock: Mutex<()>,
}

impl PurgeStore {
    pub(in crate::node) fn new(plan: &Plan, purges: Arc<Purges>) -> Arc<Self> {
        Arc::new(PurgeStore {
            purges,
            is_clustered: plan.cluster.is_some(),
            dir: plan.cluster.as_ref().and_then(|cluster| cluster.state_dir.clone()),
            save_requested: Notify::new(),
            write_lock: Mutex::new(()),
        })
    }

    /// Saves the log in the background, in case the process crashes.
    pub(super) fn request_save(&self) {
        self.save_requested.notify_one();
    }

    async fn save_on_request(self: Arc<Self>, node: Weak<Node>) {
        loop {
            self.save_requested.notified().await;
            if node.upgrade().is_some_and(|node| !node.is_superseded()) {
                Arc::clone(&self).save().await;
            }
            sleep(MIN_SAVE_INTERVAL).await;
        }
    }

    async fn save(self: Arc<Self>) {
        let Some(dir) = self.dir.clone() else { return };
        let write = move || {
            let _guard = self.write_lock.lock();
            if let Some(snapshot) = self.purges.snapshot(time::now(), time::unix_ms())
                && let Err(error) = state_file::save(&dir, FILE_NAME, &[snapshot])
            {
                tracing::warn!(%error, "cannot save the purge log");
            }
        };
        let _ = spawn_blocking(write).await;
    }
}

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
