//! The backend that a sticky cookie refers to.

use std::sync::{Arc, OnceLock};

use tidegate_base::common::{Endpoint, id};

use super::drain_timeout::DrainTimeout;
use crate::upstream::backend::{Lease, PoolBackend};

/// Identifies a backend by hashes that are the same on every node. The address is the primary key,
/// because that is where the session lives. The name is the fallback if the address changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StickyBackend {
    /// Hash of the address.
    pub(crate) address_hash: u64,
    /// Hash of the configured endpoint.
    pub(crate) name_hash: u32,
    /// Whether the client leaves the backend during a long drain.
    pub(crate) drain_timeout: DrainTimeout,
}

/// Finds sticky backends in one list. Each table is built on first use, and has pairs of a hash and an
/// index in sorted order.
#[derive(Debug, Default)]
pub(in crate::upstream) struct StickyIndex {
    by_address: OnceLock<Box<[(u64, usize)]>>,
    by_name: OnceLock<Box<[(u64, usize)]>>,
}

impl StickyIndex {
    /// The index of the backend with the same address or, if that address is gone, of the only
    /// backend with the same host name. `backends` must be the same in every call.
    pub(in crate::upstream) fn find(
        &self,
        backends: &[Arc<PoolBackend>],
        sticky: &StickyBackend,
    ) -> Option<usize> {
        let addresses = self
            .by_address
            .get_or_init(|| sorted(backends.iter().map(|backend| backend.id).zip(0..).collect()));
        if let Some(index) = indexes_of(addresses, sticky.address_hash).next() {
            return Some(index);
        }
        let names = self.by_name.get_or_init(|| name_table(backends));
        let mut indexes = indexes_of(names, sticky.name_hash.into());
        let first = indexes.next()?;
        if indexes.next().is_none() { Some(first) } else { None }
    }
}

impl Lease {
    /// The identity of this backend for a sticky cookie.
    pub(crate) fn sticky_backend(&self) -> StickyBackend {
        let backend = self.backend();
        StickyBackend {
            address_hash: backend.id,
            name_hash: name_hash(&backend.name),
            drain_timeout: DrainTimeout::Disabled,
        }
    }

    /// Whether this is the backend that `sticky` refers to.
    pub(crate) fn is_for_backend(&self, sticky: &StickyBackend) -> bool {
        self.backend().id == sticky.address_hash
    }

    /// Whether the backend accepts new clients, which a draining backend does not.
    pub(crate) fn accepts_new_clients(&self) -> bool {
        self.backend().is_in_use()
    }
}

fn name_hash(name: &Endpoint) -> u32 {
    id::stable_hash(0, name.to_string().as_bytes()) as u32
}

/// Builds a sorted table of host name hashes and backend indexes. Backends that are configured by
/// IP address are omitted.
fn name_table(backends: &[Arc<PoolBackend>]) -> Box<[(u64, usize)]> {
    let (mut table, mut start) = (Vec::new(), 0);
    for group in backends.chunk_by(|left, right| left.name == right.name) {
        if group[0].name.literal().is_none() {
            let hash = u64::from(name_hash(&group[0].name));
            // Two entries show that a name is ambiguous.
            table.extend((start..start + group.len().min(2)).map(|index| (hash, index)));
        }
        start += group.len();
    }
    sorted(table)
}

fn sorted(mut table: Vec<(u64, usize)>) -> Box<[(u64, usize)]> {
    table.sort_unstable();
    table.into()
}

fn indexes_of(table: &[(u64, usize)], hash: u64) -> impl Iterator<Item = usize> {
    let rest = &table[table.partition_point(|entry| entry.0 < hash)..];
    rest.iter().take_while(move |entry| entry.0 == hash).map(|entry| entry.1)
}
