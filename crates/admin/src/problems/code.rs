//! The list of problem codes. docs/reference/problems.md has the same list.

use serde::{Deserialize, Serialize};

/// The kinds of problems, in display order. Except for `Other`, each has its details in another
/// field of the node's status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs)]
pub enum ProblemKind {
    Config,
    SharedConfig,
    Certificates,
    Acme,
    Gossip,
    FloatingIp,
    LimitTable,
    Keys,
    Disk,
    /// Also stands for the kinds of newer versions.
    #[default]
    #[serde(other)]
    Other,
}

/// The behavior of a problem over time, which decides how webhooks report it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Category {
    /// The problem lasts until its cause is fixed.
    Steady,
    /// The problem depends on the last seconds of traffic, and so comes and goes in one incident.
    Fluctuating,
    /// Webhooks do not report the problem.
    Silent,
}

macro_rules! problem_codes {
    ($($variant:ident = $name:literal, $kind:ident, $description:literal, $help:literal;)*) => {
        /// The type of a problem.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
        pub enum ProblemCode {
            $(#[doc = $description] #[serde(rename = $name)] $variant,)*
            /// A problem that a node with another version reports.
            #[default]
            #[serde(rename = "unknown", other)]
            Unknown,
        }

        impl ProblemCode {
            /// Every code.
            pub const ALL: &[ProblemCode] = &[$(ProblemCode::$variant,)* ProblemCode::Unknown];

            const fn definition(self) -> Definition {
                match self {
                    $(ProblemCode::$variant => Definition {
                        name: $name,
                        kind: ProblemKind::$kind,
                        description: $description,
                        help: $help,
                    },)*
                    ProblemCode::Unknown => UNKNOWN,
                }
            }
        }
    };
}

struct Definition {
    name: &'static str,
    kind: ProblemKind,
    description: &'static str,
    help: &'static str,
}

const UNKNOWN: Definition = Definition {
    name: "unknown",
    kind: ProblemKind::Other,
    description: "a node with another version has a problem",
    help: "Unknown problems",
};

// Each entry has the variant, its name in the API, its kind, a description and a runbook heading.
problem_codes! {
    // A node reports these problems about itself. Their descriptions are part of the webhook keys.
    ConfigRejected = "config_rejected", Config,
        "the configuration file was rejected", "TidegateConfigRefused";
    SharedConfigRejected = "shared_config_rejected", SharedConfig,
        "cannot run the newest shared configuration", "TidegateConfigRefused";
    UnsafeSettings = "unsafe_settings", Other,
        "the stored configuration has unsafe settings, which may block traffic", "Unsafe settings";
    Drill = "drill", Other, "this node runs a drill", "Drill";
    FileRejected = "file_rejected", Certificates,
        "a referenced file was rejected", "TidegateCertificatesRefused";
    FileUnfinished = "file_unfinished", Other,
        "a changed file is not loaded yet", "Unfinished files";
    FileLocksClientsOut = "file_locks_clients_out", Other,
        "a file locks clients out", "TidegateCertificatesRefused";
    FallbackCertificate = "fallback_certificate", Other,
        "a fallback certificate is in use", "TidegateCertificateEnds";
    JoinRejected = "join_rejected", Gossip, "cannot join the cluster", "TidegateNodeAlone";
    NodeAlone = "node_alone", Gossip, "receives no messages from its peers", "TidegateNodeAlone";
    ClusterStateUnknown = "cluster_state_unknown", Other,
        "the cluster state may be outdated", "Unknown-cluster-state";
    NodeCloned = "node_cloned", Gossip,
        "another process uses the same node ID", "TidegateClonedNode";
    KeyFileRejected = "key_file_rejected", Keys,
        "the key file was rejected", "TidegateGossipDropped";
    KeyFileOutdated = "key_file_outdated", Other,
        "the key file is outdated", "TidegateGossipDropped";
    GossipKeysLost = "gossip_keys_lost", Other,
        "the rotated gossip keys were lost", "TidegateGossipDropped";
    GossipKeysDiffer = "gossip_keys_differ", Other, "gossip keys differ", "TidegateGossipDropped";
    FloatingIpFailed = "floating_ip_failed", FloatingIp,
        "has a problem with a floating IP", "first-whatever-it-is";
    LimitTableFull = "limit_table_full", LimitTable,
        "a rate limit has more keys than `max_keys`", "TidegateLimitTableFull";
    DescriptorShortage = "descriptor_shortage", Other,
        "file descriptors are running out", "TidegateDescriptorShortage";
    DnsLookupFailed = "dns_lookup_failed", Other, "DNS lookup failed", "TidegateBackendDown";
    DiscoveryFailed = "discovery_failed", Other, "service discovery", "TidegateDiscoveryFails";
    FailoverBlocked = "failover_blocked", Other, "failover is blocked", "Blocked-failover";
    ActiveBackendUnconfirmed = "active_backend_unconfirmed", Other,
        "the active backend is unconfirmed", "Unconfirmed-active-backend";
    MultiplePrimaries = "multiple_primaries", Other,
        "several servers accept writes", "Multiple-primaries";
    CredentialFilesDiffer = "credential_files_differ", Other,
        "drift of keys or users", "TidegateConfigDrift";
    CredentialsOutdated = "credentials_outdated", Other,
        "API keys and tokens may be outdated", "Credentials";
    CredentialsNotSaved = "credentials_not_saved", Other,
        "API keys and tokens are not saved", "Credentials";
    CredentialsLost = "credentials_lost", Other, "API keys and tokens were lost", "Credentials";
    JwksFetchFailed = "jwks_fetch_failed", Other, "cannot fetch JWT keys", "JWKS";
    OidcProviderFailed = "oidc_provider_failed", Other, "an OIDC provider is failing", "Sign-in";
    OidcClientRejected = "oidc_client_rejected", Other,
        "an OIDC provider rejects the client", "Sign-in";
    SessionOwnersUnreachable = "session_owners_unreachable", Other,
        "cannot refresh sign-in sessions", "Sign-in";
    KernelUnavailable = "kernel_unavailable", Other,
        "kernel forwarding is unavailable", "Kernel forwarding";
    KernelFailed = "kernel_failed", Other, "kernel forwarding has failed", "Kernel forwarding";
    KernelImpaired = "kernel_impaired", Other,
        "the host impairs kernel forwarding", "Kernel forwarding";
    KernelBackendSkipped = "kernel_backend_skipped", Other,
        "a backend is skipped", "Kernel forwarding";
    FirewallFlushed = "firewall_flushed", Other, "the firewall was flushed", "Kernel forwarding";
    SpanExportFailed = "span_export_failed", Other, "cannot export spans", "OTLP";
    SpansDropped = "spans_dropped", Other, "dropping spans", "OTLP";
    WebhookFailed = "webhook_failed", Other, "cannot deliver a webhook message", "webhook-delivery";
    ClusterStateNotSaved = "cluster_state_not_saved", Disk,
        "cannot write the cluster state", "TidegateStateNotWritten";
    LastGoodNotSaved = "last_good_not_saved", Disk,
        "cannot save the last good configuration", "TidegateStateNotWritten";
    UsageNotSaved = "usage_not_saved", Other,
        "cannot save rate limit usage", "TidegateStateNotWritten";
    OverridesNotSaved = "overrides_not_saved", Other,
        "cannot save bans and other overrides", "TidegateStateNotWritten";
    StateFileNotSaved = "state_file_not_saved", Other,
        "cannot save a state file", "TidegateStateNotWritten";
    DiskStalled = "disk_stalled", Other, "the disk does not respond", "TidegateStateNotWritten";
    StateNotLoaded = "state_not_loaded", Other, "saved state was not loaded", "Damaged-state";
    StateFileDamaged = "state_file_damaged", Other, "a state file was damaged", "Damaged-state";
    StateDirectoryLost = "state_directory_lost", Other,
        "the state directory was removed", "Lost-state-directory";
    OverridesExpired = "overrides_expired", Other,
        "saved bans and other overrides were not loaded", "Expired-overrides";

    // These problems concern the cluster, its backends or its traffic.
    NodeFailed = "node_failed", Other,
        "a node has failed or is not responding", "TidegateNodeFailed";
    NodeMissing = "node_missing", Other, "an expected node is absent", "TidegateNodeMissing";
    NodeNotReady = "node_not_ready", Other, "a node is not ready", "first-whatever-it-is";
    NodeDraining = "node_draining", Other,
        "a node is shutting down gracefully", "first-whatever-it-is";
    NoNodeReady = "no_node_ready", Other,
        "no node is ready, and some are in maintenance", "TidegateNoNode";
    NoMetrics = "no_metrics", Other,
        "a running node does not send its report", "first-whatever-it-is";
    ConfigDrift = "config_drift", Other,
        "a node has a different configuration", "TidegateConfigDrift";
    NoBackend = "no_backend", Other, "a pool has no usable backend", "TidegateNoBackend";
    BackendDown = "backend_down", Other, "a backend is down", "TidegateBackendDown";
    BackendEjected = "backend_ejected", Other, "a backend is ejected", "TidegateBackendEjected";
    RuleErrors = "rule_errors", Other, "a rule has a high error rate", "TidegateRequestsFail";
    RouteErrors = "route_errors", Other, "a route has a high error rate", "TidegateRouteFails";
    Overload = "overload", Other, "the backends of a pool are overloaded", "TidegateSessionsFail";
    ClientsQueued = "clients_queued", Other,
        "clients wait at a concurrency limit", "TidegateSessionsFail";
    TlsExpiry = "tls_expiry", Other,
        "a certificate, CA, CRL or OCSP response expires or has expired", "TidegateCertificateEnds";
    AcmePlaceholder = "acme_placeholder", Acme,
        "ACME names have a self-signed certificate", "TidegateAcmePlaceholder";
    AcmeOrderFailed = "acme_order_failed", Acme,
        "ACME orders have failed", "TidegateAcmeOrderFailed";
    AcmeExpiring = "acme_expiring", Acme, "ACME renewals are overdue", "TidegateCertificateExpires";
    AcmeExpired = "acme_expired", Acme, "ACME certificates have expired", "TidegateCertificateEnds";
}

impl ProblemCode {
    /// The name in the API and in webhook messages.
    pub fn name(self) -> &'static str {
        self.definition().name
    }

    /// A fixed phrase, with which the text of a node's own problem starts.
    pub const fn description(self) -> &'static str {
        self.definition().description
    }

    /// How webhooks report the problem.
    pub fn category(self) -> Category {
        match self {
            Self::BackendEjected
            | Self::RuleErrors
            | Self::RouteErrors
            | Self::Overload
            | Self::ClientsQueued => Category::Fluctuating,
            // A graceful shutdown is planned, and a failed delivery must not cause further messages.
            Self::NodeDraining | Self::WebhookFailed => Category::Silent,
            _ => Category::Steady,
        }
    }

    /// The path and the anchor of the runbook entry. Entries without a Prometheus alert are on the
    /// page that lists the codes.
    pub fn runbook(self) -> String {
        // Scripts match on `help`, so some codes keep a value that is not the heading of their entry.
        let heading = match self {
            Self::NodeNotReady | Self::NodeDraining => "Node not ready",
            Self::NoMetrics => "No metrics",
            Self::FloatingIpFailed => "Floating IPs",
            Self::JwksFetchFailed => "TidegateJwksFetchFailed",
            Self::KernelUnavailable => "TidegateKernelUnavailable",
            _ => self.help(),
        };
        let page = if heading.starts_with("Tidegate") { "runbook" } else { "reference/problems" };
        format!("docs/{page}.md#{}", heading.to_lowercase().replace(' ', "-"))
    }

    pub(super) fn kind(self) -> ProblemKind {
        self.definition().kind
    }

    pub(super) fn help(self) -> &'static str {
        self.definition().help
    }

    /// The list of the overview that has the details.
    pub(super) fn section(self) -> &'static str {
        match self {
            Self::NoBackend | Self::BackendDown | Self::BackendEjected => "backends",
            Self::RuleErrors | Self::RouteErrors | Self::Overload | Self::ClientsQueued => "rules",
            Self::TlsExpiry => "certificates",
            _ if self.kind() == ProblemKind::Acme => "certificates",
            _ => "nodes",
        }
    }
}
