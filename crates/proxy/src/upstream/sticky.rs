//! The backend that a sticky cookie refers to.

use std::sync::atomic::Ordering;

use super::backend::{Lease, PoolBackend};
use crate::base::{Endpoint, id};

/// Identifies a backend by hashes that are the same on every node. The address is the primary key,
/// because that is where the session lives. The name is the fallback if the address changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StickyBackend {
    /// Hash of the address.
    pub(crate) address_hash: u64,
    /// Hash of the configured endpoint.
    pub(crate) name_hash: u32,
}

impl StickyBackend {
    /// Whether `backend` has the same host name, possibly at a new address.
    pub(super) fn has_same_name(&self, backend: &PoolBackend) -> bool {
        backend.name.literal().is_none() && name_hash(&backend.name) == self.name_hash
    }
}

impl Lease {
    /// The identity of this backend for a sticky cookie.
    pub(crate) fn sticky_backend(&self) -> StickyBackend {
        let backend = self.backend();
        StickyBackend { address_hash: backend.id, name_hash: name_hash(&backend.name) }
    }

    /// Whether this is the backend that `sticky` refers to.
    pub(crate) fn is_for_backend(&self, sticky: &StickyBackend) -> bool {
        self.backend().id == sticky.address_hash
    }

    /// Whether the backend accepts new clients, which a draining backend does not.
    pub(crate) fn accepts_new_clients(&self) -> bool {
        self.backend().in_use.load(Ordering::Relaxed)
    }
}

fn name_hash(name: &Endpoint) -> u32 {
    id::stable_hash(0, name.to_string().as_bytes()) as u32
}
