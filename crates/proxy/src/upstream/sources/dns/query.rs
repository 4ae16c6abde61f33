//! One lookup of a host name or an SRV name.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use tidegate_base::common::{Endpoint, Host, time};
use tidegate_net::resolver::{CacheUse, LookupFailure, SrvAnswer, SrvError, SrvRecord};
use tidegate_net::{Resolved, Resolver};
use tokio::time::timeout_at;

use super::records::Records;
use super::schedule::MAX_BACKOFF;

/// Maximum number of concurrent lookups of SRV targets.
const MAX_CONCURRENT_LOOKUPS: usize = 16;
/// Time for the lookups of all targets, so that a few slow names cannot hold back the list.
const TARGETS_TIMEOUT: Duration = Duration::from_secs(15);

/// A name to look up. Backends that differ only in their port or in letter case have the same query.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(in crate::upstream) enum Query {
    Host(Arc<str>),
    Srv(Arc<str>),
}

/// The result of a successful lookup.
pub(super) struct Answer {
    /// Includes the known addresses of a family or an SRV target whose lookup failed.
    pub(super) records: Records,
    /// The addresses that this lookup has returned.
    pub(super) confirmed: HashSet<IpAddr>,
    pub(super) valid_for: Duration,
    /// The name under which the SRV records were found, including its search domain.
    pub(super) srv_owner: Option<String>,
}

/// A lookup that found no address.
#[derive(Clone, Debug)]
pub(in crate::upstream) struct Failure {
    pub(in crate::upstream) reason: String,
    /// The name servers deny that the name exists, as opposed to failing.
    pub(in crate::upstream) is_denied: bool,
    /// See [`LookupFailure::is_docker_down`].
    pub(super) is_docker_down: bool,
}

impl Failure {
    pub(super) fn new(reason: String) -> Self {
        Failure { reason, is_denied: false, is_docker_down: false }
    }
}

impl Query {
    pub(super) fn new(backend: &Endpoint) -> Query {
        match (backend.srv_name(), &backend.host) {
            (Some(name), _) => Query::Srv(name.into()),
            (None, Host::Name(name)) => Query::Host(name.to_ascii_lowercase().into()),
            (None, Host::Ip(ip)) => Query::Host(ip.to_string().into()),
        }
    }

    pub(in crate::upstream) fn name(&self) -> &str {
        match self {
            Query::Host(name) | Query::Srv(name) => name,
        }
    }

    /// Looks the name up. `known` and `srv_owner` are from the previous answer.
    ///
    /// `target_cache` applies to the targets of an SRV name, whose TTLs can be much longer than the
    /// TTL of its records. The name itself is never read from the cache, which confirms nothing.
    pub(super) async fn look_up(
        &self,
        resolver: &Resolver,
        known: &Records,
        srv_owner: Option<&str>,
        target_cache: CacheUse,
    ) -> Result<Answer, Failure> {
        match self {
            Query::Host(name) => look_up_host(resolver, name, &known.addresses).await,
            Query::Srv(name) => {
                look_up_srv(resolver, name, srv_owner, &known.srv, target_cache).await
            }
        }
    }
}

async fn look_up_host(
    resolver: &Resolver,
    name: &Arc<str>,
    known: &[IpAddr],
) -> Result<Answer, Failure> {
    let host = Host::Name(Arc::clone(name));
    match resolver.lookup(&host, CacheUse::Bypass).await {
        Ok(resolved) => Ok(Answer {
            records: Records {
                addresses: resolved.with_known(known),
                srv: Vec::new(),
                is_container: resolved.is_container,
            },
            confirmed: resolved.addresses.into_iter().collect(),
            valid_for: resolved.valid_for,
            srv_owner: None,
        }),
        Err(LookupFailure { error, is_denied, is_docker_down }) => {
            Err(Failure { reason: error.to_string(), is_denied, is_docker_down })
        }
    }
}

/// Looks up the records of `name`, and the addresses that the response did not include. A target
/// whose lookup fails keeps its addresses from `known`.
async fn look_up_srv(
    resolver: &Resolver,
    name: &str,
    owner: Option<&str>,
    known: &[SrvRecord],
    cache_use: CacheUse,
) -> Result<Answer, Failure> {
    let SrvAnswer { mut records, mut valid_for, owner } =
        resolver.resolve_srv(name, owner).await.map_err(|SrvError { message, is_denied }| {
            Failure { is_denied, ..Failure::new(message) }
        })?;
    let deadline = time::now() + TARGETS_TIMEOUT;
    let unresolved = records.iter().filter(|record| record.addresses.is_empty());
    let targets: BTreeSet<Arc<str>> = unresolved.map(|record| Arc::clone(&record.target)).collect();
    let lookups: Vec<_> = targets
        .into_iter()
        .map(|name| resolve_target(resolver.clone(), name, cache_use, deadline))
        .collect();
    let results: HashMap<Arc<str>, Option<Resolved>> =
        stream::iter(lookups).buffer_unordered(MAX_CONCURRENT_LOOKUPS).collect().await;
    let included = records.iter().flat_map(|record| &record.addresses);
    let looked_up = results.values().flatten().flat_map(|resolved| &resolved.addresses);
    let confirmed = included.chain(looked_up).copied().collect();
    let known: HashMap<&str, &[IpAddr]> =
        known.iter().map(|record| (&*record.target, &record.addresses[..])).collect();
    for record in records.iter_mut().filter(|record| record.addresses.is_empty()) {
        let previous = known.get(&*record.target).copied().unwrap_or_default();
        let (addresses, target_valid_for) = match results.get(&record.target) {
            Some(Some(resolved)) => (resolved.with_known(previous), resolved.valid_for),
            _ => (previous.to_vec(), MAX_BACKOFF),
        };
        record.addresses = addresses;
        valid_for = valid_for.min(target_valid_for);
    }
    if let Some(first) = records.first()
        && records.iter().all(|record| record.addresses.is_empty())
    {
        let first = &first.target;
        let reason = format!("no target of `{name}` has an address; the first is `{first}`");
        return Err(Failure::new(reason));
    }
    let records = Records { srv: records, ..Records::default() };
    Ok(Answer { records, confirmed, valid_for, srv_owner: Some(owner) })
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
