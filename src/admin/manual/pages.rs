//! The pages that are compiled into the binary.

/// A page of `docs/`.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::admin) struct Document {
    /// The file name without `.md`, which is also the last segment of the URL.
    pub(super) name: &'static str,
    /// The Markdown source.
    pub(super) text: &'static str,
}

macro_rules! documents {
    ($($name:literal,)*) => {
        &[$(Document { name: $name, text: include_str!(concat!("../../../docs/", $name, ".md")) }),*]
    };
}

/// Every page that `docs/README.md` lists, except those under "Development".
pub(super) static ALL: &[Document] = documents![
    "access-log",
    "acme",
    "admin-api",
    "authentication",
    "auto-bans",
    "capacity",
    "cli",
    "client-ip",
    "cluster",
    "compression",
    "cache",
    "concepts",
    "concurrency-limits",
    "configuration",
    "dashboard",
    "deployment",
    "first-cluster",
    "floating-ips",
    "health-checks",
    "http",
    "http2",
    "install",
    "limits",
    "load-balancing",
    "metrics",
    "migrating",
    "monitoring",
    "operations",
    "performance",
    "quick-start",
    "rate-limit-service",
    "rate-limiting",
    "reference",
    "reloads",
    "retries",
    "routing",
    "runbook",
    "security",
    "shared-config",
    "tcp",
    "timeouts",
    "tls",
    "troubleshooting",
    "tuning",
    "upgrades",
];

/// The table of contents.
pub(super) const CONTENTS: &str = include_str!("../../../docs/README.md");

pub(super) fn find(name: &str) -> Option<&'static Document> {
    ALL.iter().find(|document| document.name == name)
}
