//! The backend that a sticky cookie refers to.

use std::sync::atomic::Ordering;

use super::backend::{Lease, PoolBackend};
use crate::base::{Endpoint, id};

/// Identifies a backend by hashes that are the same on every node. The address is the primary key,
/// because that is where the session lives. The name is the fallback if the address changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeptBackend {
    /// Hash of the address.
    pub(crate) address: u64,
    /// Hash of the configured endpoint.
    pub(crate) name: u32,
}

impl KeptBackend {
    /// Whether `backend` has the same host name, possibly at a new address.
    pub(super) fn is_named(&self, backend: &PoolBackend) -> bool {
        backend.name.literal().is_none() && name_hash(&backend.name) == self.name
    }
}

impl Lease {
    /// The identity of this backend for a sticky cookie.
    pub(crate) fn kept(&self) -> KeptBackend {
        let backend = self.backend();
        KeptBackend { address: backend.id, name: name_hash(&backend.name) }
    }

    /// Whether this is the backend that `kept` refers to.
    pub(crate) fn is_at(&self, kept: &KeptBackend) -> bool {
        self.backend().id == kept.address
    }

    /// Whether the backend accepts new clients, which a draining backend does not.
    pub(crate) fn takes_new_clients(&self) -> bool {
        self.backend().in_use.load(Ordering::Relaxed)
    }
}

fn name_hash(name: &Endpoint) -> u32 {
    id::stable_hash(0, name.to_string().as_bytes()) as u32
}
