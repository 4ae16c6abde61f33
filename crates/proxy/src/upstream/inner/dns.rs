//! The DNS source: a task on the control runtime that keeps one host name resolved.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use super::{LOG_TARGET, PoolInner};
use crate::base::Endpoint;
use crate::upstream::plan::BackendPlan;
use crate::upstream::source::Source;

/// Bounds on the time between lookups, whatever the record's TTL.
pub(super) const MIN_TTL: Duration = Duration::from_secs(1);
pub(super) const MAX_TTL: Duration = Duration::from_secs(60);
/// Maximum delay before a failed lookup is retried.
pub(super) const MAX_BACKOFF: Duration = Duration::from_secs(10);

/// Resolves `name` whenever its TTL expires and reports the addresses to the pool. A failed lookup
/// keeps the previous addresses; if only one address family fails, that family's are kept.
pub(super) async fn run(pool: Arc<PoolInner>, name: Endpoint) {
    let (rule, source) = (&pool.plan.rule, Source::Lookup(name.clone()));
    let inherited = pool.state.lock().sources.addresses(&name);
    let mut known_ips: Vec<IpAddr> = inherited.iter().map(SocketAddr::ip).collect();
    let mut backoff = MIN_TTL;
    loop {
        let delay = match pool.deps.resolver.resolve(&name.host).await {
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
            Err(error) => {
                let (kept, reason) = (known_ips.len(), error.to_string());
                if pool.source_failed(source.clone(), reason.clone()) {
                    tracing::warn!(target: LOG_TARGET, %rule, %name, kept, reason, "cannot resolve backend name");
                }
                let delay = backoff;
                backoff = (backoff * 2).min(MAX_BACKOFF);
                delay
            }
        };
        tokio::time::sleep(delay).await;
    }
}
