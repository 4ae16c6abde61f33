//! Cluster-wide connection limits in a process that no longer gossips. It keeps no free permits, and
//! requests each new one from the current process, which counts it before it replies.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::common::time;
use tidegate_cluster::Cluster;
use tidegate_cluster::permits::RelativeRank;
use tidegate_limits::{
    CapKey, OwnerClient, OwnerFuture, OwnerReply, OwnerRequest, PermitControl as _, PermitStore,
};
use tokio::time::{sleep, timeout};

use super::connection_counts::KeyPermits;
use super::delegate::TokenDelegate;
use super::permit_requests::{PendingRequest, PermitRequests};
use crate::lifecycle::upgrade::accounting::ProcessGroup;
use crate::lifecycle::upgrade::link::{CallError, Responder};
use crate::lifecycle::upgrade::old_process::OldProcess;
use crate::lifecycle::upgrade::old_processes::OldProcesses;
use crate::lifecycle::upgrade::protocol::Request;
use crate::state::Phase;

/// After this time, the process falls back to its equal share, as if no owner had responded.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of requests to the key's owner while other connections keep taking the permit.
const MAX_ATTEMPTS: usize = 50;
/// How long a request for a queued connection waits in the cluster's order. The old process then
/// repeats the request, unless its queue is empty.
const QUEUE_WAIT: Duration = Duration::from_millis(500);
/// Interval at which such a request checks whether a permit has been reserved for it.
const QUEUE_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// Passes the permits of cluster-wide limits between the processes of a node.
pub(crate) struct PermitBroker {
    phase: Arc<Phase>,
    cluster: Option<Arc<Cluster>>,
    old_processes: Arc<OldProcesses>,
    delegate: Arc<TokenDelegate>,
    permits: Arc<PermitStore>,
    processes: Arc<ProcessGroup>,
}

/// Sends permit requests to the cluster, or to the process that has taken over from this one.
struct PermitRouter {
    cluster: Arc<dyn OwnerClient>,
    delegate: Arc<TokenDelegate>,
    requests: Arc<Mutex<PermitRequests>>,
    store: Weak<PermitStore>,
}

impl PermitBroker {
    pub(crate) fn new(
        phase: Arc<Phase>,
        cluster: Option<Arc<Cluster>>,
        old_processes: Arc<OldProcesses>,
        delegate: Arc<TokenDelegate>,
        permits: Arc<PermitStore>,
        processes: Arc<ProcessGroup>,
    ) -> Self {
        PermitBroker { phase, cluster, old_processes, delegate, permits, processes }
    }

    /// Connects the permit store to the cluster, if there is one.
    pub(crate) fn route_permit_requests(&self) {
        let Some(cluster) = &self.cluster else { return };
        self.permits.set_owner_client(Arc::new(PermitRouter {
            cluster: cluster.owner_client(),
            delegate: Arc::clone(&self.delegate),
            requests: Arc::clone(&self.processes.permit_requests),
            store: Arc::downgrade(&self.permits),
        }));
    }

    /// Handles an old process's request for a permit of a cluster-wide connection limit, and
    /// replies whether it is granted. If this node has no free permit, it requests one from the
    /// key's owner.
    pub(in crate::lifecycle::upgrade) async fn grant_permit(
        self: Arc<Self>,
        process: Arc<OldProcess>,
        (id, permit): (u64, KeyPermits),
        rank: Option<RelativeRank>,
        responder: Responder,
    ) {
        let key = CapKey { limit: permit.limit, key: permit.key };
        if let Some(rank) = rank
            && self.wait_in_queue(&process, id, permit, rank).await
        {
            return responder.reply(true).await;
        }
        for _ in 0..MAX_ATTEMPTS {
            // If a handover succeeds, the old process repeats its request to the new process.
            self.phase.wait_until_current().await;
            if self.acquire_permit_for(&process, id, permit) {
                return responder.reply(true).await;
            }
            match self.permits.request(key, permit.cap).await {
                // The node has received a permit, but another connection may take it before the
                // next attempt does.
                OwnerReply::Granted { .. } => {}
                OwnerReply::Refused { .. } => break,
                OwnerReply::Nobody if self.phase.is_superseded() => {}
                OwnerReply::Nobody => return responder.fail("no owner responded".to_owned()).await,
            }
        }
        responder.reply(false).await;
    }

    /// Waits for a permit on behalf of the queue of `process`, and returns whether one was acquired.
    /// Without its rank, that queue would never get a permit while other queues have waiters.
    async fn wait_in_queue(
        &self,
        process: &OldProcess,
        id: u64,
        permit: KeyPermits,
        rank: RelativeRank,
    ) -> bool {
        let key = CapKey { limit: permit.limit, key: permit.key };
        let started_at = time::now();
        let entry = self.permits.enqueue_inherited(key, rank.to_rank(started_at));
        while entry.is_some() && time::now() < started_at + QUEUE_WAIT {
            self.phase.wait_until_current().await;
            if self.acquire_permit_for(process, id, permit) {
                return true;
            }
            sleep(QUEUE_CHECK_INTERVAL).await;
        }
        false
    }

    /// Takes a free permit on behalf of `process`, and returns whether there was one. The permit is
    /// remembered under the request `id` until the reports of that process include it.
    fn acquire_permit_for(&self, process: &OldProcess, id: u64, permit: KeyPermits) -> bool {
        // This lock serializes updates of the inherited counts.
        let _counts = self.old_processes.backends.lock();
        let key = CapKey { limit: permit.limit, key: permit.key };
        let is_acquired = self.permits.acquire_inherited(key, permit.cap);
        if is_acquired {
            let mut state = process.state.lock();
            state.counts.add_permits([permit]);
            process.granted_permits.lock().push((id, permit));
        }
        is_acquired
    }
}

impl OwnerClient for PermitRouter {
    /// Sends `request` to the key's owner in the cluster. Once a newer process has taken over,
    /// permit requests go through that process instead.
    fn ask(&self, request: OwnerRequest) -> OwnerFuture<'_> {
        let OwnerRequest::Permits { limit, key, cap } = request else {
            return self.cluster.ask(request);
        };
        Box::pin(async move {
            loop {
                if self.delegate.has_link() {
                    let delegating = self.delegate(KeyPermits { limit, key, used: 1, cap });
                    match timeout(PERMIT_TIMEOUT, delegating).await {
                        Ok(Some(reply)) => return reply,
                        // The link is gone, for example after a failed upgrade, so the request goes
                        // to the cluster.
                        Ok(None) => {}
                        Err(_) => return OwnerReply::Nobody,
                    }
                }
                match self.cluster.ask(request).await {
                    // A handover has suspended the gossip agent meanwhile.
                    OwnerReply::Nobody if self.delegate.has_link() => {}
                    reply => return reply,
                }
            }
        })
    }
}

impl PermitRouter {
    /// Requests `permit` from the current process. Returns `None` if there is no longer a link to one.
    async fn delegate(&self, permit: KeyPermits) -> Option<OwnerReply> {
        let pending = PendingRequest::start(&self.requests);
        let request = Request::Permit { id: pending.id, permit, rank: self.queue_rank(permit) };
        let mut links = self.delegate.subscribe();
        loop {
            let link = links.borrow_and_update().clone()?;
            let result = tokio::select! {
                biased;
                result = link.call(&request) => result,
                _ = links.changed() => continue,
            };
            return Some(match result {
                Ok(true) => self.accept(&pending, permit),
                Ok(false) => OwnerReply::Refused { level: 0.0 },
                Err(CallError::Failed(_)) => OwnerReply::Nobody,
                // The link is about to be replaced or removed.
                Err(CallError::Closed) => {
                    links.changed().await.ok()?;
                    continue;
                }
            });
        }
    }

    /// Returns the rank of the best request that is queued for `permit` in this process.
    fn queue_rank(&self, permit: KeyPermits) -> Option<RelativeRank> {
        let key = CapKey { limit: permit.limit, key: permit.key };
        let waiters = self.store.upgrade()?.long_lived(key)?.waiters()?;
        Some(RelativeRank::new(waiters.best, time::now()))
    }

    /// Adds a permit that the current process has granted to the local store, and marks its request
    /// as finished in the same step.
    fn accept(&self, pending: &PendingRequest<'_>, permit: KeyPermits) -> OwnerReply {
        if let Some(store) = self.store.upgrade() {
            let key = CapKey { limit: permit.limit, key: permit.key };
            pending.finish(|| store.add(key, permit.cap, permit.used));
        }
        OwnerReply::Granted { level: 0.0 }
    }
}
