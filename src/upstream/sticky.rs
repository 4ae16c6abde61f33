//! The backend that a client keeps, as its cookie names it.

use std::sync::atomic::Ordering;

use super::backend::{Lease, PoolBackend};
use crate::base::{Endpoint, id};

/// A backend, by hashes that are the same on every node. It is known by its address, for that is where
/// a session lives; the name is for when the address changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeptBackend {
    /// Hash of the address.
    pub(crate) address: u64,
    /// Hash of the name by which it is configured.
    pub(crate) name: u32,
}

impl KeptBackend {
    /// Whether `backend` goes by the same name, which has led to another address before.
    pub(super) fn is_named(&self, backend: &PoolBackend) -> bool {
        backend.name.literal().is_none() && name_hash(&backend.name) == self.name
    }
}

impl Lease {
    /// The backend, for a cookie.
    pub(crate) fn kept(&self) -> KeptBackend {
        let backend = self.backend();
        KeptBackend { address: backend.id, name: name_hash(&backend.name) }
    }

    /// Whether it is the backend that `kept` names.
    pub(crate) fn is_at(&self, kept: &KeptBackend) -> bool {
        self.backend().id == kept.address
    }

    /// Whether the backend takes new clients; one that drains does not.
    pub(crate) fn takes_new_clients(&self) -> bool {
        self.backend().in_use.load(Ordering::Relaxed)
    }
}

fn name_hash(name: &Endpoint) -> u32 {
    id::stable_hash(0, name.to_string().as_bytes()) as u32
}
