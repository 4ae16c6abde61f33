//! The form of an override used in gossip and the state file, with conversions to and from the
//! store's types.

use std::collections::HashSet;

use tidegate_base::common::{Endpoint, NodeName, RuleName};

use super::entry::{BackendRef, OverrideKey, OverrideValue};
use crate::wire::overrides::{BackendRow, BanRow, Change, DrainRow, MAX_ISSUER_LEN, Stamp};
use crate::wire::records::Record;

/// An override in its serialized form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OverrideRow {
    /// A ban.
    Ban(BanRow),
    /// A drain.
    Drain(DrainRow),
    /// A drain that closes open connections.
    CutDrain(DrainRow),
    /// A change of backends.
    Backend(BackendRow),
}

impl OverrideRow {
    /// Whether the row stores the active backend of a pool.
    pub(crate) fn is_choice(&self) -> bool {
        self.parse().is_some_and(|(key, _)| key.pool_of_choice().is_some())
    }

    /// Keeps only the latest of the `rows` for each key, and only if it is in effect.
    pub(crate) fn retain_in_effect(rows: &mut Vec<OverrideRow>) {
        // The two rows of a closing drain have one stamp, and the closing row is listed later.
        rows.sort_by_key(|row| (row.version(), row.stamp().writer));
        rows.reverse();
        let mut keys = HashSet::new();
        rows.retain(|row| {
            row.parse().is_some_and(|(key, _)| keys.insert(key)) && row.is_in_effect()
        });
        rows.reverse();
    }

    /// Whether the override has neither been lifted nor expired.
    fn is_in_effect(&self) -> bool {
        let stamp = self.stamp();
        let has_expired = stamp.left_ms == Some(0) || stamp.keep_ms == Some(0);
        !has_expired && self.parse().is_some_and(|(_, value)| value != OverrideValue::Lifted)
    }

    /// Builds the row for a key and value. Returns `None` if the value is invalid for the key.
    pub(super) fn new(
        key: &OverrideKey,
        value: OverrideValue,
        stamp: Stamp,
    ) -> Option<OverrideRow> {
        let names = |target: &BackendRef| (target.rule.to_string(), target.backend.to_wire());
        Some(match (key, value) {
            (OverrideKey::Client(network), OverrideValue::Lifted) => {
                OverrideRow::Ban(BanRow { client: network.to_string(), cut: None, stamp })
            }
            (OverrideKey::Client(network), OverrideValue::Ban { close_connections }) => {
                OverrideRow::Ban(BanRow {
                    client: network.to_string(),
                    cut: Some(close_connections),
                    stamp,
                })
            }
            (OverrideKey::Drain(target), value) => {
                let (rule, backend) = names(target);
                let (fingerprint, close_connections) = match value {
                    OverrideValue::Lifted => (None, false),
                    OverrideValue::Drain { fingerprint, close_connections } => {
                        (Some(fingerprint), close_connections)
                    }
                    _ => return None,
                };
                let row = DrainRow { rule, backend, mark: fingerprint, stamp };
                if close_connections { OverrideRow::CutDrain(row) } else { OverrideRow::Drain(row) }
            }
            (OverrideKey::Backend(target), value) => {
                let (rule, backend) = names(target);
                let change = match value {
                    OverrideValue::Lifted => Change::Lifted,
                    OverrideValue::Add { weight } => Change::Add { weight },
                    OverrideValue::Remove { fingerprint } => Change::Remove { mark: fingerprint },
                    OverrideValue::Weight { weight, fingerprint } => {
                        Change::Weight { weight, mark: fingerprint }
                    }
                    _ => return None,
                };
                OverrideRow::Backend(BackendRow { rule, backend, change, stamp })
            }
            (OverrideKey::Client(_), _) => return None,
        })
    }

    /// Returns the row's metadata: its version, issuer and remaining lifetime.
    pub fn stamp(&self) -> &Stamp {
        match self {
            OverrideRow::Ban(row) => &row.stamp,
            OverrideRow::Drain(row) | OverrideRow::CutDrain(row) => &row.stamp,
            OverrideRow::Backend(row) => &row.stamp,
        }
    }

    /// Returns the row's metadata (version, issuer and remaining lifetime) for modification.
    pub fn stamp_mut(&mut self) -> &mut Stamp {
        match self {
            OverrideRow::Ban(row) => &mut row.stamp,
            OverrideRow::Drain(row) | OverrideRow::CutDrain(row) => &mut row.stamp,
            OverrideRow::Backend(row) => &mut row.stamp,
        }
    }

    /// Returns the key and the value, or `None` if the row is invalid.
    pub(super) fn parse(&self) -> Option<(OverrideKey, OverrideValue)> {
        let backend_ref = |(rule, backend): (RuleName, Endpoint)| BackendRef { rule, backend };
        let entry = match self {
            OverrideRow::Ban(row) => {
                let value = match row.cut {
                    Some(close_connections) => OverrideValue::Ban { close_connections },
                    None => OverrideValue::Lifted,
                };
                (OverrideKey::Client(row.network()?), value)
            }
            OverrideRow::Drain(row) | OverrideRow::CutDrain(row) => {
                let close_connections = matches!(self, OverrideRow::CutDrain(_));
                let value = match row.mark {
                    Some(fingerprint) => OverrideValue::Drain { fingerprint, close_connections },
                    None => OverrideValue::Lifted,
                };
                (OverrideKey::Drain(backend_ref(row.target()?)), value)
            }
            OverrideRow::Backend(row) => {
                let value = match row.change {
                    Change::Lifted => OverrideValue::Lifted,
                    Change::Add { weight } => OverrideValue::Add { weight },
                    Change::Remove { mark: fingerprint } => OverrideValue::Remove { fingerprint },
                    Change::Weight { weight, mark: fingerprint } => {
                        OverrideValue::Weight { weight, fingerprint }
                    }
                };
                (OverrideKey::Backend(backend_ref(row.target()?)), value)
            }
        };
        self.stamp().is_valid().then_some(entry)
    }

    /// Returns the row's version. The highest version wins.
    pub fn version(&self) -> u64 {
        self.stamp().version
    }

    /// Encodes the row as gossip records.
    pub fn into_records(self) -> Vec<Vec<u8>> {
        match self {
            OverrideRow::Ban(row) => vec![Record::Ban(row).to_bytes()],
            OverrideRow::Drain(row) => vec![Record::Drain(row).to_bytes()],
            // A closing drain is a pair of rows, as in `state.json` and as 0.8.0 sends it.
            OverrideRow::CutDrain(row) => {
                vec![Record::CutDrain(row.clone()).to_bytes(), Record::Drain(row).to_bytes()]
            }
            OverrideRow::Backend(row) => vec![Record::Backend(row).to_bytes()],
        }
    }
}

/// Truncates a node name to the length that an override can carry.
pub(super) fn shorten_name(name: &NodeName) -> NodeName {
    let mut end = name.0.len().min(MAX_ISSUER_LEN);
    while !name.0.is_char_boundary(end) {
        end -= 1;
    }
    NodeName::from(&name.0[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_node_name_is_truncated_at_char_boundary() {
        assert_eq!(&*shorten_name(&NodeName::from("ü".repeat(40).as_str())).0, "ü".repeat(16));
    }
}
