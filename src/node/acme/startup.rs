//! Starts the ACME tasks of a node.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rand::seq::IndexedRandom as _;

use super::context::Context;
use super::scheduler;
use crate::base::{spawn_supervised, time};
use crate::node::instance::Node;

/// How long a starting node waits for certificates from its peers.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of peers that it requests them from.
const FETCH_PEERS: usize = 3;

impl Node {
    /// Responds to peers. This starts early, so that they wait until this node has loaded its
    /// records.
    pub(in crate::node) fn serve_acme_peers(self: &Arc<Self>) {
        let Some(channel) = self.acme.deps.channel.clone() else { return };
        let context = Context::of(self);
        let handler = move |request, _| std::future::ready(((), context.respond(request)));
        let serving = async move { channel.serve(handler).await };
        self.tasks.lock().push(spawn_supervised("ACME peers", serving));
    }

    /// Fetches missing and expired certificates from peers, so that the first clients of a new node
    /// do not get a self-signed one.
    pub(in crate::node) async fn fetch_certificates(self: &Arc<Self>) {
        let context = Context::of(self);
        let is_incomplete = || {
            let (state, now_ms) = (self.acme.state.lock(), time::unix_ms());
            let mut names = state.replica.managed().filter(|(_, e)| e.record.key.name.is_some());
            names.any(|(_, entry)| entry.validity().is_none_or(|v| v.not_after_ms <= now_ms))
        };
        let peers = context.members().1;
        let sample = peers.sample(&mut rand::rng(), FETCH_PEERS);
        let mut comparisons: FuturesUnordered<_> =
            sample.map(|peer| context.compare(peer)).collect();
        let fetching = async { while is_incomplete() && comparisons.next().await.is_some() {} };
        let _ = tokio::time::timeout(FETCH_TIMEOUT, fetching).await;
    }

    /// Starts ordering and renewing certificates. The node's first plan must be running.
    pub(in crate::node) fn maintain_certificates(self: &Arc<Self>) {
        let (context, is_successor) = (Context::of(self), self.is_successor);
        let maintaining = async move {
            if is_successor {
                context.acme.reload().await;
            }
            context.acme.load_leftovers().await;
            scheduler::run(context).await;
        };
        self.tasks.lock().push(spawn_supervised("ACME", maintaining));
    }
}
