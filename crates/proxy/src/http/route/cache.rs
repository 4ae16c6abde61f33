//! A route's access to the rule's store.

use std::sync::Arc;

use tidegate_base::common::stable_hash;
use tidegate_http::cache::{Caches, RouteCounters, Store};
use tidegate_http::template::has_placeholder;
use tidegate_http::uri::path::PathMatching;

use crate::plan::GroupSource;
use crate::plan::http_plan::{CacheSettings, CookiePlan, Group, RouteMatch, RoutePlan};

/// The cache that the routes of a rule share.
#[derive(Clone, Debug)]
pub struct RuleCache {
    /// The rule's responses. The store persists across reloads.
    pub store: Arc<Store>,
    /// The node-wide state.
    pub node: Arc<Caches>,
    /// Whether the rule requests client certificates.
    pub has_client_certificates: bool,
    /// The sticky cookies that the rule's routes set, once for each name.
    pub sticky_cookies: Arc<[CookiePlan]>,
}

/// A route's use of its rule's cache.
#[derive(Debug)]
pub struct RouteCache {
    /// The route's settings.
    pub settings: CacheSettings,
    /// The rule's responses.
    pub store: Arc<Store>,
    /// The route's counters.
    pub counters: Arc<RouteCounters>,
    /// A digest of the settings that decide which response a URL gets. It starts every cache key's
    /// context, so a route loses its responses when one of these settings changes. The backends are
    /// not among them, because scaling a service must not empty its cache. The groups in use are.
    pub digest: u64,
    /// Whether the backends learn who the client is, and may tailor their responses.
    pub identifies_clients: bool,
    /// Whether the route has `rewrite_responses`.
    pub rewrites_responses: bool,
    pub(in crate::http) node: Arc<Caches>,
    sticky_cookies: Arc<[CookiePlan]>,
}

impl RouteCache {
    /// Builds a route's cache state. Its digest covers the settings that affect which response a
    /// URL gets, so changing any of them stops the use of earlier responses.
    pub(super) fn new(
        plan: &RoutePlan,
        (groups, source): (&[Group], &GroupSource),
        mut settings: CacheSettings,
        rule: &RuleCache,
    ) -> Self {
        let (options, edits) = (&plan.options, &plan.request_headers);
        let names_client = |(_, value): &(String, String)| {
            // A copied header may be a credential, under a name that the cache does not know.
            ["{client}", "{asn}", "{country}", "{identity}", "{header:"]
                .iter()
                .any(|start| has_placeholder(value, start))
        };
        let identifies_clients = rule.has_client_certificates
            || options.auth.is_some()
            || edits.set.iter().chain(&edits.add).any(names_client);
        let match_text = match_text(&plan.matches);
        let relevant = (
            (format_args!("{match_text}"), &plan.strip_prefix, &plan.rewrite_prefix, edits),
            (options.normalize_path, options.disclosure, &options.reserved_headers),
            (identifies_clients, settings.defaults),
        );
        let mut relevant = format!("{relevant:?}");
        // Other routes keep the digest that nodes without these settings compute.
        if !plan.matches.conditions.is_empty() || plan.rewrite.is_some() {
            relevant += &format!("{:?}", (&plan.matches.conditions, &plan.rewrite));
        }
        if options.path_matching == PathMatching::Decoded {
            relevant += " decoded";
        }
        // A response that was stored under weaker privacy rules may be personal.
        relevant += &format!(" {} {:?}", settings.credential_names.id(), settings.restrictions);
        if let Some(ttls) = &settings.status_ttls {
            relevant += &format!(" ttl {ttls:?}");
        }
        if let Some(names) = &settings.ignored_cookies {
            relevant.extend([" cookies ", names.id()]);
        }
        if let Some(names) = &mut settings.ignored_query {
            relevant.extend([" query ", names.id()]);
            *names = rule.store.register_ignored_query(names);
        }
        if groups.len() > 1 {
            relevant += &deployment_text(groups, source);
        }
        RouteCache {
            settings,
            store: Arc::clone(&rule.store),
            counters: rule.store.route_counters(&plan.name),
            digest: stable_hash(0, relevant.as_bytes()),
            identifies_clients,
            rewrites_responses: options.rewrites_responses,
            node: Arc::clone(&rule.node),
            sticky_cookies: Arc::clone(&rule.sticky_cookies),
        }
    }

    /// Whether the cookie `name` cannot identify a user, because it is ignored or is a sticky cookie.
    pub(in crate::http) fn is_harmless_cookie(&self, name: &[u8]) -> bool {
        self.settings.ignored_cookies.as_ref().is_some_and(|ignored| ignored.contains(name))
            || self.sticky_cookies.iter().any(|plan| plan.is_sticky_cookie(name))
    }
}

/// Identifies the groups that have a weight, so that their responses are not served once they have
/// none. A group can return with a new version of the application. The split's version tells the
/// two deployments apart, even for a peer that has missed the time between them.
fn deployment_text(groups: &[Group], source: &GroupSource) -> String {
    let mut names = Vec::new();
    for (index, group) in groups.iter().enumerate().filter(|(_, group)| group.weight > 0) {
        names.push(match &group.pool.upstream {
            Some(upstream) => upstream.to_string(),
            None => format!("#{index}"),
        });
    }
    names.sort();
    format!(" groups {} {}", names.join(","), source.split_version)
}

/// Encodes a match without its `conditions`. Nodes share cached responses only if their digests are
/// equal, so this text must not change when the type does.
fn match_text(matches: &RouteMatch) -> String {
    let RouteMatch { hosts, paths, methods, headers, conditions: _ } = matches;
    format!(
        "RouteMatch {{ hosts: {hosts:?}, paths: {paths:?}, methods: {methods:?}, headers: {headers:?} }}"
    )
}

#[cfg(test)]
mod tests {
    use tidegate_http::route::{Condition, ValueTest};

    use super::*;
    use crate::plan::http_plan::PathMatch;

    #[test]
    fn digest_has_the_match_text_that_other_nodes_compute() {
        let matches = RouteMatch {
            hosts: vec!["a.test".into()],
            paths: vec![PathMatch::Prefix("/b".into())],
            methods: vec!["GET".into()],
            headers: vec![("x-a".into(), vec!["1".into()])],
            conditions: vec![Condition::header("x-b", ValueTest::Present)],
        };
        let expected = concat!(
            r#"RouteMatch { hosts: ["a.test"], paths: [Prefix("/b")], methods: ["GET"], "#,
            r#"headers: [("x-a", ["1"])] }"#,
        );
        assert_eq!(match_text(&matches), expected);
    }
}
