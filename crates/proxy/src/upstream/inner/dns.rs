//! The DNS source: a task on the control runtime that keeps one host name resolved.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::common::{Endpoint, time};
use tidegate_net::resolver::{CacheUse, LookupFailure};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::{LOG_TARGET, PoolInner};
use crate::upstream::plan::BackendPlan;
use crate::upstream::sources::lists::Source;

/// Bounds on the time between lookups, whatever the record's TTL.
pub(super) const MIN_TTL: Duration = Duration::from_secs(1);
pub(super) const MAX_TTL: Duration = Duration::from_secs(60);
/// Maximum delay before a failed lookup is retried.
pub(super) const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// The same for a name that does not exist. It appears as soon as its container starts, and the name
/// server is in good health.
const MAX_DENIAL_BACKOFF: Duration = Duration::from_secs(2);

/// Resolves `name` whenever its TTL expires or `refresh` is notified, and reports the addresses to
/// the pool. A failed lookup keeps the previous addresses, but only for a while if the name no longer
/// exists. If only one address family fails, that family's are kept.
pub(super) async fn run(pool: Arc<PoolInner>, name: Endpoint, refresh: Arc<Notify>) {
    let (rule, source) = (&pool.plan.rule, Source::Lookup(name.clone()));
    let inherited = pool.state.lock().sources.addresses(&name);
    let mut known_ips: Vec<IpAddr> = inherited.iter().map(SocketAddr::ip).collect();
    let (mut backoff, mut cache_use) = (MIN_TTL, CacheUse::Allow);
    loop {
        let delay = match pool.deps.resolver.lookup(&name.host, cache_use).await {
            Ok(resolved) => {
                let ips = resolved.with_known(&known_ips);
                let addresses: Vec<_> =
                    ips.iter().map(|ip| SocketAddr::new(*ip, name.port)).collect();
                if ips != known_ips {
                    tracing::info!(target: LOG_TARGET, %rule, %name, ?addresses, "backend name resolved");
                }
                known_ips = ips;
                pool.update(source.clone(), addresses.into_iter().map(BackendPlan::new).collect());
                backoff = MIN_TTL;
                resolved.valid_for.clamp(MIN_TTL, MAX_TTL)
            }
            Err(LookupFailure { error, is_denied }) => {
                if pool.hold_records(&name, is_denied) == Some(Duration::ZERO) {
                    tracing::warn!(target: LOG_TARGET, %rule, %name, "backend name no longer exists; removing its addresses");
                    known_ips.clear();
                    pool.update(source.clone(), Vec::new());
                }
                let (kept, reason) = (known_ips.len(), error.to_string());
                if pool.source_failed(source.clone(), reason.clone()) {
                    tracing::warn!(target: LOG_TARGET, %rule, %name, kept, reason, "cannot resolve backend name");
                }
                let delay = if is_denied { backoff.min(MAX_DENIAL_BACKOFF) } else { backoff };
                backoff = (backoff * 2).min(MAX_BACKOFF);
                delay
            }
        };
        cache_use = wait_for_next_lookup(delay, &refresh).await;
    }
}

/// Waits for `delay`, or until one of the name's addresses fails, but at least for [`MIN_TTL`].
pub(super) async fn wait_for_next_lookup(delay: Duration, refresh: &Notify) -> CacheUse {
    sleep(MIN_TTL).await;
    match timeout(delay.saturating_sub(MIN_TTL), refresh.notified()).await {
        Ok(()) => CacheUse::Bypass,
        Err(_) => CacheUse::Allow,
    }
}

impl PoolInner {
    /// Records a lookup of `name` that found nothing, and returns the time until its records expire.
    pub(super) fn hold_records(&self, name: &Endpoint, is_denied: bool) -> Option<Duration> {
        let expire_after = self.plan.dns_expire_after;
        self.state.lock().sources.hold_records(name, is_denied, expire_after, time::now())
    }
}
