//! The `cache:` section.

use super::*;

section! {
    struct Cache {
        enabled: bool = true => optional(Bool);
        /// Only a rule has this key. `None` is [`Cache::DEFAULT_MAX_SIZE`].
        max_size: Option<Scalar<Size>> => optional(Text(any::<Size>));
        /// `None` is [`Cache::DEFAULT_MAX_OBJECT`], or less in a small cache.
        max_object: Option<Scalar<Size>> => optional(Text(any::<Size>));
        default_ttl: Scalar<Duration> = seconds(0) => optional(DURATION);
        stale_while_revalidate: Scalar<Duration> = seconds(0) => optional(DURATION);
        stale_if_error: Scalar<Duration> = seconds(0) => optional(DURATION);
        client_directives: bool => optional(Bool);
        scope: CacheScope = CacheScope::Node => optional(CacheScope::KIND);
    }
}

keywords! { enum CacheScope { Node = "node", Cluster = "cluster" } }

impl Cache {
    pub(in crate::config) const DEFAULT_MAX_SIZE: u64 = 256 << 20;
    pub(in crate::config) const DEFAULT_MAX_OBJECT: u64 = 8 << 20;

    /// Removes the disabled sections of a rule, except for those that still have an effect: a route's
    /// section that overrides the rule's, and a rule's section that sizes the cache for its routes.
    pub(super) fn remove_disabled(rule: &mut Rule) {
        let is_enabled = |cache: &Option<Cache>| cache.as_ref().is_some_and(|cache| cache.enabled);
        if !is_enabled(&rule.cache) {
            for route in rule.routes.iter_mut().flatten() {
                route.cache.take_if(|cache| !cache.enabled);
            }
        }
        let has_cached_route = rule.routes.iter().flatten().any(|route| is_enabled(&route.cache));
        rule.cache.take_if(|cache| !cache.enabled && !has_cached_route);
    }
}
