//! Metrics of the data plane: workers, rules and routes.

use std::collections::{BTreeMap, HashSet};

use tidegate_base::common::PoolKey;
use tidegate_base::common::metrics::{Sample, Sink};
use tidegate_http::cache_rules::status::CacheResult;
use tidegate_http::grpc::GrpcStatus;

use crate::rule::idle_pools::IdlePools;
use crate::upstream::{BackendStatus, Pool, PoolMemo, PoolStatus};
use crate::{HttpRule, Level, PoolRole, Reason, Rule, Snapshot, Workers};

const GROUP_WEIGHT_HELP: &str =
    "Configured weight of a backend group, for routes with several groups.";

impl Workers {
    /// Reports the metrics that do not belong to a rule.
    pub fn collect(&self, out: &mut dyn Sink) {
        out.gauge("tidegate_workers", "Number of worker threads.", &[], self.count() as f64);
        let help = "Open client connections across all rules.";
        let live = self.live() + self.kernel_flows();
        out.gauge("tidegate_live_connections", help, &[], live as f64);
        let help = "Times that a listener paused because a resource ran out, by cause.";
        for (cause, count) in self.accept_pauses() {
            out.counter("tidegate_accept_pauses_total", help, &[("cause", cause)], count);
        }
        self.memory_control().collect(out);
        self.descriptor_control().collect(out);
        if let Some(link) = self.kernel_link() {
            link.collect(out);
        }
    }
}

impl Snapshot {
    /// Reports the metrics of every rule, including its backends and rate limits.
    pub fn collect(&self, out: &mut dyn Sink) {
        let help = "Access log lines dropped because the output was too slow or failed.";
        let dropped: u64 = self.access_logs().map(|log| log.dropped()).sum();
        out.counter("tidegate_access_log_dropped_total", help, &[], dropped);
        let idle = self.idle_pools();
        collect_upstream_metrics(self, idle, out);
        let mut pools = PoolMemo::default();
        collect_bypassed_groups(self, out);
        collect_group_shares(self, idle, out);
        for rule in &self.rules {
            let name = rule.plan.name.to_string();
            collect_connection_metrics(rule, &name, out);
            collect_pool_metrics(rule, &name, idle, &mut pools, out);
            if let Some(limiter) = &rule.limiter {
                limiter.collect(&name, out);
            }
            if rule.plan.udp.is_some() {
                rule.stats.udp().collect(&name, out);
            }
            if rule.plan.forwarding.is_kernel() {
                rule.stats.kernel.collect(&name, out);
            }
            if let Some(http) = &rule.http {
                collect_request_metrics(rule, &name, out);
                collect_route_metrics(http, &name, out);
                collect_cache_metrics(http, &name, out);
                collect_mirror_metrics(rule, &name, out);
                let mut authenticators = http.routes().flat_map(|route| &route.parts.auth);
                if let Some(counters) = authenticators.find_map(|auth| auth.jwt_counters()) {
                    counters.collect(&name, out);
                }
                let mut authenticators = http.routes().flat_map(|route| &route.parts.auth);
                if let Some(counters) = authenticators.find_map(|auth| auth.oidc_counters()) {
                    counters.collect(&name, out);
                }
            }
        }
    }
}

/// Reports the backends of each upstream once, however many rules use it.
fn collect_upstream_metrics(snapshot: &Snapshot, idle: &IdlePools, out: &mut dyn Sink) {
    let http_rules = snapshot.rules.iter().filter(|rule| rule.http.is_some());
    let http_upstreams: HashSet<_> = http_rules
        .flat_map(|rule| rule.pool_uses())
        .filter_map(|pool| pool.plan().upstream.as_ref())
        .collect();
    for pool in snapshot.pools() {
        if let Some(name) = &pool.plan().upstream {
            idle.status(pool).collect(&pool.plan().rule.0, http_upstreams.contains(name), out);
            // The alerting rules ignore pools that have weight 0.
            if !idle.serves_clients(pool) {
                let labels = &[("rule", &*pool.plan().rule.0)];
                out.gauge("tidegate_group_weight", GROUP_WEIGHT_HELP, labels, 0.0);
            }
        }
    }
}

/// Reports the weights of each upstream with groups once, and the pools that get no traffic.
fn collect_group_shares(snapshot: &Snapshot, idle: &IdlePools, out: &mut dyn Sink) {
    let lists = snapshot.rules.iter().flat_map(|rule| rule.plan.upstream_groups());
    let help = "Weight in effect of each group of an upstream with groups.";
    for (upstream, groups) in BTreeMap::from_iter(lists) {
        for group in groups {
            let name = group.pool.upstream.as_deref().unwrap_or_default();
            let labels = &[("upstream", &**upstream), ("group", name)];
            out.gauge("tidegate_upstream_group_weight", help, labels, group.weight.into());
        }
    }
    let help = "1 for a pool that only groups with weight 0 use. Other pools have no series.";
    for pool in snapshot.pools().filter(|pool| idle.contains(pool)) {
        out.gauge("tidegate_group_idle", help, &[("rule", &*pool.plan().rule.0)], 1.0);
    }
}

/// Reports the pools whose outage other groups cover. The alerting rules relate inline groups by
/// their names, which is not possible in a route that has an upstream.
fn collect_bypassed_groups(snapshot: &Snapshot, out: &mut dyn Sink) {
    let mut memo = PoolMemo::default();
    let mut is_available =
        |pool: &Pool| memo.get(pool, |status| status.backends.iter().any(BackendStatus::is_usable));
    // `required` collects the pools whose outage no other group covers.
    let (mut availability, mut required) = (BTreeMap::new(), HashSet::new());
    for rule in &snapshot.rules {
        for (pool, role) in rule.plan.pools_with_roles() {
            if matches!(role, PoolRole::Default | PoolRole::TlsRoute) {
                required.insert(&pool.rule);
            }
        }
        let of_rule = rule.groups.values().map(|groups| Vec::from_iter(groups.all()));
        let plans = rule.plan.http.iter().flat_map(|http| &http.routes);
        let routes = plans.zip(rule.http.iter().flat_map(|http| http.routes()));
        let of_routes = routes.map(|(plan, route)| {
            let weights = plan.action.groups().iter().map(|group| group.weight);
            Vec::from_iter(weights.zip(&route.parts.pools))
        });
        for groups in of_rule.chain(of_routes) {
            if groups.iter().all(|(_, pool)| pool.plan().upstream.is_none()) {
                continue;
            }
            let weighted = groups.iter().filter(|(weight, _)| *weight > 0);
            let states =
                Vec::from_iter(weighted.map(|(_, pool)| (&pool.plan().rule, is_available(pool))));
            if states.iter().all(|(_, is_available)| !is_available) {
                required.extend(states.iter().map(|(name, _)| *name));
            }
            if groups.len() > 1 {
                availability.extend(states);
            }
        }
    }
    let help = "1 while the pool is unavailable and other groups serve all of its routes.";
    for (name, is_available) in availability {
        let is_bypassed = !is_available && !required.contains(name);
        out.flag("tidegate_group_bypassed", help, &[("rule", &*name.0)], is_bypassed);
    }
}

fn collect_connection_metrics(rule: &Rule, name: &str, out: &mut dyn Sink) {
    let counts = rule.stats.counts();
    let labels = &[("rule", name)];
    let help = "Client connections accepted.";
    out.counter("tidegate_connections_total", help, labels, counts.connections);
    let help = "Open client connections.";
    out.gauge("tidegate_connections_active", help, labels, counts.active as f64);

    // Failure reasons start at 0, so that `increase()` in Prometheus sees the first failure.
    let failures = Reason::ALL.iter().filter(|reason| reason.level() == Level::Fault);
    let zeros = failures.map(|reason| (reason.label(), 0));
    let help = "Closed client connections, by the reason in the access log. In HTTP rules, \
                no_local_port counts failed requests.";
    for (reason, count) in zeros.chain(counts.outcomes) {
        out.counter("tidegate_sessions_total", help, &[("rule", name), ("reason", reason)], count);
    }
    let help = "Bytes relayed from clients (upload) and to clients (download).";
    for (direction, bytes) in [("upload", counts.bytes_up), ("download", counts.bytes_down)] {
        let labels = &[("rule", name), ("direction", direction)];
        out.counter("tidegate_bytes_total", help, labels, bytes);
    }
    let help = "Time that connections spent in each phase: handshake, wait, connect or total.";
    for histogram in &counts.phases {
        let labels = &[("rule", name), ("phase", histogram.phase)];
        out.histogram("tidegate_session_phase_seconds", help, labels, histogram);
    }
    let help = "Clients tracked by the rule's per-client bandwidth limit.";
    let clients = rule.client_pacers.as_ref().map_or(0, |pacers| pacers.clients());
    out.gauge("tidegate_tracked_clients", help, labels, clients as f64);
}

/// Reports the backend, queue and group weight metrics of the rule called `name`, including the
/// pools of its routes and auth services (`authorities`).
fn collect_pool_metrics(
    rule: &Rule,
    name: &str,
    idle: &IdlePools,
    pools: &mut PoolMemo<PoolStatus>,
    out: &mut dyn Sink,
) {
    let is_http = rule.http.is_some();
    let labels = &[("rule", name)];
    let (mut usable, mut queued) = (0, 0.0);
    for (index, pool) in rule.serving_pools().enumerate() {
        let is_inline = pool.plan().upstream.is_none();
        let status = if is_inline { idle.status(pool) } else { pools.totals(pool) };
        if is_inline {
            status.collect(&pool.plan().rule.to_string(), is_http, out);
        }
        usable += status.usable;
        queued += f64::from(status.queued);
        // The rule's own pool comes first.
        if index == 0 {
            let help = "1 while the rule is below its panic threshold and uses all backends.";
            out.flag("tidegate_rule_panic", help, labels, status.panic);
        }
    }
    for pool in rule.authorities() {
        pool.snapshot().collect(&pool.plan().rule.to_string(), is_http, out);
    }
    let help = "Backends of the rule and its routes that are available for new connections.";
    out.gauge("tidegate_rule_backends_usable", help, labels, usable as f64);

    let routes = rule.http.iter().flat_map(|http| http.routes());
    let route_limits = routes.filter_map(|route| route.parts.caps.as_ref());
    queued += route_limits.map(|limit| f64::from(limit.waiting())).sum::<f64>();
    let help = "Connections and requests waiting in backend and route queues.";
    out.gauge("tidegate_queued_connections", help, labels, queued);

    let routes = rule.plan.http.iter().flat_map(|http| &http.routes);
    for route in routes.filter(|route| route.action.groups().len() > 1 && !route.inherits_action())
    {
        for (index, group) in route.action.groups().iter().enumerate() {
            let label = PoolKey::Group { rule: name, route: &route.name, index }.to_string();
            out.gauge(
                "tidegate_group_weight",
                GROUP_WEIGHT_HELP,
                &[("rule", label.as_str())],
                group.weight.into(),
            );
        }
    }
}

fn collect_request_metrics(rule: &Rule, name: &str, out: &mut dyn Sink) {
    let help = "Open HTTP/2 client connections.";
    let active = rule.stats.http2() as f64;
    out.gauge("tidegate_http2_connections_active", help, &[("rule", name)], active);
    if rule.plan.has_http3() {
        let (help, active) = ("Open HTTP/3 client connections.", rule.stats.http3() as f64);
        out.gauge("tidegate_http3_connections_active", help, &[("rule", name)], active);
    }
    let help = "Time that requests spent in each phase: wait, connect, first_byte or total.";
    for histogram in &rule.stats.request_phases() {
        let labels = &[("rule", name), ("phase", histogram.phase)];
        out.histogram("tidegate_request_phase_seconds", help, labels, histogram);
    }
    let help = "Retries by result: ok, failed, or no_budget if the budget prevented the retry.";
    for (result, count) in rule.stats.retries() {
        out.counter("tidegate_retries_total", help, &[("rule", name), ("result", result)], count);
    }
}

fn collect_route_metrics(http: &HttpRule, name: &str, out: &mut dyn Sink) {
    let unused = http.unused_route_name().map(|route| (false, (route, Default::default())));
    for (is_listed, (route, counts)) in http.counts().map(|route| (true, route)).chain(unused) {
        let help = "HTTP requests by status class. The route is #none if no route was selected.";
        for (code, count) in counts.status_series() {
            let labels = &[("rule", name), ("route", route), ("code", code)];
            let metric = ("tidegate_requests_total", help);
            out.record_if_used(is_listed, metric, labels, Sample::Counter(count));
        }
        let help = "Responses of routes with respond: 503, which are 5xx but not errors.";
        out.record_if_used(
            counts.maintenance_responses() > 0,
            ("tidegate_maintenance_responses_total", help),
            &[("rule", name), ("route", route)],
            Sample::Counter(counts.maintenance_responses()),
        );
        let help = "Shed requests with queue_priority: low, which are 5xx but not errors.";
        out.record_if_used(
            counts.low_priority_shed() > 0,
            ("tidegate_low_priority_shed_total", help),
            &[("rule", name), ("route", route)],
            Sample::Counter(counts.low_priority_shed()),
        );
        let metric = ("tidegate_grpc_requests_total", "Completed gRPC calls by status name.");
        for (status, count) in GrpcStatus::ALL.into_iter().zip(counts.by_grpc_status) {
            let labels = &[("rule", name), ("route", route), ("grpc_status", status.name())];
            out.record_if_used(count > 0, metric, labels, Sample::Counter(count));
        }
        let help = "Time from the request headers to the end of the response.";
        out.record_if_used(
            counts.requests() > 0,
            ("tidegate_route_seconds", help),
            &[("rule", name), ("route", route)],
            Sample::Histogram(&counts.histogram()),
        );
    }
    let help = "Requests that an entry of block has rejected.";
    for (block, count) in http.block_counts() {
        let labels = &[("rule", name), ("block", block)];
        out.counter("tidegate_blocked_requests_total", help, labels, count);
    }
    for limit in http.limits() {
        limit.limiter().collect(limit.name(), out);
        if limit.plan().charge.is_some() {
            limit.charge_counters().collect(limit.name(), out);
        }
    }
}

fn collect_mirror_metrics(rule: &Rule, name: &str, out: &mut dyn Sink) {
    for route in rule.http.iter().flat_map(|http| http.routes()) {
        if let Some(mirror) = &route.parts.mirror {
            mirror.stats.collect(name, &route.name, out);
        }
    }
    for pool in rule.pools().filter(|pool| pool.plan().is_mirror && pool.plan().upstream.is_none())
    {
        let key = &*pool.plan().rule.0;
        pool.snapshot().collect(key, true, out);
        // The alerting rules ignore pools that have weight 0.
        out.gauge("tidegate_group_weight", GROUP_WEIGHT_HELP, &[("rule", key)], 0.0);
    }
}

fn collect_cache_metrics(http: &HttpRule, name: &str, out: &mut dyn Sink) {
    let Some(store) = http.cache_store() else { return };
    let (usage, labels) = (store.usage(), &[("rule", name)]);
    let help = "Memory that the cache uses, including fetches in progress.";
    out.gauge("tidegate_cache_bytes", help, labels, usage.bytes as f64);
    let help = "The limit on the cache's memory.";
    out.gauge("tidegate_cache_max_bytes", help, labels, usage.max_bytes as f64);
    out.gauge("tidegate_cache_responses", "Stored responses.", labels, usage.responses as f64);
    let help = "Stored responses that were removed to make room.";
    out.counter("tidegate_cache_evictions_total", help, labels, usage.evictions);
    let help = "Stored responses that were removed by purges and by requests with unsafe methods.";
    out.counter("tidegate_cache_invalidations_total", help, labels, usage.purged);
    for (route, cache) in http.routes().filter_map(|route| Some((&*route.name, route.cache()?))) {
        let counts = cache.counters.counts();
        let help = "Requests that reached the cache, by result.";
        for (result, count) in CacheResult::ALL.into_iter().zip(counts.requests) {
            let labels = &[("rule", name), ("route", route), ("result", result.label())];
            out.counter("tidegate_cache_requests_total", help, labels, count);
        }
        let help = "Body bytes of hits, stale responses and coalesced responses.";
        let labels = &[("rule", name), ("route", route)];
        out.counter("tidegate_cache_hit_bytes_total", help, labels, counts.hit_bytes);
    }
}
