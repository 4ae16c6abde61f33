//! Recognizes public CAs, and the names that only a private CA can issue.

/// The domains of the ACME servers of public CAs. Any other server may belong to a private CA.
const PUBLIC_CA_DOMAINS: [&str; 7] = [
    "letsencrypt.org",
    "zerossl.com",
    "pki.goog",
    "ssl.com",
    "buypass.com",
    "buypass.no",
    "actalis.com",
];

/// Top-level domains that are reserved or commonly used in private networks.
const PRIVATE_SUFFIXES: [&str; 18] = [
    "alt",
    "arpa",
    "consul",
    "corp",
    "docker",
    "example",
    "home",
    "internal",
    "intranet",
    "invalid",
    "lan",
    "local",
    "localdomain",
    "localhost",
    "onion",
    "private",
    "svc",
    "test",
];

/// Whether the normalized URL `directory` belongs to a known public CA.
pub(super) fn is_public_ca(directory: &str) -> bool {
    let after_scheme = directory.strip_prefix("https://").unwrap_or(directory);
    let host = after_scheme.split(['/', ':']).next().unwrap_or_default();
    PUBLIC_CA_DOMAINS
        .iter()
        .any(|domain| host.strip_suffix(domain).is_some_and(|labels| labels.ends_with('.')))
}

/// Whether the DNS name has a single label or a private top-level domain.
pub(super) fn is_private_name(name: &str) -> bool {
    name.rsplit_once('.').is_none_or(|(_, last)| PRIVATE_SUFFIXES.contains(&last))
}
