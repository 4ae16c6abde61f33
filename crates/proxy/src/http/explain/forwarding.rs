//! Describes the request that a backend would receive, and the backends that could receive it.

use tidegate_base::common::{BackendSocket, Endpoint};

use crate::explain::backends::add_groups;
use crate::explain::report::{DryRun, Explanation, Verdict};
use crate::http::backend_head::PENDING_HOST;
use crate::http::cache::{self, CachePreview};
use crate::http::error::{ProxyError, RequestReason};
use crate::http::fetch::BackendPolicy;
use crate::http::filter::sticky_pool;
use crate::http::request::{Request, RequestReader};
use crate::http::route::{Groups, Route};
use crate::outcome::Reason;
use crate::plan::http_plan::{MirrorPlan, StickyPlan};
use crate::upstream::SelectionParams;

/// # Errors
/// Neither the cache nor a backend can serve the request.
pub(super) fn describe(
    reader: &RequestReader<'_>,
    (route, groups): (&Route, &Groups),
    request: &Request,
    run: &DryRun,
    out: &mut Explanation,
) -> Result<(), ProxyError> {
    let cached = cache::preview(request, route, reader.identity);
    describe_head(route, request, reader.identity, cached, out);
    out.mirror = route.parts.mirror.as_ref().map(|mirror| describe_mirror(&mirror.plan, request));
    out.sticky = route.options.sticky.as_ref().map(|plan| describe_sticky(plan, request, run));
    let policy = BackendPolicy {
        authorizations: route.authorizations(reader.rule.authorization.as_deref()),
        identity: run.identity.as_ref(),
        route: Some(&*route.name).filter(|name| !name.is_empty()),
    };
    let is_allowed = |name: &Endpoint, address: &BackendSocket| policy.allows(name, address);
    let mut params = SelectionParams::for_client(request.client);
    if let Some(hash_key) = request.hash_key {
        params.set_hash_key(hash_key, route.options.hash_by.as_deref());
    }
    if policy.is_restrictive() {
        params.filter = Some(&is_allowed);
    }
    let mut preferred = None;
    if let Some(binding) = &request.binding {
        params = binding.apply(params);
        preferred = sticky_pool(binding, route, groups);
    }
    let pools = route.parts.pools.iter().map(|pool| (groups.weight_of(pool), &**pool));
    let selection = add_groups(reader.rule, pools, preferred.map(|pool| &**pool), params, run, out);
    let is_shared = route.cache().is_some_and(|cache| cache.settings.is_cluster_wide);
    if !run.is_live && cached != CachePreview::Bypass {
        out.note("assumes that the cache is empty");
    } else if is_shared && cached == CachePreview::Miss {
        out.note("assumes that no other node has stored the response");
    }
    match (cached, selection) {
        (CachePreview::Hit, _) | (CachePreview::StaleIfError, Err(_)) => {
            out.action = Verdict::Cache;
            for group in &mut out.groups {
                group.share = 0.0;
                group.selected = None;
            }
            Ok(())
        }
        (CachePreview::NotStored, _) => Err(ProxyError::proxy(504, RequestReason::NotCached)),
        (_, Err(reason @ Reason::NotAuthorized)) => Err(ProxyError::client(403, reason)),
        (_, result) => result.map_err(|reason| ProxyError::upstream(503, reason)),
    }
}

fn describe_head(
    route: &Route,
    request: &Request,
    identity: Option<&str>,
    cached: CachePreview,
    out: &mut Explanation,
) {
    let mut head = Vec::new();
    if cached != CachePreview::Bypass {
        request.write_fill_head(&mut head, route, identity, PENDING_HOST);
    } else {
        request.write_backend_head(&mut head, route, identity, route.keeps_connections, &None);
    }
    let head = String::from_utf8_lossy(&head);
    out.backend_target = head.split(' ').nth(1).map(str::to_owned);
    let fields = head.lines().skip(1).filter_map(|line| line.split_once(':'));
    out.backend_headers = fields.map(|(name, value)| (name.into(), value.trim().into())).collect();
}

fn describe_mirror(plan: &MirrorPlan, request: &Request) -> String {
    let (target, percent) = (&plan.pool.rule, (plan.sample.fraction() * 1e6).round() / 1e4);
    if !request.head.with_head(|head| plan.is_eligible(head)) {
        return format!("not copied to {target}, because of its method or protocol upgrade");
    }
    let credentials = if plan.withheld.is_some() { "without" } else { "with" };
    format!("{percent}% of such requests are copied to {target}, {credentials} credentials")
}

fn describe_sticky(plan: &StickyPlan, request: &Request, run: &DryRun) -> String {
    let has_cookie = request.binding.as_ref().is_some_and(|binding| binding.placement().is_some());
    match plan {
        StickyPlan::Client => "by client address".to_owned(),
        StickyPlan::Header(name) => format!("by the header {name}, or else by client address"),
        StickyPlan::Cookie(_) if has_cookie => "by cookie; the cookie names a backend".to_owned(),
        StickyPlan::Cookie(_) if run.is_live => "by cookie; there is no valid cookie".to_owned(),
        StickyPlan::Cookie(_) => "by cookie; only a node can decrypt the cookie".to_owned(),
    }
}
