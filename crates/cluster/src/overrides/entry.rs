//! One override: its key and its value.

use std::fmt;
use std::time::Instant;

use ipnet::IpNet;
use tidegate_base::common::{Endpoint, NodeName, RuleName};

use crate::wire::overrides::MAX_NAME_LEN;

/// Starts the issuer of an automatic ban.
pub(super) const AUTOMATIC_PREFIX: &str = "auto:";

/// The key of an override. Each key has one register.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum OverrideKey {
    /// Whether clients of a network may connect.
    Client(IpNet),
    /// Whether a backend accepts new connections.
    Drain(BackendRef),
    /// A backend's membership and weight in its rule.
    Backend(BackendRef),
}

/// A backend of a rule or route, as written in the configuration.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct BackendRef {
    /// The rule name. A route is `rule/route`, and its second group is `rule/route#2`.
    pub rule: RuleName,
    /// Address or name.
    pub backend: Endpoint,
}

impl BackendRef {
    /// Whether the rule name is short enough for other nodes to accept overrides of this backend.
    pub fn fits_wire_format(&self) -> bool {
        self.rule.0.len() <= MAX_NAME_LEN
    }
}

/// The value of an override. A `fingerprint` identifies the backend's configuration when the
/// override was issued. A node that configures the backend differently does not apply the override,
/// unless it is a [pinned drain](super::is_pinned_drain).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OverrideValue {
    /// The override is lifted, so the configuration applies again.
    Lifted,
    /// New connections from the network are rejected.
    Ban {
        /// Whether open connections are closed as well.
        close_connections: bool,
    },
    /// The backend receives no new connections.
    Drain {
        /// Whether open connections are closed as well.
        close_connections: bool,
        /// Fingerprint of the backend's configuration.
        fingerprint: u64,
    },
    /// Adds a backend that is not in the configuration.
    Add {
        /// The backend's weight.
        weight: u32,
    },
    /// Removes the backend from the rule.
    Remove {
        /// Fingerprint of the backend's configuration.
        fingerprint: u64,
    },
    /// Changes the backend's weight.
    Weight {
        /// The new weight.
        weight: u32,
        /// Fingerprint of the backend's configuration.
        fingerprint: u64,
    },
}

/// An override as stored on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Override {
    /// The override's value.
    pub value: OverrideValue,
    /// The node on which the override was issued.
    pub issued_by: NodeName,
    /// When the override expires, or `None` if it applies until it is lifted.
    pub expires_at: Option<Instant>,
    /// When the entry may be removed from the store, or `None` to keep it until it is lifted.
    pub retain_until: Option<Instant>,
}

impl Override {
    /// Whether `auto_ban` issued this override, rather than an operator.
    pub fn is_automatic(&self) -> bool {
        matches!(self.value, OverrideValue::Ban { .. })
            && self.issued_by.0.starts_with(AUTOMATIC_PREFIX)
    }

    /// Whether the override is in effect.
    pub fn is_active(&self, now: Instant) -> bool {
        self.value != OverrideValue::Lifted
            && self.expires_at.is_none_or(|expires_at| expires_at > now)
    }
}

impl OverrideKey {
    /// Whether `value` is valid for this key.
    #[cfg(test)]
    pub fn accepts(&self, value: OverrideValue) -> bool {
        match self {
            OverrideKey::Client(_) => {
                matches!(value, OverrideValue::Lifted | OverrideValue::Ban { .. })
            }
            OverrideKey::Drain(_) => {
                matches!(value, OverrideValue::Lifted | OverrideValue::Drain { .. })
            }
            OverrideKey::Backend(_) => {
                !matches!(value, OverrideValue::Ban { .. } | OverrideValue::Drain { .. })
            }
        }
    }
}

/// Formats a network, omitting the prefix length for a single address.
pub fn format_client(client: IpNet) -> String {
    if client.prefix_len() == client.max_prefix_len() {
        client.addr().to_string()
    } else {
        client.to_string()
    }
}

/// Checksums hash this text, so it must be the same in all versions.
impl fmt::Display for OverrideKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OverrideKey::Client(network) => write!(f, "client {network}"),
            OverrideKey::Drain(target) => {
                write!(f, "drain {} {}", target.rule, target.backend.to_wire())
            }
            OverrideKey::Backend(target) => {
                write!(f, "backend {} {}", target.rule, target.backend.to_wire())
            }
        }
    }
}
