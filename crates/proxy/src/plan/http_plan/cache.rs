//! Cache configuration.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidegate_http::cache_rules::credentials::CredentialNames;
use tidegate_http::cache_rules::ignored::IgnoredNames;
use tidegate_http::cache_rules::restrictions::RouteRestrictions;
use tidegate_http::cache_rules::storable::Defaults;

/// The `cache:` section of a route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CacheSettings {
    /// The largest body that is stored, in bytes.
    pub max_object: u64,
    /// The durations for responses that do not state their own.
    pub defaults: Defaults,
    /// Whether a miss is fetched through the node that owns the URL.
    pub is_cluster_wide: bool,
    /// Whether the route has `scope: cluster`, even if it cannot fetch through other nodes.
    pub has_cluster_scope: bool,
    /// Whether a request can demand a newer response, or accept a stale one.
    pub honors_client_directives: bool,
    /// The request headers that carry credentials.
    pub credential_names: Arc<CredentialNames>,
    /// The route's own limits on sharing responses.
    pub restrictions: Arc<RouteRestrictions>,
    /// `default_ttl`, if it is given per status.
    pub status_ttls: Option<Arc<BTreeMap<u16, Duration>>>,
    /// The query parameters that are removed from the key and from fills.
    pub ignored_query: Option<Arc<IgnoredNames>>,
    /// The cookies that are removed from fills.
    pub ignored_cookies: Option<Arc<IgnoredNames>>,
    /// How long a request waits for the fills of other requests.
    pub wait_timeout: Option<Duration>,
}

impl CacheSettings {
    /// The part of a client's `query` that is in the cache key, and that a fill sends to the backend.
    #[inline]
    pub fn keyed_query<'q>(&self, query: Option<&'q str>) -> Option<Cow<'q, str>> {
        match &self.ignored_query {
            Some(ignored) => ignored.filter_query(query?),
            None => query.map(Cow::Borrowed),
        }
    }
}
