//! The pages that are compiled into the binary.

/// A guide in `docs/` or a page of `docs/reference/`.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::admin) struct Document {
    /// The path below `docs/`, without `.md`.
    pub(super) path: &'static str,
    /// The Markdown source.
    pub(super) text: &'static str,
}

impl Document {
    /// The last segment of the URL, such as `reference-tls`. All pages are served from one
    /// directory, so that the same relative URLs work on each of them.
    pub(super) fn name(&self) -> String {
        self.path.replace('/', "-")
    }

    /// The directory below `docs/`, which is empty for a guide.
    pub(super) fn directory(&self) -> &'static str {
        self.path.rsplit_once('/').map_or("", |(directory, _)| directory)
    }

    pub(super) fn is_guide(&self) -> bool {
        self.directory().is_empty()
    }
}

macro_rules! documents {
    ($($path:literal,)*) => {
        &[$(Document { path: $path, text: include_str!(concat!("../../../docs/", $path, ".md")) }),*]
    };
}

/// Every page that `docs/README.md` lists, except those under "Development".
pub(super) static ALL: &[Document] = documents![
    "api-quotas",
    "authentication",
    "backend-failures",
    "cache",
    "capacity",
    "concepts",
    "deployment",
    "failures",
    "first-cluster",
    "install",
    "load-balancing",
    "migrating",
    "monitoring",
    "operations",
    "production",
    "protocols",
    "udp",
    "quick-start",
    "rate-limiting",
    "retries",
    "routing",
    "runbook",
    "security",
    "tls",
    "troubleshooting",
    "upgrades",
    "reference/access-log",
    "reference/masking",
    "reference/tracing",
    "reference/acme",
    "reference/admin-api",
    "reference/auth",
    "reference/jwt",
    "reference/backends",
    "reference/discovery",
    "reference/cache",
    "reference/cli",
    "reference/client-ip",
    "reference/cluster",
    "reference/concurrency",
    "reference/configuration",
    "reference/dashboard",
    "reference/equivalents",
    "reference/failover",
    "reference/floating-ips",
    "reference/glossary",
    "reference/health-checks",
    "reference/http",
    "reference/http3",
    "reference/metered-cost",
    "reference/metrics",
    "reference/node",
    "reference/rate-limit-service",
    "reference/rate-limits",
    "reference/retries",
    "reference/routes",
    "reference/security",
    "reference/shared-config",
    "reference/tcp",
    "reference/udp",
    "reference/tls",
    "reference/upgrades",
];

/// The table of contents.
pub(super) const CONTENTS: &str = include_str!("../../../docs/README.md");

pub(super) fn find_by_name(name: &str) -> Option<&'static Document> {
    ALL.iter().find(|document| document.name() == name)
}

pub(super) fn find_by_path(path: &str) -> Option<&'static Document> {
    ALL.iter().find(|document| document.path == path)
}
