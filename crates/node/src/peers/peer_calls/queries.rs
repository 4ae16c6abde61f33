//! The queries that nodes send to each other.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use tidegate_admin::View;
use tidegate_admin::api::connections::ConnectionOperation;
use tidegate_admin::api::explain_query::ExplainQuery;
use tidegate_base::common::{KeyHash, LimitId};
use tidegate_cluster::cache::purges::PurgeRange;
use tidegate_cluster::limits::sync::UsageCursor;
use tidegate_cluster::overrides::OverrideReceipt;
use tidegate_limits::usage_layout::UsageTransfer;

use crate::events::history::PullRequest;
use crate::services::maintenance::MaintenanceRecord;

/// A query from a peer. The variant and field names are a wire format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PeerQuery {
    /// An admin API view of the node.
    View(View),
    /// The node's report for the overview.
    Overview {
        /// Whether to include the recent time series.
        points: bool,
        /// Whether to include per-backend traffic.
        backends: bool,
        /// Multiplies the size limits of the time series and the per-backend traffic.
        scale: usize,
    },
    /// The node's events after this cursor.
    Events {
        after: String,
        /// The kinds that the client wants, or none for all.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        kinds: Vec<String>,
    },
    /// A request to delete the fallback certificate for this name. The response is whether there was one.
    DeleteFallback(String),
    /// Whether the node serves any fallback certificate, or remembers the deletion of one.
    HasFallbacks,
    /// The sender's latest records for the history of changes.
    NewChanges(Vec<String>),
    /// The differences between the node's history of changes and that of the sender.
    PullChanges(PullRequest),
    /// A connectivity test with the querying node, which has this ID and name.
    Hearing { id: String, name: String },
    /// The checksums of the node's keys files, htpasswd files and remembered revocations.
    CredentialFiles,
    /// A page of the node's remembered revocations, which is empty after the last one.
    KeyMarks { start: usize },
    /// A notice that the node with this name has revocations that the receiver lacks.
    NewKeyMarks { node: String },
    /// All records of a replicated collection, or null if the node does not share it. The sender has
    /// this name, and its copy has this digest.
    Records { collection: String, node: String, digest: Option<u64> },
    /// The node's state of a webhook. The ledger is omitted if it has this checksum.
    Webhook { id: String, checksum: String },
    /// The node's settings, and its register of members if the sender's register differs.
    Attendance(AttendanceSummary),
    /// The fingerprints of the node's gossip keys, by ID.
    GossipKeys,
    /// The node's clock, in Unix milliseconds.
    Time,
    /// The clients that the node's limits reject, for one rule or all rules.
    LimitedClients { rule: Option<String> },
    /// The tokens that these buckets have used. With `reset`, they are refilled afterward.
    KeyUsage {
        buckets: Vec<BucketId>,
        reset: bool,
        /// Identifies a reset that is to be logged.
        reset_id: Option<u64>,
    },
    /// The salt and the list IDs under which the node counts rate limit usage.
    UsageIds,
    /// The requests that the node's rate limits count.
    UsageLayout,
    /// The digests of the node's rules, and its open transfers of usage.
    UsageTransfers,
    /// A request to open these transfers.
    OpenTransfers(Vec<UsageTransfer>),
    /// A request to end the transfers from the rules with these digests.
    EndTransfers(Vec<u64>),
    /// The page of the node's owner tables that starts at this position, for a backup.
    UsagePage(UsageCursor),
    /// The state of a URL in the node's caches.
    ExplainCache(ExplainQuery),
    /// A request to list or close open connections.
    Connections(ConnectionOperation),
    /// Confirmation that the node has applied these cache purges.
    Purged(PurgeRange),
    /// Confirmation that the node has received these overrides.
    OverridesArrived(Vec<OverrideReceipt>),
    /// Confirmation that the node has applied these group weights, which are empty for a reset.
    Split { route: String, weights: Vec<u16> },
    /// The health of the groups that gain traffic. A repeated query waits for the same checks.
    CheckSplit { split: SplitQuery, is_repeated: bool },
    /// The remaining load of the groups with weight 0. With `cut`, their connections are closed first.
    SplitLoad { split: SplitQuery, cut: bool },
    /// The IDs of the node's routes with several groups, or null while its rules are provisional.
    SplitRoutes,
    /// The IDs of the backend overrides and choices that the node's final rules have superseded.
    ObsoleteOverrides,
    /// The pools of the node's rules and routes, or null if its configuration has this digest.
    PoolLayout { unless_digest: String },
    /// A request that the holder of a floating IP hand it over to the node with this name.
    MoveFloatingIp { address: IpAddr, node: String },
    /// Whether the node uses shared configuration.
    SharedConfig,
    /// A request that the node start or end its maintenance.
    SetMaintenance { enabled: bool, force: bool },
    /// The maintenance states that the sender knows.
    MaintenanceRecords(Vec<MaintenanceRecord>),
    /// Whether the node is ready, and is not about to enter maintenance.
    StaysReady,
    /// Whether the node has its cluster's state, for each topic of the startup barrier.
    Topics,
    /// The hash of the node's overrides.
    OverridesHash,
    /// The node's views of its `active_standby` pools.
    ActiveBackends,
    /// Requests the remaining load of a drained backend on the node.
    DrainStatus(DrainQuery),
    /// The part of a large response that starts at this offset. It is sent without an envelope.
    ResponsePart { id: u64, offset: usize },
}

/// The sender of [`PeerQuery::Attendance`]. The field names are a wire format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct AttendanceSummary {
    pub(crate) node: String,
    /// The digest of its register of members.
    pub(crate) digest: String,
    pub(crate) settings: BTreeMap<String, String>,
}

/// The backend of [`PeerQuery::DrainStatus`]. The field names are a wire format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct DrainQuery {
    pub(crate) rule: Option<String>,
    pub(crate) route: Option<String>,
    pub(crate) upstream: Option<String>,
    /// The backend in its wire encoding.
    pub(crate) backend: String,
    /// The hostnames under which other nodes may know the backend.
    pub(crate) aliases: Vec<String>,
    /// Whether to inspect every open connection, in addition to reading the pools' counters.
    pub(crate) with_survey: bool,
}

/// A split in a query. The field names are a wire format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SplitQuery {
    pub(crate) route: String,
    /// Empty for a reset.
    pub(crate) weights: Vec<u16>,
    pub(crate) fingerprint: u64,
}

/// A key in a rate limit. The field names are a wire format.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct BucketId {
    /// The ID of the limit itself, even if the key has an override.
    pub(crate) limit: LimitId,
    pub(crate) key: KeyHash,
}
