//! The SRV source: a task on the control runtime that keeps the targets of one SRV name resolved.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use tidegate_base::common::{Endpoint, Host, time};
use tidegate_net::resolver::{CacheUse, SrvAnswer, SrvError, SrvRecord};
use tidegate_net::{Resolved, Resolver};
use tokio::sync::Notify;
use tokio::time::timeout_at;

use super::dns::{MAX_BACKOFF, MAX_TTL, MIN_TTL, wait_for_next_lookup};
use super::{LOG_TARGET, PoolInner};
use crate::upstream::sources::lists::Source;

/// Maximum number of concurrent lookups of targets.
const MAX_CONCURRENT_LOOKUPS: usize = 16;
/// Time for the lookups of all targets, so that a few slow names cannot hold back the list.
const TARGETS_TIMEOUT: Duration = Duration::from_secs(15);

/// Looks up the SRV name `name` whenever its TTL expires or `refresh` is notified, and reports the
/// records to the pool. A failed lookup keeps the previous list, but only for a while if the name no
/// longer exists.
pub(super) async fn run(pool: Arc<PoolInner>, name: Endpoint, refresh: Arc<Notify>) {
    let Some(query) = name.srv_name() else { return };
    let rule = &pool.plan.rule;
    let mut known = pool.state.lock().sources.srv_records(&name).to_vec();
    let (mut backoff, mut cache_use) = (MIN_TTL, CacheUse::Allow);
    loop {
        let owner = pool.state.lock().sources.srv_owner(&name);
        let lookup = resolve(&pool.deps.resolver, query, owner.as_deref(), &known, cache_use);
        let delay = match lookup.await {
            Ok(SrvAnswer { records, valid_for, owner }) => {
                if records != known {
                    log_records(&pool, &name, &records);
                }
                known.clone_from(&records);
                pool.update_srv(&name, records);
                pool.state.lock().sources.set_srv_owner(&name, owner);
                backoff = MIN_TTL;
                valid_for.clamp(MIN_TTL, MAX_TTL)
            }
            Err(SrvError { message: reason, is_denied }) => {
                let hold = pool.hold_records(&name, is_denied);
                if hold == Some(Duration::ZERO) {
                    tracing::warn!(target: LOG_TARGET, %rule, %name, "SRV name no longer exists; removing its backends");
                    known.clear();
                    pool.update_srv(&name, Vec::new());
                }
                if pool.source_failed(Source::Lookup(name.clone()), reason.clone()) {
                    let kept = known.len();
                    tracing::warn!(target: LOG_TARGET, %rule, %name, kept, reason, "cannot resolve backend name");
                }
                let delay = hold.map_or(backoff, |hold| hold.clamp(MIN_TTL, backoff));
                backoff = (backoff * 2).min(MAX_BACKOFF);
                delay
            }
        };
        cache_use = wait_for_next_lookup(delay, &refresh).await;
    }
}

/// Looks up the records of `name`, and the addresses that the response did not include. A target
/// whose lookup fails keeps its addresses from `known`.
async fn resolve(
    resolver: &Resolver,
    name: &str,
    owner: Option<&str>,
    known: &[SrvRecord],
    cache_use: CacheUse,
) -> Result<SrvAnswer, SrvError> {
    let mut answer = resolver.resolve_srv(name, owner).await?;
    let deadline = time::now() + TARGETS_TIMEOUT;
    let unresolved = answer.records.iter().filter(|record| record.addresses.is_empty());
    let targets: BTreeSet<Arc<str>> = unresolved.map(|record| Arc::clone(&record.target)).collect();
    let lookups: Vec<_> = targets
        .into_iter()
        .map(|name| resolve_target(resolver.clone(), name, cache_use, deadline))
        .collect();
    let results: HashMap<Arc<str>, Option<Resolved>> =
        stream::iter(lookups).buffer_unordered(MAX_CONCURRENT_LOOKUPS).collect().await;
    let known: HashMap<&str, &[IpAddr]> =
        known.iter().map(|record| (&*record.target, &record.addresses[..])).collect();
    for record in answer.records.iter_mut().filter(|record| record.addresses.is_empty()) {
        let previous = known.get(&*record.target).copied().unwrap_or_default();
        let (addresses, valid_for) = match results.get(&record.target) {
            Some(Some(resolved)) => (resolved.with_known(previous), resolved.valid_for),
            _ => (previous.to_vec(), MAX_BACKOFF),
        };
        record.addresses = addresses;
        answer.valid_for = answer.valid_for.min(valid_for);
    }
    match answer.records.first() {
        Some(first) if answer.records.iter().all(|record| record.addresses.is_empty()) => {
            let first = &first.target;
            let message = format!("no target of `{name}` has an address; the first is `{first}`");
            Err(SrvError::failed(message))
        }
        _ => Ok(answer),
    }
}

async fn resolve_target(
    resolver: Resolver,
    name: Arc<str>,
    cache_use: CacheUse,
    deadline: Instant,
) -> (Arc<str>, Option<Resolved>) {
    let host = Host::Name(Arc::clone(&name));
    let result = timeout_at(deadline.into(), resolver.lookup(&host, cache_use)).await;
    (name, result.ok().and_then(Result::ok))
}

fn log_records(pool: &PoolInner, name: &Endpoint, records: &[SrvRecord]) {
    let rule = &pool.plan.rule;
    tracing::info!(target: LOG_TARGET, %rule, %name, records = records.len(), "SRV name resolved");
    let mut unresolved = records.iter().filter(|record| record.addresses.is_empty());
    if let Some(record) = unresolved.next() {
        let (first, count) = (&record.target, 1 + unresolved.count());
        tracing::warn!(target: LOG_TARGET, %rule, %name, count, %first, "skipping SRV targets without an address");
    }
}
