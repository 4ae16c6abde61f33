//! Cache configuration.

use std::sync::Arc;

use crate::http::cache::storable::Defaults;

/// The `cache:` section of a route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CacheSettings {
    /// The largest body that is stored, in bytes.
    pub max_object: u64,
    /// The durations for responses that do not state their own.
    pub defaults: Defaults,
    /// Whether a miss is fetched through the node that owns the URL.
    pub is_cluster_wide: bool,
    /// Whether a request can demand a newer response, or accept a stale one.
    pub honors_client_directives: bool,
    /// With `default_ttl`, the headers by which the rule's rate limits count, joined by commas.
    pub key_headers: Option<Arc<str>>,
}
