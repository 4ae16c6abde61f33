//! Finds the protections that a rewritten path or `http.reject_ambiguous: false` exposes.

use std::collections::HashSet;

use tidegate_base::common::Endpoint;
use tidegate_proxy::http::{Protections, maps_to_backend_root, opens_backend};
use tidegate_proxy::plan::http_plan::{HttpPlan, RoutePlan};
use tidegate_proxy::upstream::PoolPlan;

use super::{Diagnostics, RouteRecord, RuleContext};

/// Maximum number of route pairs that are compared in one rule.
const MAX_COMPARISONS: usize = 2_000_000;

/// Rejects each open route to all paths of a protected backend, and warns once for each
/// `reject_ambiguous: false` that lets a request evade a protection. `pools` has the rule's default backends.
pub(super) fn check(
    http: &HttpPlan,
    pools: &[&PoolPlan],
    records: &[RouteRecord<'_>],
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let is_open = |plan: &RoutePlan| opens_backend(plan, http.parent_of(plan));
    if http.all_options().all(|options| options.rejects_ambiguous)
        && !http.routes.iter().any(is_open)
    {
        return;
    }
    let default_route = http.default_route();
    let mut routes = Vec::new();
    for (plan, record) in http.routes.iter().zip(records) {
        let pools = plan.action.groups().iter().map(|group| &*group.pool);
        routes.push(ComparedRoute::new(
            record.label(),
            &record.path,
            plan,
            http.parent_of(plan),
            pools,
        ));
    }
    if pools.iter().any(|pool| !pool.backends.is_empty()) {
        let label = "the default backends";
        let pools = pools.iter().copied();
        routes.push(ComparedRoute::new(label, context.path, &default_route, None, pools));
    }
    let protected = Vec::from_iter(routes.iter().filter(|route| !route.barriers.is_empty()));
    let catch_alls = Vec::from_iter(routes.iter().filter(|route| route.plan.is_catch_all()));
    let roots = protected.iter().copied().filter(|route| maps_to_backend_root(route.plan));
    let roots = Vec::from_iter(roots);
    for route in &routes[..http.routes.len()] {
        if route.plan.options.rejects_ambiguous && is_open(route.plan) {
            route.check_open_backend(&catch_alls, &roots, diagnostics);
        }
    }
    let mut lenient = routes
        .iter()
        .filter(|route| !route.plan.options.rejects_ambiguous && !route.backends.is_empty());
    for route in lenient.by_ref().take(MAX_COMPARISONS / protected.len().max(1)) {
        let Some(exposed) = route.first_exposed(&protected) else { continue };
        let message = format!("`false` lets ambiguous requests to {} {exposed}", route.label);
        let hint = "remove this key, unless the backends read paths, methods and hosts exactly as \
                    routes match them";
        // If the rule itself has the setting, one warning covers all routes that inherit it.
        if !http.options.rejects_ambiguous {
            diagnostics.warn(&context.field("http.reject_ambiguous"), message, hint);
            return;
        }
        diagnostics.warn(&format!("{}.http.reject_ambiguous", route.path), message, hint);
    }
    if lenient.next().is_some() && !protected.is_empty() {
        let message = format!(
            "`http.reject_ambiguous: false` may expose a protected route, but only {MAX_COMPARISONS} \
             pairs of routes were compared"
        );
        diagnostics.warn(&context.field("routes"), message, "set it on fewer routes");
    }
}

struct ComparedRoute<'a> {
    label: &'a str,
    /// The field path of the route or rule.
    path: &'a str,
    plan: &'a RoutePlan,
    barriers: Protections,
    backends: HashSet<&'a Endpoint>,
}

impl<'a> ComparedRoute<'a> {
    fn new(
        label: &'a str,
        path: &'a str,
        plan: &'a RoutePlan,
        parent: Option<&RoutePlan>,
        pools: impl IntoIterator<Item = &'a PoolPlan>,
    ) -> Self {
        let backends = pools.into_iter().flat_map(|pool| &pool.backends);
        let backends = backends.map(|backend| &backend.address).collect();
        let barriers = Protections::barriers_of(plan, parent);
        ComparedRoute { label, path, plan, barriers, backends }
    }

    /// Reports this route if one of the `catch_alls` or `roots` protects the backend whose paths it
    /// publishes. The `roots` are the routes that rewrite to the backend's `/`.
    /// At run time, the ambiguity check rejects all of its requests.
    fn check_open_backend(
        &self,
        catch_alls: &[&Self],
        roots: &[&Self],
        diagnostics: &mut Diagnostics<'_>,
    ) {
        let for_host = |host: &str| {
            let lists_host = |other: &&&Self| {
                other.plan.matches.hosts.iter().any(|pattern| covers(pattern, host))
            };
            let for_any_host =
                || catch_alls.iter().find(|other| other.plan.matches.hosts.is_empty());
            catch_alls.iter().find(lists_host).or_else(for_any_host)
        };
        let hosts = self.plan.matches.hosts.iter().map(String::as_str);
        let hosts = hosts.chain(self.plan.matches.hosts.is_empty().then_some(""));
        let unchanged = hosts
            .filter_map(for_host)
            .filter(|other| other.plan.rewrite.is_none() && other.plan.strip_prefix.is_none());
        let rewritten =
            roots.iter().filter(|other| self.shares_host(other) && !self.has_same_mapping(other));
        for other in unchanged.chain(rewritten) {
            if other.plan.backend_host() == self.plan.backend_host()
                && !self.backends.is_disjoint(&other.backends)
                && let Some(key) = other.barriers.missing_from(&self.barriers)
            {
                let setting = if self.plan.rewrite.is_some() { "rewrite" } else { "strip_prefix" };
                let message = format!(
                    "lets clients reach every path of the backend, which bypasses the {key} of {}",
                    other.label
                );
                let hint = "protect this route too, or rewrite it to a public directory; if the whole \
                            backend may be public, set `http: { reject_ambiguous: false }` here";
                diagnostics.unsafe_setting(&format!("{}.{setting}", self.path), message, hint);
                return;
            }
        }
    }

    /// Whether both routes publish each backend path at the same public path. Their conditions, such
    /// as the method, then divide the requests on purpose.
    fn has_same_mapping(&self, other: &ComparedRoute<'_>) -> bool {
        let (one, other) = (self.plan, other.plan);
        one.rewrite == other.rewrite
            && match one.rewrite {
                Some(_) => one.matches.paths == other.matches.paths,
                None => one.strip_prefix == other.strip_prefix,
            }
    }

    /// Describes the first protection that a request for this route could evade.
    fn first_exposed(&self, protected: &[&ComparedRoute<'a>]) -> Option<String> {
        for other in protected {
            if (self.shares_host(other) || !self.backends.is_disjoint(&other.backends))
                && let Some(key) = other.barriers.missing_from(&self.barriers)
            {
                return Some(format!("bypass the {key} of {}", other.label));
            }
        }
        // An ambiguous path could also climb out of a `rewrite_prefix`, unless that is the root.
        let prefix = self.plan.rewrite_prefix.as_deref()?;
        (!prefix.trim_end_matches('/').is_empty()).then(|| "leave `rewrite_prefix`".to_owned())
    }

    /// Whether both routes can receive requests for one host name.
    fn shares_host(&self, other: &ComparedRoute<'_>) -> bool {
        match (&self.plan.matches.hosts[..], &other.plan.matches.hosts[..]) {
            ([], []) => true,
            // A route without a host gets only the requests that the host's routes leave over. A
            // fixed error for a whole host hides that host from such a route.
            (_, []) => !self.plan.is_catch_all(),
            ([], _) => !other.plan.is_catch_all() || other.backends.is_empty(),
            (hosts, others) => hosts
                .iter()
                .any(|host| others.iter().any(|other| covers(host, other) || covers(other, host))),
        }
    }
}

/// Whether the host `pattern` matches the names of `other`, on any port.
fn covers(pattern: &str, other: &str) -> bool {
    let [pattern, other] = [pattern, other].map(|host| match host.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name,
        _ => host,
    });
    pattern.strip_prefix('*').map_or(pattern == other, |suffix| other.ends_with(suffix))
}
