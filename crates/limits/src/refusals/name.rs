//! The display name of a rejected client, with credentials masked.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::client_key::client_network;
use crate::geoip::GeoValue;
use tidegate_base::common::secrecy::{looks_secret, names_subject};
use tidegate_base::common::text::printable;

/// Maximum number of characters kept.
const MAX_CHARS: usize = 64;
/// The number of leading characters shown of a secret, and the minimum length for showing any.
const HINT: (usize, usize) = (4, 16);

/// The name by which a limit identifies a client.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ClientName {
    /// An IP address, or the network that is limited as one client.
    Address(IpNet),
    /// The identity in the client's certificate.
    Identity(Box<str>),
    /// The value of the header that the limit is keyed by.
    Header {
        /// The header name.
        name: Box<str>,
        /// The complete value if it is not a credential. Otherwise, a short prefix and a
        /// fingerprint that is the same on every node.
        value: Box<str>,
    },
    /// An autonomous system or a country.
    Geo(GeoValue),
}

impl ClientName {
    /// Creates the name for a client address. IPv6 clients are grouped by `prefix` bits.
    pub(crate) fn address(address: IpAddr, prefix: u8) -> Self {
        ClientName::Address(client_network(address, prefix))
    }

    pub(crate) fn identity(name: &str) -> Self {
        ClientName::Identity(printable(name, MAX_CHARS).into())
    }

    /// Creates the name for header `name`, whose `value` hashes to `key`. `value` is `None` if only
    /// the hash is known. A possible credential is shown as a fingerprint, preceded by its first
    /// `HINT.0` characters if it has at least `HINT.1`.
    pub fn header(name: &str, value: Option<&[u8]>, key: u64) -> Self {
        let text = value.map(String::from_utf8_lossy).unwrap_or_default();
        let value = if !text.is_empty() && names_subject(name) && !looks_secret(&text) {
            printable(&text, MAX_CHARS)
        } else {
            let hint = if text.chars().count() >= HINT.1 { HINT.0 } else { 0 };
            let hint: String = text.chars().take(hint).collect();
            let ellipsis = if hint.is_empty() { "" } else { "…" };
            format!("{}{ellipsis}#{:08x}", printable(&hint, HINT.0), key >> 32)
        };
        ClientName::Header { name: name.into(), value: value.into() }
    }

    /// Returns `address`, `identity`, `asn`, `country` or the header name.
    pub fn kind(&self) -> &str {
        match self {
            ClientName::Address(_) => "address",
            ClientName::Identity(_) => "identity",
            ClientName::Header { name, .. } => name,
            ClientName::Geo(value) => value.attribute().name(),
        }
    }
}

impl fmt::Display for ClientName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClientName::Address(network) if network.prefix_len() == network.max_prefix_len() => {
                network.addr().fmt(f)
            }
            ClientName::Address(network) => network.fmt(f),
            ClientName::Identity(name) => f.write_str(name),
            ClientName::Header { value, .. } => f.write_str(value),
            ClientName::Geo(value) => value.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(name: &str, value: &str) -> String {
        ClientName::header(name, Some(value.as_bytes()), 0x1234_5678_9abc_def0).to_string()
    }

    #[test]
    fn prefix_length_is_shown_only_for_networks() {
        let name = |text: &str| ClientName::address(text.parse().unwrap(), 64).to_string();
        assert_eq!(name("192.0.2.7"), "192.0.2.7");
        assert_eq!(name("2001:db8:1:2::"), "2001:db8:1:2::/64");
    }

    #[test]
    fn credentials_are_masked() {
        assert_eq!(header("x-tenant", "acme"), "acme");
        assert_eq!(header("x-api-key", "sk_live_4eC39HqLyjWDarjtT1zdp7dc"), "sk_l…#12345678");
        assert_eq!(header("x-api-key", "geheim"), "#12345678");
        assert_eq!(header("authorization", "Basic dXNlcjpwYXNz"), "Basi…#12345678");
        // Mask unrecognized headers, and values that look secret despite the header's name.
        assert_eq!(header("x-id", "42"), "#12345678");
        assert_eq!(header("x-user", "sk_live_4eC39HqLyjWDarjtT1zdp7dc"), "sk_l…#12345678");
        assert_eq!(ClientName::header("x-tenant", None, 1 << 32).to_string(), "#00000001");
    }

    #[test]
    fn client_input_is_escaped_and_truncated() {
        assert_eq!(header("x-tenant", "a\x1b[2Jb"), "a\\u{1b}[2Jb");
        let long = header("x-tenant", &"a b ".repeat(500));
        assert_eq!(long.chars().count(), MAX_CHARS + 1);
        assert_eq!(ClientName::identity("a\nb").to_string(), "a\\u{a}b");
    }
}
