//! Rejects new rules before they run, if they would move working traffic to backends that are down.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Instant;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidegate_base::common::time;
use tidegate_proxy::Snapshot;
use tidegate_proxy::upstream::Pool;

use super::services::{Service, find_lost, services};
use crate::availability::Recheck;
use crate::change::activator::SnapshotGuard;
use crate::overrides::backend_overrides::RemovedBackends;

/// The payload with which a coordinator requests the guard for an activation. It is a wire format.
pub(super) const GUARDED: &[u8] = b"guarded";

/// Guards one activation.
pub(super) struct TrafficGuard {
    started_at: Instant,
    /// The services of the running rules.
    before: Mutex<Vec<Service>>,
}

impl TrafficGuard {
    pub(super) fn new(before: Vec<Service>) -> Self {
        TrafficGuard { started_at: time::now(), before: Mutex::new(before) }
    }

    /// The services from before the activation, for the probation to compare with.
    pub(super) fn into_services(self) -> Vec<Service> {
        self.before.into_inner()
    }

    async fn check_snapshots(&self, previous: &Snapshot, next: &Snapshot) -> Result<(), String> {
        let next_checks = Recheck::start(changed_pools(next, previous), self.started_at);
        let previous_checks = Recheck::start(changed_pools(previous, next), self.started_at);
        next_checks.finish().await;
        // The probation finds the pools that overrides empty, because those apply on publication.
        let after = services(next, RemovedBackends::new(), &next_checks);
        if find_lost(&self.before.lock(), &after).is_none() {
            return Ok(());
        }
        // Requests that already fail lose nothing.
        previous_checks.finish().await;
        let before = services(previous, RemovedBackends::new(), &previous_checks);
        // A pool that both snapshots share may have recovered during the wait.
        let after = services(next, RemovedBackends::new(), &next_checks);
        if let Some((lost, cause)) = find_lost(&before, &after) {
            return Err(format!(
                "{cause}, so `{lost}` would have no available backend; fix the cause, or use \
                 `--force` if this is intended"
            ));
        }
        *self.before.lock() = before;
        Ok(())
    }
}

impl SnapshotGuard for TrafficGuard {
    fn check<'a>(
        &'a self,
        previous: &'a Snapshot,
        next: &'a Snapshot,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(self.check_snapshots(previous, next))
    }
}

/// The pools that serve the clients of those rules of `snapshot` that differ from `other`. Any of
/// them can gain traffic, because the requests of an edited route fall through to other routes.
fn changed_pools<'a>(snapshot: &'a Snapshot, other: &Snapshot) -> Vec<&'a Arc<Pool>> {
    let unchanged: HashSet<_> = other.rules.iter().map(Arc::as_ptr).collect();
    let changed = snapshot.rules.iter().filter(|rule| !unchanged.contains(&Arc::as_ptr(rule)));
    let pools = changed.flat_map(|rule| rule.serving_pools().chain(rule.authorities()));
    pools.filter(|pool| !snapshot.idle_pools().contains(pool)).collect()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::path::Path;
    use std::time::Duration;

    use super::*;
    use crate::change::build::{build_snapshot, offline};

    #[tokio::test]
    async fn shared_pool_that_recovers_during_the_checks_is_no_loss() {
        let [shared, silent] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let (address, deps) = (shared.local_addr().unwrap(), offline::rule_deps());
        let build = |routes: &str, previous: &Snapshot| {
            let text = format!(
                "rules: [{{ name: web, listen: '127.0.0.1:1', protocol: http, backends: ['{address}'], \
                 health_check: {{ type: tcp, interval: 1m, timeout: 5s, fall: 100 }}{routes} }}]"
            );
            let plan = tidegate_config::parse(&text, "lb.yaml", Path::new("")).unwrap().plan;
            build_snapshot(&plan, previous, &[], &deps).unwrap()
        };
        // The guard waits for the check of the removed route until `silent` is closed.
        let removed = format!(
            ", routes: [{{ match: {{ path: /old }}, backends: ['{}'], \
             health_check: {{ type: http, interval: 1m, timeout: 30s }} }}]",
            silent.local_addr().unwrap()
        );
        let previous = build(&removed, &Snapshot::empty());
        let (next, pool) = (build("", &previous), &previous.rules[0].pool);
        assert!(Arc::ptr_eq(pool, &next.rules[0].pool));
        pool.first_checks().await;
        let before = services(&previous, RemovedBackends::new(), &Recheck::default());
        let guard = TrafficGuard::new(before);

        drop(shared);
        let recover = async {
            Recheck::resume([pool]).finish().await;
            // The guard polls for the failed result, and offers no state to wait for.
            tokio::time::sleep(Duration::from_millis(50)).await;
            let _shared = TcpListener::bind(address).unwrap();
            Recheck::start([pool], time::now()).finish().await;
            drop(silent);
        };
        let (result, ()) = tokio::join!(guard.check_snapshots(&previous, &next), recover);
        assert_eq!(result, Ok(()));
    }
}
