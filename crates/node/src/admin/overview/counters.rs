//! Reads the traffic counters and the occupancy of rules and routes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use tidegate_admin::overview::Occupancy;
use tidegate_admin::overview::history::{MAX_SERIES, SeriesKey, TrafficCounters};
use tidegate_base::common::time;
use tidegate_limits::ConnectionCaps;
use tidegate_proxy::upstream::{PoolMemo, PoolStatus};
use tidegate_proxy::{Level, Reason, RequestCounts, Rule};

use crate::admin::view::cache_stats;

/// The counters of a rule and of its routes.
pub(super) fn rule_counters(rule: &Rule) -> Vec<(SeriesKey, TrafficCounters)> {
    let counts = rule.stats.counts();
    let (up, down) = (counts.bytes_up, counts.bytes_down);
    let Some(http) = &rule.http else {
        let failures = counts.outcomes.iter().filter(|(label, _)| is_failure(label));
        let errors = failures.map(|(_, count)| count).sum();
        let totals = TrafficCounters {
            count: counts.connections,
            errors,
            dropped: rule.dropped_datagrams(),
            up,
            down,
            ..TrafficCounters::default()
        };
        return vec![(series_key(rule, None), totals)];
    };
    let mut total = RequestCounts::default();
    let mut counters = Vec::new();
    for (route, counts) in http.counts() {
        total.add(&counts);
        if counters.len() < MAX_SERIES || counts.requests() > 0 {
            counters.push((series_key(rule, Some(route)), request_counters(&counts)));
        }
    }
    let cache = cache_stats(rule).unwrap_or_default().into();
    let totals = TrafficCounters { up, down, cache, ..request_counters(&total) };
    // Put the rule first, because truncation drops entries from the end.
    counters.insert(0, (series_key(rule, None), totals));
    counters
}

fn series_key(rule: &Rule, route: Option<&str>) -> SeriesKey {
    SeriesKey { rule: rule.plan.name.to_string(), route: route.map(str::to_owned), limit: None }
}

/// Whether the connection outcome with `label` counts as an error.
fn is_failure(label: &str) -> bool {
    let reason = Reason::ALL.iter().find(|reason| reason.label() == label);
    reason.is_some_and(|reason| reason.level() == Level::Fault)
}

fn request_counters(counts: &RequestCounts) -> TrafficCounters {
    TrafficCounters {
        count: counts.requests(),
        errors: counts.errors(),
        statuses: counts.by_class,
        times: counts.latencies().clone(),
        ..TrafficCounters::default()
    }
}

pub(super) fn occupancies(rules: &[Arc<Rule>]) -> impl Iterator<Item = (SeriesKey, Occupancy)> {
    let mut pools = PoolMemo::default();
    rules.iter().flat_map(move |rule| rule_occupancy(rule, &mut pools))
}

/// Concurrency and queue usage of the rule and its routes, where there is a limit or a queue.
fn rule_occupancy(rule: &Rule, pools: &mut PoolMemo<PoolStatus>) -> Vec<(SeriesKey, Occupancy)> {
    let now = time::now();
    let mut total = cap_occupancy(rule.caps.as_deref(), now);
    let mut priority_wait_s = total.longest_wait_s;
    let mut queues = HashMap::new();
    for pool in rule.pools() {
        let status = pools.totals(pool);
        let queue = (u64::from(status.queued), status.longest_wait.as_secs_f64());
        queues.insert(&pool.plan().rule, queue);
        if status.queued > 0 {
            let wait = pool.longest_wait_above_low_priority(now);
            priority_wait_s = priority_wait_s.max(wait.as_secs_f64());
        }
    }
    // Routes can share an upstream, whose queue counts once in the rule's total.
    for &(waiting, wait_s) in queues.values() {
        total.add_waiting(waiting, wait_s);
    }
    let mut entries = Vec::new();
    for route in rule.http.iter().flat_map(|http| http.routes()) {
        let mut occupancy = cap_occupancy(route.parts.caps.as_deref(), now);
        total.add_waiting(occupancy.waiting, occupancy.longest_wait_s);
        priority_wait_s = priority_wait_s.max(occupancy.longest_wait_s);
        for pool in &route.parts.pools {
            if let Some(&(waiting, wait_s)) = queues.get(&pool.plan().rule) {
                occupancy.add_waiting(waiting, wait_s);
            }
        }
        entries.push((series_key(rule, Some(&route.name)), occupancy));
    }
    total.priority_wait_s = Some(priority_wait_s);
    entries.insert(0, (series_key(rule, None), total));
    entries.retain(|(_, occupancy)| occupancy.limit.is_some() || occupancy.waiting > 0);
    entries
}

/// The usage of a concurrency limit and of its queue.
fn cap_occupancy(caps: Option<&ConnectionCaps>, now: Instant) -> Occupancy {
    let mut occupancy = Occupancy::default();
    if let Some(caps) = caps {
        occupancy.active = caps.active().into();
        occupancy.limit = caps.plan().total.map(|max| max.get().into());
        occupancy.shared = caps.plan().shared.is_some();
        occupancy.add_waiting(caps.waiting().into(), caps.longest_wait(now).as_secs_f64());
    }
    occupancy
}
