//! The current addresses of backend hostnames. Operators can refer to a backend by either.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;

use tidegate_base::common::{BackendSocket, Endpoint, RuleName};
use tidegate_proxy::Snapshot;

/// The hostnames and resolved addresses of each active pool.
#[derive(Default)]
pub(crate) struct ResolvedNames(HashMap<RuleName, Vec<ResolvedName>>);

struct ResolvedName {
    name: Endpoint,
    address: Endpoint,
}

pub(crate) fn resolved_names(snapshot: &Snapshot) -> ResolvedNames {
    let mut names = ResolvedNames::default();
    for pool in snapshot.pools() {
        for backend in pool.snapshot().backends {
            if backend.name.fixed_address().is_none()
                && let Some(address) = backend.address.and_then(|socket| socket.endpoint())
            {
                names.add(&pool.plan().rule, backend.name, address);
            }
        }
    }
    names
}

/// Like [`resolved_names`], but lists a shared address under every name that can drain it.
pub(crate) fn resolved_names_with_aliases(snapshot: &Snapshot) -> ResolvedNames {
    let mut names = resolved_names(snapshot);
    for pool in snapshot.pools() {
        for (_, socket) in pool.members() {
            for name in pool.aliases(&socket) {
                if let Some(address) = socket.endpoint().filter(|address| *address != name) {
                    names.add(&pool.plan().rule, name, address);
                }
            }
        }
    }
    names
}

/// For each pool, the hostname under which all nodes know the backend at `address`, if they may
/// disagree about the address. That is the case for a backend on one of several `node_hosts`, because
/// a host can resolve its own name to a loopback address such as 127.0.1.1.
///
/// Any other address stands for itself, so that a container's replacement is another backend.
pub(crate) fn equivalent_hostnames(
    snapshot: &Snapshot,
    address: &Endpoint,
    node_hosts: &[IpAddr],
) -> HashMap<RuleName, Endpoint> {
    let has_peers = node_hosts.len() > 1;
    if !has_peers || !is_on_node_host(address, node_hosts) {
        return HashMap::new();
    }
    let names = resolved_names(snapshot);
    let pools = names.pools_with(address);
    let mut hostnames = HashMap::new();
    for pool in snapshot.pools().filter(|pool| pools.contains(&pool.plan().rule)) {
        let key = &pool.plan().rule;
        // A service or an SRV name stands for all its future instances too. A name that shares an
        // address with another backend would leave that address in service.
        if let Some(name) = names.single_address_hostname(key, address)
            && name.has_port()
            && pool.shared_addresses(name).is_empty()
            && pool.drain_takeovers(name).is_empty()
        {
            hostnames.insert(key.clone(), name.clone());
        }
    }
    hostnames
}

fn is_on_node_host(address: &Endpoint, node_hosts: &[IpAddr]) -> bool {
    let Some(socket) = address.literal() else { return false };
    socket.ip().is_loopback() || node_hosts.contains(&socket.ip())
}

impl ResolvedNames {
    /// Builds the table from (pool, hostname, address) triples.
    #[cfg(test)]
    pub(crate) fn from_triples(triples: &[(&str, &str, &str)]) -> Self {
        let mut names = ResolvedNames::default();
        for (pool, name, address) in triples {
            names.add(&(*pool).into(), name.parse().unwrap(), address.parse().unwrap());
        }
        names
    }

    /// The addresses that `name` resolves to in any pool.
    pub(crate) fn addresses_in_any_pool(&self, name: &Endpoint) -> HashSet<&Endpoint> {
        let matching = self.0.values().flatten().filter(|entry| entry.name == *name);
        matching.map(|entry| &entry.address).collect()
    }

    /// The hostname in `pool` that resolves to `address`.
    pub(crate) fn hostname_of(&self, pool: &RuleName, address: &Endpoint) -> Option<&Endpoint> {
        let found = self.0.get(pool)?.iter().find(|entry| entry.address == *address);
        found.map(|entry| &entry.name)
    }

    /// Each name in `pool`, with each of its addresses.
    pub(crate) fn in_pool(&self, pool: &RuleName) -> impl Iterator<Item = (&Endpoint, &Endpoint)> {
        self.0.get(pool).into_iter().flatten().map(|entry| (&entry.name, &entry.address))
    }

    /// The addresses of `name` in `pool`.
    pub(crate) fn addresses<'a>(
        &'a self,
        pool: &'a RuleName,
        name: &'a Endpoint,
    ) -> impl Iterator<Item = &'a Endpoint> {
        let entries = self.0.get(pool).into_iter().flatten();
        entries.filter(move |entry| entry.name == *name).map(|entry| &entry.address)
    }

    /// Like [`ResolvedNames::hostname_of`], but only if the hostname has no other address.
    pub(crate) fn single_address_hostname(
        &self,
        pool: &RuleName,
        address: &Endpoint,
    ) -> Option<&Endpoint> {
        let name = self.hostname_of(pool, address)?;
        // An upstream can run as several pools with one name, each of which lists the address.
        self.addresses(pool, name).all(|other| other == address).then_some(name)
    }

    /// The pools in which a hostname resolves to `address`.
    pub(crate) fn pools_with(&self, address: &Endpoint) -> HashSet<RuleName> {
        self.0.keys().filter(|pool| self.hostname_of(pool, address).is_some()).cloned().collect()
    }

    fn add(&mut self, pool: &RuleName, name: Endpoint, address: Endpoint) {
        self.0.entry(pool.clone()).or_default().push(ResolvedName { name, address });
    }
}

/// A backend's addresses: the literal address, even if it is no longer configured, or the
/// current addresses of its hostname.
pub(crate) fn backend_addresses(snapshot: &Snapshot, backend: &Endpoint) -> Vec<BackendSocket> {
    if let Some(address) = backend.fixed_address() {
        return vec![address];
    }
    let backends = snapshot.pools().flat_map(|pool| pool.snapshot().backends);
    backends.filter(|status| status.name == *backend).filter_map(|status| status.address).collect()
}
