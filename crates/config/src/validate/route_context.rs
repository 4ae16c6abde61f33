//! The input for building a route, and the record that remains of it.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_http::balancing::hash_by::HashBy;
use tidegate_proxy::plan::http_plan::{HttpOptions, HttpPlan, RoutePlan};
use tidegate_proxy::upstream::PoolPlan;

use super::context::RuleContext;
use super::pool::backends::DefaultTls;
use crate::file;
use crate::syntax::positions::Positions;

/// The route whose plan is being built.
#[derive(Clone, Copy)]
pub(super) struct RouteContext<'a> {
    /// The route's own keys.
    pub(super) config: &'a file::Route,
    /// The route's name within its rule.
    pub(super) name: &'a str,
    /// The route's full name and its field path.
    pub(super) position: RuleContext<'a>,
    pub(super) inherited: &'a Inherited<'a>,
}

impl<'a> RouteContext<'a> {
    pub(super) fn parent_plan(self) -> Option<&'a RoutePlan> {
        self.inherited.parent.map(|parent| parent.plan)
    }

    pub(super) fn sticky(self) -> Option<&'a file::Sticky> {
        self.config.sticky.as_ref().or(self.inherited.sticky)
    }

    pub(super) fn auth(self) -> Option<&'a file::Auth> {
        self.config.auth.as_deref().or(self.inherited.auth)
    }

    pub(super) fn cache(self) -> Option<&'a file::Cache> {
        self.config.cache.as_ref().or(self.inherited.cache)
    }

    pub(super) fn mirror(self) -> Option<&'a file::Mirror> {
        self.config.mirror.as_deref().or(self.inherited.mirror)
    }
}

/// The settings that apply to a route unless it overrides them.
pub(super) struct Inherited<'a> {
    /// The settings of inline pools. It has no backends.
    pub(super) pool: PoolPlan,
    pub(super) tls: &'a DefaultTls,
    /// The options, limits, header edits and prefixes. It has no routes.
    pub(super) http: &'a HttpPlan,
    /// The hash key. The options in `http` lack it if only routes use hashing.
    pub(super) hash_by: Option<Arc<HashBy>>,
    // These sections are kept as written, because each route derives further settings from them.
    pub(super) sticky: Option<&'a file::Sticky>,
    pub(super) auth: Option<&'a file::Auth>,
    pub(super) cache: Option<&'a file::Cache>,
    pub(super) mirror: Option<&'a file::Mirror>,
    /// Set for nested routes. The other fields then combine the rule's and the parent's settings.
    pub(super) parent: Option<Parent<'a>>,
}

/// A route that has nested routes.
#[derive(Clone, Copy)]
pub(super) struct Parent<'a> {
    pub(super) config: &'a file::Route,
    pub(super) plan: &'a RoutePlan,
    /// The index that `plan` will have among the routes of the rule.
    pub(super) index: usize,
    /// Whether the route has errors, which its nested routes would only repeat.
    pub(super) has_errors: bool,
}

/// Links a finished route to its source, for the steps that need several routes or rules.
pub(super) struct RouteRecord<'f> {
    pub(super) config: &'f file::Route,
    pub(super) parent: Option<&'f file::Route>,
    pub(super) inherits_action: bool,
    /// The field path, such as `rules[0].routes[1]`.
    pub(super) path: String,
    label: String,
    pub(super) name: String,
    pub(super) options: Arc<HttpOptions>,
    pools: Vec<Arc<PoolPlan>>,
}

impl<'f> RouteRecord<'f> {
    pub(super) fn new(
        config: &'f file::Route,
        parent: Option<&'f file::Route>,
        path: String,
        plan: &RoutePlan,
        positions: &Positions,
    ) -> Self {
        let path_in_rule = path.split_once('.').map_or(path.as_str(), |(_, rest)| rest);
        let label = positions.route_label(&path, path_in_rule);
        RouteRecord {
            config,
            parent,
            inherits_action: plan.inherits_action(),
            path,
            label,
            name: plan.name.clone(),
            options: Arc::clone(&plan.options),
            pools: plan.action.groups().iter().map(|group| Arc::clone(&group.pool)).collect(),
        }
    }

    /// The name of the route in messages, such as `routes[1].routes[0]` or `the route at a.yaml:4`.
    pub(super) fn label(&self) -> &str {
        &self.label
    }

    /// The pool of each group. A route that does not forward requests has none.
    pub(super) fn pools(&self) -> impl Iterator<Item = &PoolPlan> {
        self.pools.iter().map(|pool| &**pool)
    }
}

/// Each top-level route with its nested routes.
pub(super) fn families<'r, 'f>(
    routes: &'r [RouteRecord<'f>],
) -> impl Iterator<Item = (&'r RouteRecord<'f>, &'r [RouteRecord<'f>])> {
    routes.split_inclusive(|route| route.parent.is_none()).filter_map(|family| family.split_last())
}

/// The HTTP routes of each rule, by the rule's index in the file.
pub(super) type RoutesByRule<'f> = BTreeMap<usize, Vec<RouteRecord<'f>>>;
