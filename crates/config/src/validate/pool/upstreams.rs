//! Validates `upstreams:`, and resolves the references to it.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_base::balance::Policy;
use tidegate_base::common::PoolKey;
use tidegate_limits::Rates;
use tidegate_net::TcpOptions;
use tidegate_proxy::upstream::PoolPlan;

use super::{backends, settings};
use crate::error::quote;
use crate::file::{self, File};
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
    pub(in crate::validate) plan: PoolPlan,
    /// One plan for each distinct way in which rules and routes use the upstream.
    pub(super) uses: Vec<Arc<PoolPlan>>,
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
        let plan =
            PoolPlan { upstream: Some(Arc::clone(&name)), ..plan(context, tcp, diagnostics) };
        diagnostics.upstreams.insert(
            Arc::clone(&name),
            Box::new(Definition { path, index: i, plan, uses: Vec::new() }),
        );
        names.push(name);
    }
    names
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
    if diagnostics.positions.has(&format!("{path}.backends")) {
        let hint = "keep one of them, and list shared backends in the upstream";
        diagnostics.error(&field, "cannot be combined with `backends`", hint);
    }
    let Some(Definition { plan, uses, .. }) = diagnostics.upstreams.get_mut(name).map(Box::as_mut)
    else {
        report_unknown(name, &field, diagnostics);
        return None;
    };
    let (policy, hash_factor) =
        if uses_hashing { (Policy::ConsistentHash, None) } else { (plan.policy, plan.hash_factor) };
    let PoolPlan { protocol, send_proxy, .. } = *inline;
    if let Some(existing) =
        uses.iter().find(|plan| plan.variant_key() == (policy, hash_factor, protocol, send_proxy))
    {
        return Some(Arc::clone(existing));
    }
    uses.push(Arc::new(PoolPlan { policy, hash_factor, protocol, send_proxy, ..plan.clone() }));
    uses.last().cloned()
}

/// Returns the rule's own pool, and the pools of its TLS routes. `inline` has the inline backends
/// of the rule and of these routes. A TLS route without an entry, or with `None`, uses the rule's
/// pool.
pub(in crate::validate) fn rule_pools(
    inline: PoolPlan,
    uses_hashing: bool,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> (PoolPlan, Vec<Option<Arc<PoolPlan>>>) {
    let upstream = match &context.rule.upstream {
        Some(name) => resolve(name, context.path, &inline, uses_hashing, diagnostics),
        None => None,
    };
    // Inline backends of TLS routes must not join the rule's upstream.
    let routed = if upstream.is_some() { Some(Arc::new(inline.clone())) } else { None };
    let mut tls_pools = Vec::new();
    for (i, route) in context.rule.tls.iter().flat_map(|tls| &tls.routes).enumerate() {
        let Some(route) = route else { continue };
        let path = context.field(&format!("tls.routes[{i}]"));
        if let Some(name) = &route.upstream
            && let Some(pool) = resolve(name, &path, &inline, uses_hashing, diagnostics)
        {
            tls_pools.push(Some(pool));
        } else {
            tls_pools.push(routed.clone());
        }
    }
    if tls_pools.iter().all(Option::is_none) {
        tls_pools = Vec::new();
    }
    (upstream.map_or(inline, Arc::unwrap_or_clone), tls_pools)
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
