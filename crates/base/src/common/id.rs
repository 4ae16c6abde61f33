//! Identifiers for nodes, process starts, rules, limits, keys and backends.

use std::fmt;
use std::hash::Hasher;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

/// Identifies a node. It is generated randomly and persists with the node's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeId(pub u64);

/// Identifies one run of a process by 48 random bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BootId(u64);

impl BootId {
    /// Creates an ID from the low 48 bits of `bits`.
    pub const fn new(bits: u64) -> Self {
        BootId(bits & 0xffff_ffff_ffff)
    }

    /// Returns the 48-bit value.
    pub fn bits(self) -> u64 {
        self.0
    }
}

/// Identifies the writer of a CRDT entry. It is constant for the lifetime of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Actor {
    /// The node.
    pub node: NodeId,
    /// The run of the node's process.
    pub boot: BootId,
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Display for BootId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:012x}", self.0)
    }
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.node, self.boot)
    }
}

macro_rules! name_type {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
        pub struct $name(pub Arc<str>);

        impl From<&str> for $name {
            fn from(text: &str) -> Self {
                $name(text.into())
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }
    };
}

name_type!(
    /// A rule's name, which is unique within a configuration and the same on every node.
    RuleName
);
name_type!(
    /// A node's human-readable name.
    NodeName
);

/// Identifies a limit. It is derived from the rule's name, so it is the same on every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LimitId(pub u64);

impl LimitId {
    /// Returns the ID of the rule's rate limit.
    pub fn of_rule(rule: &RuleName) -> Self {
        LimitId(stable_hash(0, rule.0.as_bytes()))
    }

    /// Derives the ID of a sub-limit, such as `backend` or `upload`, by hashing `name` with this
    /// ID.
    pub fn part(self, name: &str) -> Self {
        LimitId(stable_hash(self.0, name.as_bytes()))
    }
}

/// The hash of a limit key, such as a client. It uses the cluster's salt, so it is the same on
/// every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyHash(pub u64);

impl KeyHash {
    /// Decodes the big-endian form that cluster messages use.
    pub fn from_be_bytes(bytes: [u8; 8]) -> Self {
        KeyHash(u64::from_be_bytes(bytes))
    }
}

/// Computes SipHash-1-3 of `bytes` with `salt`. Unlike the standard library's hasher, the result is
/// stable across nodes and versions.
pub fn stable_hash(salt: u64, bytes: &[u8]) -> u64 {
    let mut hasher = SipHasher13::new_with_keys(salt, 0x7469_6465_6761_7465);
    hasher.write(bytes);
    hasher.finish()
}

/// Applies [`stable_hash`] to an IP address.
pub fn address_hash(salt: u64, address: IpAddr) -> u64 {
    match address {
        IpAddr::V4(ip) => stable_hash(salt, &ip.octets()),
        IpAddr::V6(ip) => stable_hash(salt, &ip.octets()),
    }
}

/// Identifies a backend across the cluster by its rule and resolved address.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BackendKey {
    /// The rule that uses the backend.
    pub rule: RuleName,
    /// The resolved address.
    pub address: SocketAddr,
}

impl BackendKey {
    /// Returns a numeric ID that is the same on every node.
    pub fn id(&self) -> u64 {
        let salt = stable_hash(0, self.rule.0.as_bytes());
        let SocketAddr::V4(address) = self.address else {
            return stable_hash(salt, self.address.to_string().as_bytes());
        };
        // A cluster needs each ID many times per second, and `to_string` costs more than the hashes.
        let (mut text, mut length) = ([0; "255.255.255.255:65535".len()], 0);
        let mut push = |number: u16, suffix: &str| {
            for byte in itoa::Buffer::new().format(number).bytes().chain(suffix.bytes()) {
                text[length] = byte;
                length += 1;
            }
        };
        for (octet, suffix) in address.ip().octets().into_iter().zip([".", ".", ".", ":"]) {
            push(octet.into(), suffix);
        }
        push(address.port(), "");
        stable_hash(salt, &text[..length])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backend_id_is_the_hash_of_the_address_text() {
        for text in ["0.0.0.0:0", "10.0.200.7:80", "255.255.255.255:65535", "[::1]:443"] {
            let key = BackendKey { rule: "web".into(), address: text.parse().unwrap() };
            assert_eq!(key.id(), stable_hash(stable_hash(0, b"web"), text.as_bytes()));
        }
    }

    #[test]
    fn stable_hash_depends_only_on_salt_and_input() {
        assert_eq!(stable_hash(0, b"web"), stable_hash(0, b"web"));
        assert_ne!(stable_hash(0, b"web"), stable_hash(1, b"web"));
        assert_eq!(address_hash(3, IpAddr::from(*b"abcd")), stable_hash(3, b"abcd"));
    }
}
