//! Validation of `cache:`.

use std::sync::Arc;
use std::time::Duration;

use tidegate_http::cache_rules::ignored::IgnoredNames;
use tidegate_http::cache_rules::storable::Defaults;
use tidegate_proxy::plan::http_plan::{CacheSettings, Group};
use tidegate_proxy::upstream::PoolPlan;

use super::cache_privacy::{ResponseChanges, RuleHeaders};
use crate::file::{Cache, CacheScope, DefaultTtl, File, Items};
use crate::validate::Diagnostics;
use crate::validate::context::RuleContext;
use crate::validate::route_context::RouteContext;

const MIN_SIZE: u64 = 1 << 20;

/// Warns if several of the cached `groups` have a weight. `tidegate split` gives the same warning.
pub(in crate::validate) fn warn_if_cache_mixes(
    groups: &[Group],
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    if groups.iter().filter(|group| group.weight > 0).count() > 1 {
        let message = "the cache mixes the responses of the route's `groups`: all clients get the \
                       version that was stored first, whatever the weights";
        diagnostics.warn(field, message, "write `cache: false` on this route");
    }
}

/// The settings of a rule that affect the caching of all its routes.
pub(super) struct CacheContext {
    pub(super) max_size: u64,
    /// The node is in a cluster, but other nodes cannot fetch from it.
    lacks_cache_addr: bool,
    headers: RuleHeaders,
}

/// The properties of a route, or of the rule's own backends, that limit its use of the cache.
pub(super) struct Restrictions<'a> {
    pub(super) response_changes: ResponseChanges<'a>,
    pub(super) has_authorization: bool,
    pub(super) is_sticky: bool,
    pub(super) sends_proxy_header: bool,
}

impl CacheContext {
    /// Validates the rule's own section.
    pub(super) fn new(
        file: &File,
        context: RuleContext<'_>,
        diagnostics: &mut Diagnostics<'_>,
    ) -> Self {
        let config = context.rule.cache.as_ref();
        let max_size = match config {
            Some(Cache { max_size: Some(size), .. }) => size.0.0,
            _ => Cache::DEFAULT_MAX_SIZE,
        };
        if max_size < MIN_SIZE {
            let hint = "write a size with its unit, such as `256MiB`";
            diagnostics.error(&context.field("cache.max_size"), "is less than 1MiB", hint);
        }
        // The `cluster` section of a bundle is implied. Each node checks its own address.
        let lacks_cache_addr =
            file.cluster.as_ref().is_some_and(|cluster| cluster.cache_addr.is_none())
                && diagnostics.positions.has("cluster")
                && !diagnostics.positions.is_rejected("cluster.cache_addr");
        let cache = CacheContext {
            max_size: max_size.max(MIN_SIZE),
            lacks_cache_addr,
            headers: RuleHeaders::new(file, context.rule),
        };
        if let Some(config) = config {
            cache.check(config, context, diagnostics);
        }
        cache
    }

    /// The settings for the rule's own backends, which are in `pool`.
    pub(super) fn for_rule(
        &self,
        pool: &PoolPlan,
        restrictions: &Restrictions<'_>,
        context: RuleContext<'_>,
        diagnostics: &mut Diagnostics<'_>,
    ) -> Option<CacheSettings> {
        if pool.backends.is_empty() {
            return None;
        }
        let config = context.rule.cache.as_ref()?;
        self.settings(config, restrictions, &context.field("cache"), diagnostics)
    }

    /// The settings of a route, which inherits the rule's section unless it has its own.
    pub(super) fn for_route(
        &self,
        groups: &[Group],
        restrictions: &Restrictions<'_>,
        route: RouteContext<'_>,
        diagnostics: &mut Diagnostics<'_>,
    ) -> Option<CacheSettings> {
        let context = route.position;
        if let Some(config) = &route.config.cache
            && config.enabled
        {
            self.check(config, context, diagnostics);
            if config.max_size.is_some() {
                let message = "belongs to the rule, whose routes share one cache";
                let hint = "move it to the rule's `cache`; add `enabled: false` there if only some \
                            routes are cached";
                diagnostics.error(&context.field("cache.max_size"), message, hint);
            }
            if !route.config.uses_backend_settings() {
                let message = "has no effect, because the route has no backends";
                diagnostics.warn(&context.field("cache"), message, "remove it");
            }
        }
        if groups.is_empty() {
            return None;
        }
        let config = route.cache()?;
        let field = if route.config.cache.is_some() {
            context.field("cache")
        } else {
            context.path.to_owned()
        };
        let settings = self.settings(config, restrictions, &field, diagnostics)?;
        warn_if_cache_mixes(groups, &field, diagnostics);
        Some(settings)
    }

    /// Reports the errors in a section, wherever it applies.
    fn check(&self, config: &Cache, context: RuleContext<'_>, diagnostics: &mut Diagnostics<'_>) {
        if config.max_object.as_ref().is_some_and(|size| size.0.0 > self.max_size / 4) {
            let message = "is more than a quarter of the rule's `max_size`";
            diagnostics.error(
                &context.field("cache.max_object"),
                message,
                "lower it, or raise `max_size`",
            );
        }
        if config.scope == CacheScope::Cluster && self.lacks_cache_addr {
            let message =
                "`cluster` requires an address on which other nodes can fetch from this one";
            let hint = "add `cache_addr: \"0.0.0.0:9091\"` to the `cluster` section";
            diagnostics.error(&context.field("cache.scope"), message, hint);
        }
    }

    /// Builds the settings, and warns at `field` about those that cannot apply. Returns `None` if
    /// the cache is disabled, or if `authorization` rules it out.
    fn settings(
        &self,
        config: &Cache,
        restrictions: &Restrictions<'_>,
        field: &str,
        diagnostics: &mut Diagnostics<'_>,
    ) -> Option<CacheSettings> {
        if !config.enabled {
            return None;
        }
        if restrictions.has_authorization {
            let message = "responses are not cached, because `authorization` restricts backends, and \
                           a cache hit reaches none";
            diagnostics.warn(
                field,
                message,
                "write `cache: false` here, or remove `authorization`",
            );
            return None;
        }
        let is_bound_to_client = restrictions.is_sticky || restrictions.sends_proxy_header;
        if config.scope == CacheScope::Cluster && is_bound_to_client {
            let message = "misses are coalesced per node, because another node cannot apply a \
                           client's sticky session or PROXY header";
            diagnostics.warn(field, message, "write `scope: node` in the `cache` section");
        }
        let default_max_object = Cache::DEFAULT_MAX_OBJECT.min(self.max_size / 4);
        let (ttl, status_ttls) = match &config.default_ttl {
            DefaultTtl::Single(ttl) => (ttl.0, None),
            DefaultTtl::ByStatus(ttls) => {
                let ttls = ttls
                    .iter()
                    .filter_map(|(status, ttl)| Some((status.parse::<u16>().ok()?, ttl.0)));
                (Duration::ZERO, Some(Arc::new(ttls.collect())))
            }
        };
        let credential_names = self.headers.credential_names(config);
        let route_restrictions =
            self.headers.restrictions(config, &restrictions.response_changes, &credential_names);
        Some(CacheSettings {
            max_object: config.max_object.as_ref().map_or(default_max_object, |size| size.0.0),
            defaults: Defaults {
                ttl,
                stale_while_revalidate: config.stale_while_revalidate.0,
                stale_if_error: config.stale_if_error.0,
            },
            is_cluster_wide: config.scope == CacheScope::Cluster && !is_bound_to_client,
            has_cluster_scope: config.scope == CacheScope::Cluster,
            honors_client_directives: config.client_directives,
            credential_names: Arc::new(credential_names),
            restrictions: Arc::new(route_restrictions),
            status_ttls,
            ignored_query: ignored_names(&config.ignore_query),
            ignored_cookies: ignored_names(&config.ignore_cookies),
            wait_timeout: config.wait_timeout.as_ref().map(|timeout| timeout.0),
        })
    }
}

fn ignored_names(names: &Items<String>) -> Option<Arc<IgnoredNames>> {
    IgnoredNames::new(names.iter().flatten().cloned()).map(Arc::new)
}
