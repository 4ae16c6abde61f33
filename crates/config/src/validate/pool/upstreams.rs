//! Validates `upstreams:`, and resolves the references to it.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use tidegate_base::balance::Policy;
use tidegate_base::common::PoolKey;
use tidegate_limits::Rates;
use tidegate_net::TcpOptions;
use tidegate_proxy::plan::http_plan::Group;
use tidegate_proxy::plan::{GroupSource, UpstreamGroups};
use tidegate_proxy::upstream::PoolPlan;

use super::{backends, settings};
use crate::error::quote;
use crate::file::{self, File, Upstream, UpstreamGroup};
use crate::schema_check::nearest;
use crate::validate::context::RuleContext;
use crate::validate::{Diagnostics, limits, pool};

/// Beyond this many errors, unknown names get no suggestion, because each one searches all names.
const MAX_SUGGESTIONS: usize = 100;

/// The upstreams of a configuration, by name. They are boxed, because half of a B-tree's slots are
/// empty.
pub(in crate::validate) type Upstreams = BTreeMap<Arc<str>, Box<Definition>>;

/// One item of `upstreams:`.
pub(in crate::validate) struct Definition {
    /// The field path, such as `upstreams[0]`.
    pub(in crate::validate) path: String,
    /// The position in `upstreams`.
    pub(super) index: usize,
    /// It has no backends if the upstream has `groups`.
    pub(in crate::validate) plan: PoolPlan,
    /// The weight and the upstream of each group.
    groups: Option<Vec<(u32, Arc<str>)>>,
    /// Whether any rule or route names the upstream, directly or through `groups`.
    pub(super) is_used: bool,
    /// One plan for each distinct way in which rules and routes use the upstream.
    uses: Vec<Arc<PoolPlan>>,
}

/// Validates the upstreams of `file` and makes them available to [`resolve`]. Returns their names.
pub(in crate::validate) fn define(
    file: &File,
    tcp: TcpOptions,
    diagnostics: &mut Diagnostics<'_>,
) -> Vec<Arc<str>> {
    let mut names = Vec::new();
    for (i, upstream) in file.upstreams.iter().enumerate() {
        let Some(upstream @ file::Upstream { name: Some(name), .. }) = upstream else { continue };
        let (name, path) = (Arc::<str>::from(name.as_str()), format!("upstreams[{i}]"));
        if let Some(first) = diagnostics.upstreams.get(&name) {
            let message = format!("{} is already the name of {}", quote(&name), first.path);
            diagnostics.error(&format!("{path}.name"), message, "give each upstream a unique name");
            continue;
        }
        let (rule, key) = (upstream.clone().into_rule(), PoolKey::Upstream(&name).to_name());
        let clustered = file.cluster.is_some();
        let context = RuleContext {
            rule: &rule,
            rule_path: &path,
            rule_name: &key.0,
            name: &key,
            path: &path,
            clustered,
        };
        let (plan, groups) = match upstream.groups {
            Some(_) => (PoolPlan::new(key.clone()), Some(Vec::new())),
            None => (plan(context, tcp, diagnostics), None),
        };
        let plan = PoolPlan { upstream: Some(Arc::clone(&name)), ..plan };
        diagnostics.upstreams.insert(
            Arc::clone(&name),
            Box::new(Definition { path, index: i, plan, groups, is_used: false, uses: Vec::new() }),
        );
        names.push(name);
    }
    // A group can name an upstream that comes later in the file.
    for name in &names {
        let Definition { path, index, .. } = &*diagnostics.upstreams[name];
        let Some(upstream @ file::Upstream { groups: Some(_), .. }) = &file.upstreams[*index]
        else {
            continue;
        };
        let groups = check_groups(upstream, &path.clone(), diagnostics);
        diagnostics.upstreams.entry(Arc::clone(name)).and_modify(|it| it.groups = Some(groups));
    }
    names
}

/// Whether `name` is an upstream with `groups`.
pub(in crate::validate) fn has_groups(name: &str, diagnostics: &Diagnostics<'_>) -> bool {
    diagnostics.upstreams.get(name).is_some_and(|upstream| upstream.groups.is_some())
}

/// Like [`resolve`], but also for an upstream with `groups`. Any other upstream is returned as one
/// group, without a name in its source. Returns `None` after an error.
pub(in crate::validate) fn resolve_groups(
    name: &str,
    path: &str,
    inline: &PoolPlan,
    uses_hashing: bool,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<UpstreamGroups> {
    let Some(Definition { plan, groups: Some(members), is_used, .. }) =
        diagnostics.upstreams.get_mut(name).map(Box::as_mut)
    else {
        let groups = vec![Group {
            weight: 1,
            pool: resolve(name, path, inline, uses_hashing, diagnostics)?,
        }];
        return Some(UpstreamGroups { source: GroupSource::default(), groups });
    };
    *is_used = true;
    let source = GroupSource { upstream: plan.upstream.clone(), split_version: 0 };
    let mut groups = Vec::new();
    for (weight, member) in members.clone() {
        let pool = diagnostics.upstreams.get_mut(&member)?.variant(inline, uses_hashing);
        groups.push(Group { weight, pool });
    }
    check_no_backends(path, diagnostics);
    if groups.is_empty() { None } else { Some(UpstreamGroups { source, groups }) }
}

/// Returns the plan of the upstream `name` for the rule, route or group at `path`. The HTTP version
/// and the PROXY header come from `inline`, the plan that inline backends would have there.
pub(in crate::validate) fn resolve(
    name: &str,
    path: &str,
    inline: &PoolPlan,
    uses_hashing: bool,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Arc<PoolPlan>> {
    let field = format!("{path}.upstream");
    check_no_backends(path, diagnostics);
    match diagnostics.upstreams.get_mut(name) {
        Some(upstream) if upstream.groups.is_none() => {
            return Some(upstream.variant(inline, uses_hashing));
        }
        Some(_) => report_nesting(name, &field, diagnostics),
        None => report_unknown(name, &field, diagnostics),
    }
    None
}

impl Definition {
    /// The plan for one use of the upstream. See [`resolve`].
    fn variant(&mut self, inline: &PoolPlan, uses_hashing: bool) -> Arc<PoolPlan> {
        self.is_used = true;
        let Definition { plan, uses, .. } = self;
        let (policy, hash_factor) = if uses_hashing {
            (Policy::ConsistentHash, None)
        } else {
            (plan.policy, plan.hash_factor)
        };
        let PoolPlan { protocol, send_proxy, .. } = *inline;
        if let Some(existing) = uses
            .iter()
            .find(|plan| plan.variant_key() == (policy, hash_factor, protocol, send_proxy))
        {
            return Arc::clone(existing);
        }
        let variant =
            Arc::new(PoolPlan { policy, hash_factor, protocol, send_proxy, ..plan.clone() });
        uses.push(Arc::clone(&variant));
        variant
    }
}

/// The pools of a rule, as [`tidegate_proxy::RuleSpec`] has them.
pub(in crate::validate) struct RulePools {
    pub(in crate::validate) pool: PoolPlan,
    pub(in crate::validate) tls_pools: Vec<Option<Arc<PoolPlan>>>,
    pub(in crate::validate) groups: BTreeMap<Option<usize>, UpstreamGroups>,
}

/// Returns the rule's own pool, and the pools of its TLS routes. `inline` has the inline backends
/// of the rule and of these routes. A TLS route without an entry, or with `None`, uses the rule's
/// pool.
pub(in crate::validate) fn rule_pools(
    inline: PoolPlan,
    uses_hashing: bool,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> RulePools {
    let mut groups = BTreeMap::new();
    let mut first_pool = |tls_route: Option<usize>, name: Option<&str>, path: &str| {
        let resolved = resolve_groups(name?, path, &inline, uses_hashing, diagnostics)?;
        let first = Arc::clone(&resolved.groups[0].pool);
        if resolved.source.upstream.is_some() {
            groups.insert(tls_route, resolved);
        }
        Some(first)
    };
    let upstream = first_pool(None, context.rule.upstream.as_deref(), context.path);
    // Inline backends of TLS routes must not join the rule's upstream.
    let routed = if upstream.is_some() { Some(Arc::new(inline.clone())) } else { None };
    let mut tls_pools = Vec::new();
    for (i, route) in context.rule.tls.iter().flat_map(|tls| &tls.routes).enumerate() {
        let Some(route) = route else { continue };
        let path = context.field(&format!("tls.routes[{i}]"));
        let pool = first_pool(Some(tls_pools.len()), route.upstream.as_deref(), &path);
        tls_pools.push(pool.or_else(|| routed.clone()));
    }
    if tls_pools.iter().all(Option::is_none) {
        tls_pools = Vec::new();
    }
    RulePools { pool: upstream.map_or(inline, Arc::unwrap_or_clone), tls_pools, groups }
}

fn check_no_backends(path: &str, diagnostics: &mut Diagnostics<'_>) {
    if diagnostics.positions.has(&format!("{path}.backends")) {
        let hint = "keep one of them, and list shared backends in the upstream";
        diagnostics.error(&format!("{path}.upstream"), "cannot be combined with `backends`", hint);
    }
}

/// Builds the pool of an upstream. `context.rule` is the upstream converted to a rule, so that both
/// share their validation.
fn plan(context: RuleContext<'_>, tcp: TcpOptions, diagnostics: &mut Diagnostics<'_>) -> PoolPlan {
    let bandwidth = limits::bandwidth(context.rule.bandwidth_limit.as_ref(), context, diagnostics);
    if bandwidth.client != Rates::default() {
        let field = context.field("bandwidth_limit.client");
        diagnostics.error(&field, "an upstream limits only backends", "move it to a rule or route");
    }
    let tls = backends::rule_tls(context, diagnostics);
    let plan = pool::plan(context, &[], &tls, bandwidth, tcp, diagnostics);
    settings::check_upstream(&plan, context, diagnostics);
    plan
}

fn report_unknown(name: &str, field: &str, diagnostics: &mut Diagnostics<'_>) {
    // The rejected section may have defined the name, and already has its own error.
    if diagnostics.positions.is_rejected("upstreams") {
        return;
    }
    let known = diagnostics.upstreams.keys().map(|name| &**name);
    let similar =
        if diagnostics.errors.len() < MAX_SUGGESTIONS { nearest(name, known) } else { None };
    let hint = match similar {
        Some(similar) => format!("did you mean `{similar}`?"),
        None => "define it in the top-level `upstreams` list".to_owned(),
    };
    diagnostics.error(field, format!("there is no upstream named {}", quote(name)), hint);
}

/// Checks the upstream at `path`, which has `groups`. Returns the weight and the upstream of each
/// valid group. All upstreams must be defined.
fn check_groups(
    upstream: &Upstream,
    path: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Vec<(u32, Arc<str>)> {
    for key in Upstream::KEYS.iter().filter(|key| !["name", "groups"].contains(&key.name)) {
        let field = format!("{path}.{}", key.name);
        if diagnostics.positions.has(&field) {
            let hint = "move it to the upstreams that `groups` lists";
            diagnostics.error(&field, "cannot be combined with `groups`", hint);
        }
    }
    let (mut groups, mut names) = (Vec::new(), HashSet::new());
    for (i, group) in upstream.groups.iter().flatten().enumerate() {
        let Some(UpstreamGroup { upstream: Some(name), weight }) = group else { continue };
        let field = format!("{path}.groups[{i}].upstream");
        if !diagnostics.upstreams.contains_key(name.as_str()) {
            report_unknown(name, &field, diagnostics);
        } else if has_groups(name, diagnostics) {
            report_nesting(name, &field, diagnostics);
        } else if !names.insert(name) {
            let message = format!("{} appears twice in this upstream", quote(name));
            diagnostics.error(&field, message, "keep one, and add the weights");
        } else {
            groups.push((*weight, name.as_str().into()));
        }
    }
    if upstream.groups.as_ref().is_some_and(Vec::is_empty) {
        diagnostics.error(&format!("{path}.groups"), "the list is empty", "add at least one item");
    }
    let is_complete = upstream.groups.as_ref().is_some_and(|all| all.len() == groups.len());
    if is_complete && !groups.is_empty() && groups.iter().all(|(weight, _)| *weight == 0) {
        let message = "every weight is 0, so no group receives traffic";
        diagnostics.error(&format!("{path}.groups"), message, "set at least one weight above 0");
    }
    groups
}

/// Reports that the group at `field` names an upstream that has groups too.
fn report_nesting(name: &str, field: &str, diagnostics: &mut Diagnostics<'_>) {
    let message = format!("{} has `groups` itself, and groups cannot be nested", quote(name));
    let hint = "name an upstream with `backends`, or use this upstream in place of the whole list";
    diagnostics.error(field, message, hint);
}
