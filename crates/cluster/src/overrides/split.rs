//! Traffic splits: overrides of the weights of a route's groups.
//!
//! A split is stored as the removal of a backend that cannot exist, such as
//! `80.20.FINGERPRINT.split.invalid:1`. Version 0.8.0 and `state.json` have the same
//! form. All weights are in one row, so no node sees half of a split. A reset is a
//! row without weights. The weight of an inline group has the form `80-HASH`.
//!
//! The route's row with the highest version applies, even if it is lifted. Lifting only lets a
//! superseded row expire, so a lift that overtakes the next split changes nothing.

use std::fmt;

use tidegate_base::common::{Endpoint, Host, RuleName};

use super::entry::{BackendRef, OverrideKey};

/// Maximum number of groups in a split. Their weights must fit in a hostname.
pub const MAX_SPLIT_GROUPS: usize = 32;

/// Marks an automatic reset. Version 0.8.0 ignores the fingerprint of a reset.
const ENDED_FINGERPRINT: u64 = 1;
const DOMAIN: &str = ".split.invalid";
/// The bytes of a hostname that are available for weights and backend hashes.
const MAX_GROUP_BYTES: usize = 220;

/// The weights that an operator has set for the groups of a route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Split {
    /// The route, as `rule/route`, or the upstream, as `upstream:NAME`.
    pub route: RuleName,
    /// One weight per group: inline groups by position, then upstreams by name. Empty for a reset.
    pub weights: Vec<u16>,
    /// Identifies the configured groups that the split was issued for.
    pub fingerprint: u64,
    /// A hash of the backends of each inline group, up to [`Split::max_backend_hashes`].
    pub backend_hashes: Vec<u32>,
}

impl Split {
    /// Returns the split that restores the configured weights of `route`.
    pub fn reset(route: RuleName) -> Split {
        Split { route, weights: Vec::new(), fingerprint: 0, backend_hashes: Vec::new() }
    }

    /// Like [`Split::reset`], for a split that no node's configuration accepts anymore.
    pub(super) fn ended(route: RuleName) -> Split {
        Split { fingerprint: ENDED_FINGERPRINT, ..Split::reset(route) }
    }

    /// Whether this is the automatic end of a split, rather than an operator's reset.
    pub fn has_ended(&self) -> bool {
        self.weights.is_empty() && self.fingerprint == ENDED_FINGERPRINT
    }

    /// The number of backend hashes that fit next to the weights of `groups`. All fit for 14 groups.
    pub fn max_backend_hashes(groups: usize) -> usize {
        MAX_GROUP_BYTES.saturating_sub(groups * "65535.".len()) / "-ffffffff".len()
    }

    /// Whether other nodes accept the split.
    pub fn fits_wire_format(&self) -> bool {
        self.weights.len() <= MAX_SPLIT_GROUPS && self.target().fits_wire_format()
    }

    pub(super) fn key(&self) -> OverrideKey {
        OverrideKey::Backend(self.target())
    }

    /// Decodes a split from the placeholder backend that stores it, which has a host name such as
    /// `80.20.FINGERPRINT.split.invalid`. Returns `None` for any other kind of override.
    pub(super) fn from_key(key: &OverrideKey) -> Option<Split> {
        let OverrideKey::Backend(BackendRef { rule, backend }) = key else { return None };
        let Host::Name(name) = &backend.host else { return None };
        let mut labels = name.strip_suffix(DOMAIN)?.split('.');
        let fingerprint = u64::from_str_radix(labels.next_back()?, 16).ok()?;
        let (mut weights, mut backend_hashes) = (Vec::new(), Vec::new());
        for label in labels {
            let mut parts = label.split('-');
            weights.push(parts.next()?.parse::<u16>().ok()?);
            if let Some(hash) = parts.next() {
                backend_hashes.push(u32::from_str_radix(hash, 16).ok()?);
            }
        }
        Some(Split { route: rule.clone(), weights, fingerprint, backend_hashes })
    }

    /// Encodes the split as the host name of a backend that cannot exist, with one label per weight
    /// and one for the fingerprint.
    fn target(&self) -> BackendRef {
        let mut labels: Vec<_> = self.weights.iter().map(u16::to_string).collect();
        for (label, hash) in labels.iter_mut().zip(&self.backend_hashes) {
            *label = format!("{label}-{hash:08x}");
        }
        labels.push(format!("{:016x}{DOMAIN}", self.fingerprint));
        let backend = Endpoint { host: Host::Name(labels.join(".").into()), port: 1 };
        BackendRef { rule: self.route.clone(), backend }
    }
}

impl fmt::Display for Split {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.weights[..] {
            [] => write!(f, "{} is reset to its configured weights", self.route),
            weights => {
                write!(f, "{} has group weights {weights:?} (upstreams in name order)", self.route)
            }
        }
    }
}
