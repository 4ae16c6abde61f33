//! A running pool.

use std::collections::HashSet;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use tidegate_base::balance::LoadTable;
use tidegate_base::common::{BackendSocket, ClientAddr, Endpoint};
use tidegate_base::health::{CircuitTable, LocalVerdicts, VoteSource};
use tidegate_limits::{PermitStore, SharedPacers};
use tidegate_net::Resolver;
use tidegate_proxy::upstream::{self as internal, Preamble};
use tokio::sync::Notify;

use super::dial::{BackendFilter, DialError, Dialed};
use super::plan::PoolPlan;
use super::status::PoolStatus;
use crate::compat::base::events::EventSink;

/// A rule's backends, shared by all workers. Its tasks run on the runtime on which it was started,
/// until it is closed or dropped.
pub struct Pool {
    pub(in crate::compat) inner: Arc<internal::Pool>,
    plan: PoolPlan,
}

impl Pool {
    /// Starts a pool on the current Tokio runtime.
    ///
    /// Backends that `previous` also has keep their health, counters, bandwidth limits and queue.
    /// `previous` keeps running until it is closed, so a failed reload has nothing to undo. `seed`
    /// determines all random choices, and its upper 32 bits are the initial round-robin position.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn start(plan: PoolPlan, deps: PoolDeps, previous: Option<&Pool>, seed: u64) -> Arc<Pool> {
        let previous = previous.map(|pool| &*pool.inner);
        let inner = internal::Pool::start(plan.to_internal(), deps.to_internal(), previous, seed);
        Arc::new(Pool { inner, plan })
    }

    /// The plan that the pool was started with. It does not include backends from other sources.
    pub fn plan(&self) -> &PoolPlan {
        &self.plan
    }

    /// Connects `client` to a backend. Tries up to `connect_attempts` different backends in the
    /// policy's order, and waits in the pool's queue if all are full. With a filter, selection,
    /// retries and queuing consider only the backends that it allows.
    ///
    /// Completes within `connect_timeout × connect_attempts + queue.timeout`. The future can be
    /// awaited on any runtime, and releases its slot when dropped.
    ///
    /// # Errors
    /// [`DialError`]: the last attempt's error, or the reason why no attempt was made.
    pub fn dial<'a>(
        self: &'a Arc<Self>,
        client: ClientAddr,
        filter: Option<BackendFilter<'a>>,
    ) -> impl Future<Output = Result<Dialed, DialError>> + use<'a> {
        self.dial_with(client, filter, Preamble::default())
    }

    /// Like [`Pool::dial`], but sends `preamble` first. An attempt succeeds once the handshake is
    /// complete and the preamble is written.
    ///
    /// # Errors
    /// See [`Pool::dial`].
    #[allow(clippy::manual_async_fn, reason = "released signature")]
    pub fn dial_with<'a>(
        self: &'a Arc<Self>,
        client: ClientAddr,
        filter: Option<BackendFilter<'a>>,
        preamble: Preamble<'a>,
    ) -> impl Future<Output = Result<Dialed, DialError>> + use<'a> {
        async move {
            let filter = filter.map(|filter| {
                move |name: &Endpoint, address: &BackendSocket| filter(name, address.to_released())
            });
            let filter = filter.as_ref().map(|filter| filter as internal::BackendFilter<'_>);
            let dialed = self.inner.dial_with(client, filter, preamble).await;
            dialed.map(Dialed::from_internal).map_err(DialError::from_internal)
        }
    }

    /// Waits until every backend has had its first check and every name its first lookup. The wait
    /// ends at most one check timeout after the pool started, so waiting for several pools in turn
    /// takes no longer than waiting for one.
    pub async fn first_checks(&self) {
        self.inner.first_checks().await;
    }

    /// Replaces the set of drained backends, given as configured names or single addresses. They
    /// receive no new connections; open connections and health checks continue.
    pub fn drain(&self, drained: HashSet<Endpoint>) {
        self.inner.drain(drained);
    }

    /// Sets which backends also lose their sticky sessions while they are drained. Other drained
    /// backends continue to serve their sticky clients.
    pub fn dismiss_clients(&self, dismissed: HashSet<Endpoint>) {
        self.inner.dismiss_clients(dismissed);
    }

    /// Closes the open connections of a drained backend, given as a configured name or an address.
    pub fn cut_drained(&self, backend: &Endpoint) {
        self.inner.cut_drained(backend);
    }

    /// Registers `wake` to be notified when open connections must close because their backend went
    /// down or was drained. Their tasks notice this on their next poll. Only the first call has an
    /// effect.
    pub fn wake_on_cut(&self, wake: Arc<Notify>) {
        self.inner.wake_on_cut(wake);
    }

    /// The name and address of every backend. An unresolved name has the unspecified address.
    pub fn members(&self) -> Vec<(Endpoint, SocketAddr)> {
        self.inner
            .members()
            .into_iter()
            .map(|(name, address)| (name, address.to_released()))
            .collect()
    }

    /// Stops health checks, DNS lookups and vote processing. Call this once a replacement has been
    /// started with this pool as `previous`, because open connections may keep the pool alive for
    /// days.
    ///
    /// Dials in flight continue with the last backend set. A rule's queued connections move to the
    /// replacement pool.
    pub fn close(&self) {
        self.inner.close();
    }

    /// The current state of the pool and its backends.
    pub fn snapshot(&self) -> PoolStatus {
        PoolStatus::from_internal(self.inner.snapshot())
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

/// Services that a pool shares with the rest of the node.
#[derive(Clone)]
pub struct PoolDeps {
    /// Resolves backend host names.
    pub resolver: Resolver,
    /// This node's health check results, which are sent to its peers.
    pub verdicts: Arc<LocalVerdicts>,
    /// The peers' health check results.
    pub peers: Arc<dyn VoteSource>,
    /// Permits for cluster-wide connection limits.
    pub permits: Arc<PermitStore>,
    /// Cluster-wide bandwidth limits.
    pub shared_pacers: Arc<SharedPacers>,
    /// Connection counts of this node and its peers.
    pub loads: Arc<LoadTable>,
    /// Circuit breaker state of this node and its peers.
    pub circuits: Arc<CircuitTable>,
    /// Receives backend events.
    pub events: EventSink,
}

impl PoolDeps {
    pub(in crate::compat) fn to_internal(&self) -> internal::PoolDeps {
        internal::PoolDeps {
            discovery: None,
            resolver: self.resolver.clone(),
            verdicts: Arc::clone(&self.verdicts),
            peers: Arc::clone(&self.peers),
            permits: Arc::clone(&self.permits),
            shared_pacers: Arc::clone(&self.shared_pacers),
            loads: Arc::clone(&self.loads),
            circuits: Arc::clone(&self.circuits),
            events: self.events.0.clone(),
        }
    }
}
