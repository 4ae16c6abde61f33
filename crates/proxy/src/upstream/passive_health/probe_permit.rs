//! This node's hold on the cluster-wide permit to probe one backend.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_limits::SharedCap;

/// How long the permit is held after a failed probe, so that peers learn of the failure first.
const HOLD_AFTER_FAILURE: Duration = Duration::from_secs(1);
/// After this many attempts without a reply from the owner, probes are sent without the permit.
const MAX_MISSED_REPLIES: u32 = 5;

#[derive(Debug, Default)]
pub(in crate::upstream) struct ProbePermit {
    permit: Option<PermitGuard>,
    /// The ID of the probe that holds the permit.
    probe_id: u64,
    /// The permit's expiry time, so that a stalled probe does not block other nodes.
    expires_at: Option<Instant>,
    /// Consecutive attempts without a reply from the owner.
    missed_replies: u32,
}

/// Releases the permit on drop.
#[derive(Debug)]
struct PermitGuard(Arc<SharedCap>);

impl Drop for PermitGuard {
    fn drop(&mut self) {
        self.0.release();
    }
}

impl ProbePermit {
    /// Takes ownership of a permit that was acquired under `cap` for the probe `probe_id`.
    pub(in crate::upstream) fn new(
        cap: Arc<SharedCap>,
        probe_id: u64,
        expires_at: Option<Instant>,
    ) -> Self {
        ProbePermit {
            permit: Some(PermitGuard(cap)),
            probe_id,
            expires_at,
            ..ProbePermit::default()
        }
    }

    /// Assigns the permit to another probe. Returns whether this node still holds it.
    pub(super) fn reassign(&mut self, probe_id: u64, expires_at: Option<Instant>) -> bool {
        (self.probe_id, self.expires_at) = (probe_id, expires_at);
        self.permit.is_some()
    }

    /// Records that a request for the cluster-wide probe permit got no reply. Returns `true` once
    /// this has happened so often that the probe should be sent without the permit.
    pub(super) fn record_missed_reply(&mut self) -> bool {
        self.missed_replies += 1;
        self.missed_replies >= MAX_MISSED_REPLIES
    }

    /// Records a reply that another node holds the permit. Any reply resets the count of missed
    /// ones.
    pub(super) fn record_denial(&mut self) {
        self.missed_replies = 0;
    }

    /// Releases the permit when the probe `probe_id` ends, after a delay if it `failed`. Does
    /// nothing if a later probe has taken the permit over.
    pub(in crate::upstream) fn release(&mut self, probe_id: u64, failed: bool, now: Instant) {
        match self.permit {
            Some(_) if probe_id != self.probe_id => {}
            Some(_) if failed => self.expires_at = Some(now + HOLD_AFTER_FAILURE),
            _ => self.permit = None,
        }
    }

    /// Releases the permit if it has expired. Otherwise returns its expiry time.
    pub(in crate::upstream) fn expire(&mut self, now: Instant) -> Option<Instant> {
        if self.expires_at.is_some_and(|expires_at| expires_at <= now) {
            (self.permit, self.expires_at) = (None, None);
        }
        self.expires_at
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::{KeyHash, LimitId, time};
    use tidegate_limits::{CapKey, PermitControl as _, PermitStore};

    use super::*;

    #[test]
    fn permit_is_released_on_expiry_or_by_its_own_probe() {
        let (permits, now) = (PermitStore::default(), time::now());
        let key = CapKey { limit: LimitId::of_rule(&"web".into()), key: KeyHash(1) };
        let cap = permits.shared_cap(key, 1);
        permits.add(key, 1, 1);
        let acquire = |probe_id| {
            assert!(cap.acquire());
            ProbePermit::new(Arc::clone(&cap), probe_id, Some(now + HOLD_AFTER_FAILURE))
        };
        let mut permit = acquire(1);
        permit.expire(now);
        assert_eq!(cap.used(), 1);
        permit.expire(now + HOLD_AFTER_FAILURE);
        assert_eq!(cap.used(), 0, "the permit expires while its probe is in flight");
        permit = acquire(2);
        permit.release(1, false, now);
        assert_eq!(cap.used(), 1, "probe 1 cannot release the permit of probe 2");
        permit.release(2, false, now);
        assert_eq!(cap.used(), 0);
    }
}
