//! The provider-neutral result of a query.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use tidegate_base::common::text::printable;
use tidegate_proxy::upstream::Instance;

/// Maximum size of a response, or of one event of a watch.
pub(crate) const MAX_RESPONSE_BYTES: usize = 64 << 20;
const MAX_INSTANCES: usize = 50_000;
/// Maximum length of a zone or an address from the API.
const MAX_NAME_CHARS: usize = 253;

/// The instances that an API reports for a service.
#[derive(Debug, Default, PartialEq)]
pub struct Listing {
    /// Sorted by address, without duplicates.
    pub instances: Vec<Instance>,
    pub(crate) ignored: Ignored,
    /// The addresses of the instances that are critical or not ready.
    pub(crate) unhealthy: BTreeSet<SocketAddr>,
    /// Whether the response had any entry, even an unusable one or one with another tag.
    pub(crate) has_entries: bool,
    /// All instances have announced that they will stop, so an empty response is expected next.
    pub(crate) is_terminating: bool,
    /// A problem that the operator must fix, although the instances are current.
    pub(crate) error: Option<String>,
}

/// The entries that cannot be backends.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Ignored {
    pub(crate) count: usize,
    /// The first entry and its reason.
    pub(crate) example: Option<String>,
}

impl Ignored {
    pub(crate) fn add(&mut self, entry: impl Display, reason: &str) {
        self.count += 1;
        let describe = || format!("{} {reason}", printable(&entry.to_string(), MAX_NAME_CHARS));
        self.example.get_or_insert_with(describe);
    }

    pub(crate) fn merge(&mut self, other: &Ignored) {
        self.count += other.count;
        self.example = self.example.take().or_else(|| other.example.clone());
    }
}

/// Parses a JSON response. The error has only the position and never quotes the response, because a
/// server could echo the token.
pub(crate) fn parse_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    serde_json::from_slice(bytes).map_err(|error| {
        format!("invalid response at line {}, column {}", error.line(), error.column())
    })
}

pub(crate) fn check_count(instances: usize) -> Result<(), String> {
    match instances > MAX_INSTANCES {
        true => Err(format!("the service has more than {MAX_INSTANCES} instances")),
        false => Ok(()),
    }
}

pub(crate) fn zone_name(text: &str) -> Option<Arc<str>> {
    (!text.is_empty()).then(|| printable(text, MAX_NAME_CHARS).into())
}

#[cfg(test)]
impl Listing {
    /// Instances with weight 1 and no zone.
    pub(crate) fn of(addresses: &[&str]) -> Listing {
        let instance =
            |address| Instance { address, name: None, weight: 1, zone: None, draining: false };
        let instances = addresses.iter().map(|text| instance(text.parse().unwrap())).collect();
        Listing { instances, has_entries: !addresses.is_empty(), ..Listing::default() }
    }
}
