//! The salt and the list IDs under which a node counts usage.
//!
//! Tables store only hashes, so usage cannot move to another salt, and it cannot move to another
//! limit ID without a moment in which nodes disagree. A node therefore keeps both across edits, and
//! saves them with the usage. The fields and their order are part of the usage file, and their names
//! are part of the upgrade protocol.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_base::common::LimitId;

use crate::usage_layout::{UsageLayout, UsageTransfer};

/// The weight of an admission in a cluster. A host that joins must not reset the cluster's quotas
/// merely because it has served more requests on its own.
const CLUSTER_WEIGHT: u64 = 100;

/// The properties by which an HTTP limit is recognized after an edit has changed its ID. The
/// fields and their order are part of the usage file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitIdentity {
    /// The ID of the limit's list, which equals the ID of its rule or route.
    pub(super) list: LimitId,
    pub(super) id: LimitId,
    /// A hash of the attribute that the limit counts by.
    pub(super) key: u64,
    /// A hash of that attribute and the cost source.
    pub(super) counter: u64,
    /// A hash of the algorithm and its parameters.
    pub(super) algorithm: u64,
    /// The window or the refill time. Version 0.8.0 did not save it.
    #[serde(default)]
    pub(super) period_secs: Option<u64>,
}

impl LimitIdentity {
    /// The ID under which the limit counts.
    pub fn id(&self) -> LimitId {
        self.id
    }
}

/// Everything beyond the configuration that determines the ID of a counter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageIds {
    /// The salt for hashing keys.
    pub salt: Salt,
    /// One entry for each rule, route and shared limit that has rate limits, followed by the removed
    /// lists.
    pub lists: Arc<[ListId]>,
    /// The requests that the limits count.
    #[serde(default, skip_serializing_if = "UsageLayout::is_empty")]
    pub layout: Arc<UsageLayout>,
    /// The transfers of the edit that has produced these IDs.
    #[serde(skip)]
    pub transfers: Arc<[UsageTransfer]>,
    /// Whether the running limiters still use other IDs.
    #[serde(skip)]
    pub needs_rebuild: bool,
    /// Whether the salt comes from outside any cluster, and no peer has reported its own yet.
    #[serde(skip)]
    pub is_tentative: bool,
}

/// A salt, and the evidence by which nodes with different salts select one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Salt {
    /// The salt itself.
    pub value: u64,
    /// Grows with each admission under this salt. The salt with the highest weight prevails.
    pub weight: u64,
    /// Whether the node has a `cluster` section.
    pub is_clustered: bool,
}

/// The ID of the limits of one rule, route or shared limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListId {
    /// The ID that follows from the current name.
    pub configured: LimitId,
    /// The ID in use, which usually follows from the first name.
    pub id: LimitId,
    /// When a node first used `id`, in Unix milliseconds.
    pub since_ms: u64,
    /// The list has been removed, and is remembered in case the edit is undone.
    pub is_removed: bool,
    /// The properties by which the list is recognized under another name.
    pub traits: ListTraits,
}

/// Hashes of the properties of a list of limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListTraits {
    /// The protocol, and the attributes that the limits count by.
    pub keys: u64,
    /// The key and the quota of each limit.
    pub quotas: u64,
    /// The listen addresses, and the hosts, paths and methods of the route.
    pub clients: u64,
    /// The first listen port.
    pub port: u16,
    /// The name within the rule.
    pub name: u64,
    /// The first host and the first path of the route.
    pub path: u64,
    /// The addresses of the backends.
    pub backends: u64,
    /// Whether the rule is named after a specific address, which may differ between nodes.
    pub is_named_by_address: bool,
}

impl UsageIds {
    /// The lists that have not been removed.
    pub fn in_use(&self) -> &[ListId] {
        &self.lists[..self.lists.partition_point(|list| !list.is_removed)]
    }
}

impl Salt {
    /// Returns this salt after further `admissions`.
    pub fn after(self, admissions: u64) -> Salt {
        let factor = if self.is_clustered { CLUSTER_WEIGHT } else { 1 };
        Salt { weight: self.weight.saturating_add(admissions.saturating_mul(factor)), ..self }
    }
}

impl ListId {
    /// Whether a peer with the same rules could derive another ID.
    pub fn needs_agreement(&self) -> bool {
        !self.is_removed && (self.id != self.configured || self.traits.is_named_by_address)
    }
}
