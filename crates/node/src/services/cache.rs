//! Connects the HTTP caches to the node: their sizes, their keys, and the listener for other nodes.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tidegate_base::auth::PeerKeys;
use tidegate_base::common::ListenAddr;
use tidegate_base::common::metrics::Sink;
use tidegate_cluster::transport::keyring::Keyring;
use tidegate_config::Plan;
use tidegate_http::cache::Caches;
use tidegate_http::cache::peer::{PROTOCOL, PeerResult};
use tidegate_net::socket_registry::{Registration, SocketRegistry};
use tidegate_proxy::{Snapshot, Workers};

use crate::listeners::ListenError;

const LOG_TARGET: &str = "tidegate::node::cache";

/// The bound `cluster.cache_addr`, with one socket per worker.
pub(crate) struct PeerListener {
    pub(crate) address: SocketAddr,
    sockets: Vec<TcpListener>,
    registration: Registration,
}

impl PeerListener {
    /// Binds the address, if the plan has one.
    pub(crate) fn bind(
        registry: &SocketRegistry,
        plan: &Plan,
    ) -> Result<Option<Self>, ListenError> {
        let Some(address) = plan.cluster.as_ref().and_then(|cluster| cluster.cache_bind) else {
            return Ok(None);
        };
        let bound = registry.bind_tcp_group(address, plan.workers, &plan.tcp);
        let (sockets, registration) = bound.map_err(|error| ListenError::tcp(address, error))?;
        // The configured port may be 0.
        let address =
            sockets.first().and_then(|socket| socket.local_addr().ok()).unwrap_or(address);
        Ok(Some(PeerListener { address, sockets, registration }))
    }

    /// Adapts inherited sockets to the `workers` and `tcp` settings of `plan`.
    pub(crate) fn reconfigure(&mut self, plan: &Plan) {
        if let Err(error) =
            self.registration.reconfigure(&mut self.sockets, plan.workers, &plan.tcp)
        {
            tracing::warn!(target: LOG_TARGET, listen = %self.address, %error, "cannot reconfigure an inherited listener");
        }
    }

    /// Hands the sockets to the workers. The port stays open until the result is dropped.
    pub(crate) fn open(self, workers: &Workers, caches: &Arc<Caches>) -> Registration {
        workers.listen_for_cache_peers(ListenAddr(self.address), self.sockets, caches);
        self.registration
    }
}

/// Derives the keys for the connections between caches from the cluster's keys.
pub(crate) fn install_keys(caches: &Caches, keyring: &Keyring, label: &str) {
    let keys = PeerKeys::new(PROTOCOL, keyring.roots().map(|(_, root)| root), label);
    let keys = keys.inspect_err(
        |error| tracing::error!(target: LOG_TARGET, %error, "cannot derive the cache peer keys"),
    );
    caches.peers.keys.store(keys.ok().map(Arc::new));
}

/// Applies each rule's `max_size`. Together, the caches get at most half of the node's
/// `memory_limit`, because a full cache would otherwise cause permanent memory pressure.
pub(crate) fn resize_stores(snapshot: &Snapshot, memory_limit: Option<u64>) {
    let stores = snapshot.rules.iter().filter_map(|rule| {
        let http = rule.http.as_ref()?;
        Some((&rule.plan.name, http.cache_store()?, rule.plan.http.as_ref()?.cache_size?))
    });
    let total: u128 = stores.clone().map(|(_, _, size)| u128::from(size)).sum();
    let allowed = memory_limit.map_or(total, |limit| total.min(u128::from(limit / 2)));
    for (rule, store, configured) in stores {
        let max_size = (u128::from(configured) * allowed / total) as u64;
        if max_size < configured && max_size != store.usage().max_bytes {
            tracing::warn!(target: LOG_TARGET, %rule, configured, max_size, "cache size reduced to fit the memory limit");
        }
        store.set_max_size(max_size);
    }
}

/// Removes all stored responses, and stores no new ones.
pub(crate) fn empty_stores(snapshot: &Snapshot) {
    let stores = snapshot.rules.iter().filter_map(|rule| rule.http.as_ref()?.cache_store());
    stores.for_each(|store| store.set_max_size(0));
}

/// Reports the fetches through other nodes, and the invalidations sent to them.
pub(crate) fn collect_peer_metrics(caches: &Caches, out: &mut dyn Sink) {
    let help = "Cache misses that were sent to the node that owns the URL, by result.";
    for (result, count) in PeerResult::ALL.into_iter().zip(&caches.peers.fetches) {
        let labels = &[("result", result.label())];
        out.counter("tidegate_cache_peer_fetches_total", help, labels, count.load(Relaxed));
    }
    let help = "Batches of URLs changed by writes that were sent to other nodes, by result.";
    let queue = &caches.peers.invalidations;
    for (result, count) in [("ok", &queue.confirmed_batches), ("failed", &queue.failed_batches)] {
        let labels = &[("result", result)];
        out.counter("tidegate_cache_invalidation_batches_total", help, labels, count.load(Relaxed));
    }
}
