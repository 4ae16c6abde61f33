//! Uses a request as the probe of a backend whose circuit is open.

use std::sync::Arc;

use super::Selection;
use crate::base::time;
use crate::traffic::OwnerReply;
use crate::upstream::backend::Lease;
use crate::upstream::inner::{ProbeRequest, StartedProbe};
use crate::upstream::probe::Probe;

impl Selection<'_> {
    /// Takes a slot at a backend whose probe is due, if this request is suitable.
    pub(super) async fn probe(&mut self) -> Option<Lease> {
        let Selection { pool, only, pick, repeatable, .. } = *self;
        let request = ProbeRequest { only, key: pick.client, repeatable };
        let StartedProbe { backend, number, open_for } =
            pool.shared().begin_probe(time::now(), request)?;
        let probe = Probe::new(Arc::downgrade(pool.shared()), &backend.counters, number, open_for);
        let (rule, address) = (&pool.plan().rule, backend.counters.address);
        if let Some(cap) = &backend.probe_cap
            && !probe.acquire_right(pool.permits(), cap).await
        {
            tracing::debug!(%rule, %address, "probe postponed: permit not available");
            probe.postpone();
            return None;
        }
        tracing::debug!(%rule, %address, "sending a probe request to the backend");
        let probed = backend.probed(Box::new(probe));
        let lease = probed.take_place();
        if lease.is_some() || probed.shared_cap.is_none() {
            return lease;
        }
        // This node holds no permits for a backend that receives no requests.
        match pool.request_permit(&probed).await {
            OwnerReply::Granted { .. } => probed.take_place(),
            OwnerReply::Refused { .. } => None,
            OwnerReply::Nobody => probed.take_place_without_owner(pool.permits()),
        }
    }
}
