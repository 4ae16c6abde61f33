//! Saved usage in the startup, shutdown and upgrade of a node.

use std::sync::Arc;

use super::StandaloneUsage;
use crate::base::metrics::Sink;
use crate::cluster::state::WriterStatus;
use crate::node::instance::Node;
use crate::node::services::{Drain, Hook, Service, Startup, Upgrade, done};

impl Node {
    /// The results of writing the usage file, with or without a cluster.
    pub(in crate::node) fn usage_writes(&self) -> Option<Arc<WriterStatus>> {
        match &self.cluster {
            Some(cluster) => cluster.usage_writes(),
            None => self.services.usage.0.get().map(|writer| writer.store.status()),
        }
    }
}

impl Service for StandaloneUsage {
    fn start<'a>(&'a self, node: &'a Arc<Node>, step: Startup) -> Hook<'a> {
        match (step, &node.boot_plan.acme.state_dir, self.0.get()) {
            (Startup::Created, Some(dir), _) if node.cluster.is_none() => {
                self.open(dir, Arc::clone(&node.rule_deps.limiters), node.is_successor);
            }
            (Startup::Complete, _, Some(writer)) => {
                node.spawn("usage store", Arc::clone(writer).save_periodically());
            }
            _ => {}
        }
        done()
    }

    fn drain<'a>(&'a self, _node: &'a Arc<Node>, step: Drain) -> Hook<'a> {
        let (Drain::Idle { .. }, Some(writer)) = (step, self.0.get()) else { return done() };
        Box::pin(async move {
            writer.save_changes().await;
            writer.progress.lock().await.is_suspended = true;
        })
    }

    fn upgrade<'a>(&'a self, _node: &'a Node, step: Upgrade<'a>) -> Hook<'a> {
        let (writer, is_suspended) = match (self.0.get(), step) {
            (Some(writer), Upgrade::Suspend) => (writer, true),
            (Some(writer), Upgrade::Resume) => (writer, false),
            _ => return done(),
        };
        Box::pin(async move {
            let mut progress = writer.progress.lock().await;
            progress.is_suspended = is_suspended;
            // The admission count does not reflect inherited usage.
            progress.is_outdated = true;
        })
    }

    fn metrics(&self, _out: &mut dyn Sink) {}
}
