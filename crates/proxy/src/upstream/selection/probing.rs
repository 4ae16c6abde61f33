//! Uses a request as the probe of a backend whose circuit is open.

use std::sync::Arc;

use tidegate_base::common::time;

use super::Selection;
use crate::upstream::backend::Lease;
use crate::upstream::inner::{ProbeRequest, StartedProbe};
use crate::upstream::passive_health::probe::Probe;

const LOG_TARGET: &str = "tidegate::upstream::selection::probing";

impl Selection<'_> {
    /// Uses this request as a circuit breaker probe, if one is due and the request is suitable, and
    /// reserves a slot at the probed backend. In a cluster, this needs the permit that lets one
    /// node probe at a time. Returns `None` if the request should be balanced normally.
    pub(super) async fn try_probe(&mut self) -> Option<Lease> {
        let Selection { pool, filter, seed, retryable, .. } = *self;
        let request = ProbeRequest { filter, hash_key: seed.client, retryable };
        let StartedProbe { backend, id, open_for } =
            pool.inner().start_probe(time::now(), request)?;
        let probe = Probe::new(Arc::downgrade(pool.inner()), &backend.counters, id, open_for);
        let (rule, address) = (&pool.plan().rule, &backend.counters.address);
        if let Some(cap) = &backend.probe_cap
            && !probe.acquire_permit(pool.permits(), cap).await
        {
            tracing::debug!(target: LOG_TARGET, %rule, %address, "probe postponed: permit not available");
            probe.postpone();
            return None;
        }
        tracing::debug!(target: LOG_TARGET, %rule, %address, "sending a probe request to the backend");
        backend.clone_for_probe(Box::new(probe)).acquire_slot(pool.permits()).await
    }
}
