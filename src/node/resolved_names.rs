//! The current addresses of backend hostnames. Operators can refer to a backend by either.

use std::collections::HashSet;

use super::instance::Node;
use crate::base::{Endpoint, RuleName};

/// The hostnames and resolved addresses in all active pools.
pub(super) struct ResolvedNames(Vec<ResolvedName>);

struct ResolvedName {
    pool: RuleName,
    name: Endpoint,
    address: Endpoint,
}

impl Node {
    pub(super) fn resolved_names(&self) -> ResolvedNames {
        let snapshot = self.snapshot.current();
        let pools = snapshot.rules.iter().flat_map(|rule| rule.pools());
        let names = pools.flat_map(|pool| {
            let named = pool.snapshot().backends.into_iter().filter_map(|backend| {
                let (address, name) = (Endpoint::from(backend.address?.0), backend.name);
                (name != address).then_some((name, address))
            });
            let pool = &pool.plan().rule;
            named
                .map(|(name, address)| ResolvedName { pool: pool.clone(), name, address })
                .collect::<Vec<_>>()
        });
        ResolvedNames(names.collect())
    }
}

impl ResolvedNames {
    /// Builds the table from (pool, hostname, address) triples.
    #[cfg(test)]
    pub(super) fn of(all: &[(&str, &str, &str)]) -> Self {
        let resolved = |(pool, name, address): &(&str, &str, &str)| ResolvedName {
            pool: (*pool).into(),
            name: name.parse().unwrap(),
            address: address.parse().unwrap(),
        };
        ResolvedNames(all.iter().map(resolved).collect())
    }

    /// Whether `name` resolves to `address` in any pool.
    pub(super) fn has(&self, name: &Endpoint, address: &Endpoint) -> bool {
        self.0.iter().any(|one| one.name == *name && one.address == *address)
    }

    /// The name in `pool` that `address` belongs to.
    pub(super) fn name_of(&self, pool: &RuleName, address: &Endpoint) -> Option<&Endpoint> {
        let found = self.0.iter().find(|one| one.pool == *pool && one.address == *address);
        found.map(|one| &one.name)
    }

    /// The addresses of `name` in `pool`.
    pub(super) fn addresses<'a>(
        &'a self,
        pool: &'a RuleName,
        name: &'a Endpoint,
    ) -> impl Iterator<Item = &'a Endpoint> {
        let of_name = self.0.iter().filter(move |one| one.pool == *pool && one.name == *name);
        of_name.map(|one| &one.address)
    }

    /// Like [`ResolvedNames::name_of`], but only if the hostname has no other address.
    pub(super) fn same_as(&self, pool: &RuleName, address: &Endpoint) -> Option<&Endpoint> {
        let name = self.name_of(pool, address)?;
        (self.addresses(pool, name).count() == 1).then_some(name)
    }

    /// The pools in which a hostname resolves to `address`.
    pub(super) fn pools_with(&self, address: &Endpoint) -> HashSet<RuleName> {
        let having = self.0.iter().filter(|one| one.address == *address);
        having.map(|one| one.pool.clone()).collect()
    }
}
