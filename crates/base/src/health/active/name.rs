//! The names that identify backends on all nodes.

use serde::{Deserialize, Serialize};

use crate::common::stable_hash;

/// A hash of a host name and port, or of a discovered instance. It is never 0 and has 48 bits, so
/// that it fits into the row of a choice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NameId(u64);

/// The name of a backend, and its address on one node. The field names are a wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackendName {
    /// Identifies the backend on all nodes.
    pub name: NameId,
    /// A hash of the backend's address.
    pub id: u64,
    /// The address leads to another server on every other host.
    pub is_loopback: bool,
}

impl NameId {
    /// Hashes `name`. Choices store this hash, so it must never change.
    pub fn new(name: &str) -> NameId {
        NameId((stable_hash(0, name.as_bytes()) >> 16).max(1))
    }

    /// Reverses [`NameId::bits`]. 0 means that there is no name.
    pub fn from_bits(bits: u64) -> Option<NameId> {
        (bits != 0).then_some(NameId(bits))
    }

    /// The 48-bit value.
    pub fn bits(self) -> u64 {
        self.0
    }
}

/// The ID that a node with these `names` has for the backend that another node knows as `id`.
pub(super) fn local_id(id: u64, name: Option<NameId>, names: &[BackendName]) -> u64 {
    let Some(name) = name else { return id };
    if let Some(entry) = names.iter().find(|entry| entry.name == name) {
        return entry.id;
    }
    // The address still matches after an edit of the name, unless it is one such as Debian's
    // 127.0.1.1. The name's hash then serves as an ID that no backend has.
    if names.iter().any(|entry| entry.id == id && entry.is_loopback) { name.bits() } else { id }
}
