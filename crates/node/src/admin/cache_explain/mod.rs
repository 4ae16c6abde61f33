//! Explains whether a URL is stored and, if not, why. Nothing here counts as a use of the cache, so
//! an explanation changes neither the counters nor the eviction order.

mod hints;
mod variant;

use std::sync::Arc;

use serde_json::value::{RawValue, to_raw_value};
use tidegate_admin::api::commands::CommandError;
use tidegate_admin::api::explain_query::{ExplainQuery, ExplainedRequest};
use tidegate_admin::api_types::{
    CacheExplanation, RuleExplanation, UnstoredResponse, UrlOwner, UrlState,
};
use tidegate_admin::humanize;
use tidegate_base::common::text::printable;
use tidegate_base::common::time;
use tidegate_http::cache::{Caches, resource_url};
use tidegate_proxy::http::HttpRule;
use tidegate_proxy::{Route, Rule, Snapshot};

use crate::peers::peer_calls::PeerQuery;
use crate::state::NodeHandles;

/// Serves `tidegate cache explain`.
pub(crate) struct CacheExplainer {
    node: Arc<NodeHandles>,
    caches: Arc<Caches>,
}

impl CacheExplainer {
    pub(crate) fn new(node: Arc<NodeHandles>, caches: Arc<Caches>) -> Self {
        CacheExplainer { node, caches }
    }

    /// Builds the response to `GET /api/v1/cache/explain`.
    ///
    /// # Errors
    /// The query is invalid, or no queried node has the rule that it names.
    pub(super) async fn explain_cache(
        &self,
        query: ExplainQuery,
        all_nodes: bool,
    ) -> Result<Box<RawValue>, CommandError> {
        let json = if all_nodes {
            let peer_query = PeerQuery::ExplainCache(query.clone());
            let responses = self
                .node
                .peers
                .query_all::<Box<RawValue>>(&peer_query, self.respond_to_query(&query))
                .await;
            // If no node has a result, the query itself may be invalid. Repeating it locally
            // returns that error with the right status.
            if responses.nodes.is_empty() {
                self.explain_local_cache(&query)?;
            }
            to_raw_value(&responses)
        } else {
            to_raw_value(&self.explain_local_cache(&query)?)
        };
        json.map_err(|error| CommandError::Conflict(error.to_string()))
    }

    /// Examines this node's caches. An error is a phrase to display after this node's name.
    pub(super) fn respond_to_query(
        &self,
        query: &ExplainQuery,
    ) -> Result<CacheExplanation, String> {
        self.explain_local_cache(query)
            .map_err(|rejection| format!("rejected the query: {}", rejection.message()))
    }

    /// Examines this node's caches.
    ///
    /// # Errors
    /// The query is invalid, or this node has no HTTP rule with the name in it.
    fn explain_local_cache(&self, query: &ExplainQuery) -> Result<CacheExplanation, CommandError> {
        let snapshot = self.node.config.snapshot();
        query.with_request(|request| {
            let rules = select_rules(&snapshot, query.rule.as_deref(), request.port)?;
            let explain = |(rule, http): (&Rule, &HttpRule)| {
                self.explain_rule(rule, http, http.route_for(&request.head), &request)
            };
            Ok(CacheExplanation {
                node: self.node.name.to_string(),
                url: request.display_url(),
                rules: rules.into_iter().map(explain).collect(),
            })
        })?
    }

    /// Describes the state of the requested URL in one rule's cache. `route` is the route that the
    /// request matches, if any.
    pub(super) fn explain_rule(
        &self,
        rule: &Rule,
        http: &HttpRule,
        route: Option<&Arc<Route>>,
        request: &ExplainedRequest<'_>,
    ) -> RuleExplanation {
        let cache = route.and_then(|route| route.cache());
        let head = &request.head;
        let query = match cache {
            Some(cache) => cache.settings.keyed_query(head.query),
            None => head.query.map(Into::into),
        };
        let url = resource_url(head.host, head.path, query.as_deref());
        let now = time::now();
        // Other routes of the rule may have stored the URL, even if this route has no cache.
        let resource = http.cache_store().and_then(|store| store.peek(&url));
        let variants = resource.iter().flat_map(|resource| resource.variants());
        let variants: Vec<_> = variants
            .map(|stored| variant::describe(stored, route.into_iter().chain(http.routes()), now))
            .collect();
        let fetching = cache.is_some_and(|cache| cache.store.is_fetching(&url));
        let uncacheable = cache.and_then(|cache| cache.store.last_uncacheable(&url));
        let route_name = route.map(|route| route.name.to_string());
        let state = match route {
            None => UrlState::NoRoute,
            Some(route) if route.parts.pools.is_empty() => UrlState::NotForwarded,
            _ if cache.is_none() => UrlState::NoCache,
            _ if variants.iter().any(|variant| variant.route == route_name) => UrlState::Stored,
            _ if fetching => UrlState::Fetching,
            _ if uncacheable.is_some() => UrlState::Uncacheable,
            _ => UrlState::Absent,
        };
        let cluster_scope = cache.is_some_and(|cache| cache.settings.is_cluster_wide);
        RuleExplanation {
            rule: rule.plan.name.to_string(),
            route: route_name,
            state,
            cluster_scope,
            owner: if cluster_scope { self.url_owner(&url) } else { None },
            fetching,
            uncacheable: uncacheable.map(|response| UnstoredResponse {
                reason: response.reason.label().to_owned(),
                description: response.reason.description().to_owned(),
                hint: hints::hint(&response).to_owned(),
                status: response.status,
                ago_s: now.saturating_duration_since(response.at).as_secs(),
            }),
            variants,
        }
    }

    /// The node that owns the resource URL, if any member advertises a `cache_addr`.
    fn url_owner(&self, url: &str) -> Option<UrlOwner> {
        let owner = *self.caches.peers.owners.load().owner_of(url)?;
        let members = self.node.cluster.as_deref()?.members();
        // A failed process may have had the same node ID under another name.
        let member =
            members.iter().find(|member| member.node_id == owner.id && member.state.is_active());
        Some(UrlOwner {
            node: member.map_or_else(|| owner.id.to_string(), |member| member.name.to_string()),
            local: owner.is_local,
            suspect: owner.is_suspect,
        })
    }
}

/// The HTTP rule called `name`, or else the HTTP rules that listen on `port`. If there are none,
/// the port is probably translated in front of the node, so all HTTP rules are selected.
fn select_rules<'a>(
    snapshot: &'a Snapshot,
    name: Option<&str>,
    port: Option<u16>,
) -> Result<Vec<(&'a Rule, &'a HttpRule)>, CommandError> {
    let all = snapshot.rules.iter().filter_map(|rule| Some((&**rule, rule.http.as_deref()?)));
    let is_selected = |(rule, _): &(&Rule, &HttpRule)| match name {
        Some(name) => *rule.plan.name.0 == *name,
        None => rule.plan.all_listeners().any(|address| Some(address.port()) == port),
    };
    let selected: Vec<_> = all.clone().filter(is_selected).collect();
    match name {
        _ if !selected.is_empty() => Ok(selected),
        None => Ok(all.collect()),
        Some(name) => {
            let names: Vec<_> = all.map(|(rule, _)| rule.plan.name.to_string()).collect();
            let known = if names.is_empty() { "none".to_owned() } else { humanize::list(&names) };
            let name = printable(name, 64);
            Err(CommandError::NotFound(format!("unknown HTTP rule `{name}` (HTTP rules: {known})")))
        }
    }
}
