//! Reports backend names that do not resolve. They never cause a configuration to be rejected,
//! because a name may be registered after the node has started.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use tidegate_base::common::Endpoint;
use tidegate_base::common::text::phrases::first_problem;
use tidegate_config::Plan;
use tidegate_net::Resolver;
use tidegate_proxy::Snapshot;
use tokio::time::timeout;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of names that are looked up ahead of one configuration change.
const MAX_LOOKUPS: usize = 64;
/// Maximum number of unresolved names that a node reports to its peers.
const MAX_REPORTED_NAMES: usize = 256;

/// Summarizes the names in the running pools whose last lookup failed.
pub(crate) fn dns_failure(snapshot: &Snapshot) -> Option<String> {
    let idle = snapshot.idle_pools();
    let in_use = snapshot.pools().filter(|pool| !idle.contains(pool));
    summarize(&in_use.flat_map(|pool| pool.dns_failures()).collect())
}

/// All names that [`dns_failure`] summarizes, or none if there are too many to report.
pub(crate) fn unresolved_names(snapshot: &Snapshot) -> Vec<String> {
    let idle = snapshot.idle_pools();
    let in_use = snapshot.pools().filter(|pool| !idle.contains(pool));
    let names: BTreeSet<String> = in_use.flat_map(|pool| pool.unresolved_names()).collect();
    if names.len() > MAX_REPORTED_NAMES { Vec::new() } else { names.into_iter().collect() }
}

/// Summarizes the host names and SRV names that `next` adds and that do not resolve.
pub(super) async fn new_name_warning(
    resolver: &Resolver,
    current: &Plan,
    next: &Plan,
) -> Option<String> {
    let (current, next) = (host_names(current), host_names(next));
    let mut lookups = Vec::new();
    for name in next.difference(&current).take(MAX_LOOKUPS) {
        lookups.push(Box::pin(lookup_failure(resolver, name)));
    }
    summarize(&join_all(lookups).await.into_iter().flatten().collect())
}

fn host_names(plan: &Plan) -> BTreeSet<Endpoint> {
    let names = plan.rules.pools().flat_map(|pool| &pool.backends).map(|backend| &backend.address);
    names
        .filter(|name| name.service().is_none() && name.fixed_address().is_none())
        .cloned()
        .collect()
}

async fn lookup_failure(resolver: &Resolver, name: &Endpoint) -> Option<String> {
    let lookup = async {
        match name.srv_name() {
            Some(srv) => resolver.resolve_srv(srv, None).await.err().map(|error| error.message),
            None => resolver.resolve(&name.host).await.err().map(|error| error.to_string()),
        }
    };
    let error = match timeout(LOOKUP_TIMEOUT, lookup).await {
        Ok(error) => error?,
        Err(_) => "the lookup timed out".to_owned(),
    };
    Some(format!("backend {name} receives no traffic until it resolves: {error}"))
}

fn summarize(failures: &BTreeSet<String>) -> Option<String> {
    first_problem(failures, None)
}
