//! The exceptions for public requests, and the protections that they lift.
//!
//! One file cannot show whether such an exception is intended. `tidegate import` writes them, and 0.8.0
//! accepts them. A node therefore compares them across an edit, which shows that an exception is older
//! than a protection. It saves them for that, so the field names are a storage format.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use crate::plan::Plan;

/// The exceptions of a plan, by the name of their rule.
pub(crate) type PublicExceptions = HashMap<String, Vec<PublicSetting>>;

/// A setting that admits every client, such as `auth: { enabled: false }`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublicSetting {
    /// The index of the route that has the setting.
    pub route: usize,
    /// The name of that route.
    pub name: String,
    /// The key of the setting.
    pub key: String,
    /// The protections that the setting lifts, apart from inherited `auth` and those of catch-alls.
    pub lifted: Vec<LiftedProtection>,
}

/// The requests that one route takes from a protected route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiftedProtection {
    /// The index of the route that serves them. It has the setting, or inherits it from its parent.
    pub winner: usize,
    /// The index of the protected route.
    pub protected: usize,
    /// Whether the winner matches only requests of the protected route, so that its author knew about it.
    pub is_specific: bool,
    /// Names the protection and its route in a message.
    pub description: String,
}

impl Plan {
    /// The exceptions for public requests in the rule with this name.
    pub fn public_exceptions(&self, rule: &str) -> &[PublicSetting] {
        self.written.public_exceptions.get(rule).map(Vec::as_slice).unwrap_or_default()
    }
}
