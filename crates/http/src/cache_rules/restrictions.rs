//! The limits that a route puts on sharing its responses, whatever the backend's headers allow.

use std::collections::{BTreeMap, BTreeSet};

use super::directives::Directives;

/// The restrictions of a route for the responses with one status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restriction {
    /// The route marks the responses `private` or `no-store`.
    pub is_private: bool,
    /// The lowercase names that the route adds to `Vary`.
    pub vary: BTreeSet<String>,
}

impl Restriction {
    /// Restricts nothing.
    pub const NONE: &'static Restriction =
        &Restriction { is_private: false, vary: BTreeSet::new() };

    /// Adds the effect of a response header that the route writes.
    pub fn add_header(&mut self, name: &str, value: &str) {
        let is = |known: &str| name.eq_ignore_ascii_case(known);
        if is("cache-control") || is("cdn-cache-control") {
            let mut directives = Directives::default();
            directives.add_line(value.as_bytes());
            self.is_private |= directives.private || directives.no_store;
        } else if is("vary") {
            let names = value.split(',').map(|name| name.trim().to_ascii_lowercase());
            // An encoded response always varies by `Accept-Encoding`, and other responses need not.
            self.vary.extend(names.filter(|name| !name.is_empty() && name != "accept-encoding"));
        }
    }
}

/// The restrictions of a route for all statuses.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RouteRestrictions {
    /// Applies to the statuses that `by_status` lacks.
    pub general: Restriction,
    /// The statuses whose restriction differs from `general`.
    pub by_status: BTreeMap<u16, Restriction>,
}

impl RouteRestrictions {
    /// The restriction for a response with `status`.
    pub fn for_status(&self, status: u16) -> &Restriction {
        self.by_status.get(&status).unwrap_or(&self.general)
    }
}
