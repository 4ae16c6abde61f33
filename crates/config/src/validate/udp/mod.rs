//! Validation of UDP rules, and of the upstreams that they use.

pub(super) mod loops;

use tidegate_base::balance::Policy;
use tidegate_proxy::RuleSpec;
use tidegate_proxy::plan::{BalanceEach, UdpPlan};
use tidegate_proxy::upstream::PoolPlan;

use super::Diagnostics;
use super::protocol::rejected_keys::RejectedKeys;
use crate::file::{self, CheckType, File, HealthCheck, Items, PoolUsers, Protocol, Yaml};
use crate::hints::udp_keys::restrictions;

/// The UDP settings of `rule`, or `None` for another protocol.
pub(super) fn plan(rule: &file::Rule) -> Option<UdpPlan> {
    if rule.protocol != Protocol::Udp {
        return None;
    }
    let udp = rule.udp.as_ref()?;
    Some(UdpPlan {
        balance_each: match udp.balance_each {
            file::BalanceEach::Flow => BalanceEach::Flow,
            file::BalanceEach::Datagram => BalanceEach::Datagram,
        },
        responses: udp.responses,
        max_flows: udp.max_flows,
    })
}

/// Checks `rules`, which are paired with their index in `file`. This must follow all other
/// validation of rules, because it replaces the errors within keys that do not apply to UDP.
pub(super) fn check(
    file: &File,
    written: &Yaml,
    rules: &[(usize, RuleSpec)],
    diagnostics: &mut Diagnostics<'_>,
) {
    let (mut rejected, restrictions) = (RejectedKeys::default(), restrictions());
    for (i, spec) in rules {
        let (Some(rule), Some(udp)) = (&file.rules[*i], &spec.udp) else { continue };
        let path = format!("rules[{i}]");
        rejected.collect(&restrictions, &written["rules"][*i], &path, false, diagnostics);
        check_flows(spec, udp, &path, diagnostics);
        check_shared_limits(spec, rules, &path, diagnostics);
        check_rate_limits(rule, &path, diagnostics);
        if let Some(backends) = &rule.backends {
            check_health(&rule.health_check, backends, PoolUsers::UdpOnly, &path, diagnostics);
        }
    }
    for (i, users) in file.udp_upstreams() {
        let path = format!("upstreams[{i}]");
        let is_shared = users == PoolUsers::UdpAndTcp;
        rejected.collect(&restrictions, &written["upstreams"][i], &path, is_shared, diagnostics);
        if let Some(file::Upstream { health_check, backends: Some(backends), .. }) =
            &file.upstreams[i]
        {
            check_health(health_check, backends, users, &path, diagnostics);
        }
    }
    rejected.report(diagnostics);
}

/// Reports a disabled idle timeout, and settings that conflict with `balance_each` or `max_flows`.
fn check_flows(rule: &RuleSpec, udp: &UdpPlan, path: &str, diagnostics: &mut Diagnostics<'_>) {
    if rule.idle_timeout.is_zero() {
        let message = "cannot be disabled for UDP, because clients do not close their flows";
        diagnostics.error(&format!("{path}.idle_timeout"), message, "write a time such as `60s`");
    }
    if udp.balance_each == BalanceEach::Datagram {
        for pool in rule.default_pools() {
            check_datagram_balancing(pool, &format!("{path}.udp.balance_each"), diagnostics);
        }
    }
    if rule.caps.shared.is_none()
        && rule.caps.total.is_some_and(|total| total.get() > udp.max_flows)
    {
        let message = format!("is never reached, because `udp.max_flows` is {}", udp.max_flows);
        diagnostics.warn(
            &format!("{path}.connection_limit.total"),
            message,
            "raise `udp.max_flows`",
        );
    }
}

/// Reports the settings of `pool` that depend on a flow staying with one backend.
fn check_datagram_balancing(pool: &PoolPlan, field: &str, diagnostics: &mut Diagnostics<'_>) {
    const NO_COUNT: &str = "`datagram` counts no connections per backend";
    if has_connection_limit(pool) {
        let hint = "remove `backend_connection_limit` and `max_connections`, or write `flow`";
        diagnostics.error(field, format!("{NO_COUNT}, so it cannot limit them"), hint);
    }
    if pool.policy == Policy::ConsistentHash {
        let message = "has no effect, because `consistent_hash` selects one backend per client";
        diagnostics.warn(field, message, "remove one of them");
    } else if pool.policy.counts_load() {
        let message = format!("{NO_COUNT}, so `balance` cannot compare their load");
        diagnostics.warn(field, message, "remove one of them");
    }
}

/// Reports a UDP rule that shares an upstream with connection limits. A rule evicts only its own
/// flows, so forged datagrams could keep the backends full for every other rule.
fn check_shared_limits(
    rule: &RuleSpec,
    rules: &[(usize, RuleSpec)],
    path: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    let is_shared = |pool: &PoolPlan| {
        let uses_pool = |other: &RuleSpec| other.pool_uses().any(|used| used.rule == pool.rule);
        rules.iter().filter(|(_, other)| uses_pool(other)).count() > 1
    };
    let mut upstreams = rule.default_pools().filter(|pool| pool.upstream.is_some());
    if upstreams.any(|pool| has_connection_limit(pool) && is_shared(pool)) {
        let message =
            "has backend connection limits, so idle UDP flows could block its other rules";
        let hint = "give this rule its own upstream, or remove `backend_connection_limit` and \
                    `max_connections`";
        diagnostics.error(&format!("{path}.upstream"), message, hint);
    }
}

fn has_connection_limit(pool: &PoolPlan) -> bool {
    pool.connection_limit.is_some()
        || pool.backends.iter().any(|backend| backend.max_connections.is_some())
}

fn check_rate_limits(rule: &file::Rule, path: &str, diagnostics: &mut Diagnostics<'_>) {
    if rule.rate_limit.iter().flatten().count() > 1 {
        let message = "a UDP rule has at most one rate limit";
        diagnostics.error(&format!("{path}.rate_limit"), message, "keep one of them");
    }
    for section in ["rate_limit", "rate_limit[0]"] {
        let field = format!("{path}.{section}.requests_per_second");
        if diagnostics.positions.has(&field) {
            let hint = "write `connections_per_second`; `bandwidth_limit` limits open flows";
            diagnostics.warn(&field, "counts new flows, not datagrams", hint);
        }
    }
}

/// Reports a health check of the rule or upstream at `path` that may not reflect the UDP service.
fn check_health(
    check: &HealthCheck,
    backends: &Items<file::Backend>,
    users: PoolUsers,
    path: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    const TYPES: &str = "write `type: dns`, `type: udp`, or `type: tcp` or `http` with a `port`";
    let field = format!("{path}.health_check");
    let type_field = format!("{field}.type");
    let has_port = check.port.is_some()
        || backends.iter().flatten().all(|backend| backend.check_port.is_some());
    let uses_tcp = !matches!(check.kind, CheckType::Dns | CheckType::Udp | CheckType::None);
    match (users, diagnostics.positions.has(&type_field)) {
        (PoolUsers::UdpOnly, false) if diagnostics.positions.has(&field) => {
            diagnostics.error(
                &field,
                "has no `type`, and UDP backends have no default check",
                TYPES,
            );
        }
        (PoolUsers::UdpOnly, false) => {
            let message =
                "is not set, so a failed UDP backend is detected only from client traffic";
            diagnostics.warn(
                &field,
                message,
                format!("{TYPES}; `type: none` confirms the default"),
            );
        }
        (PoolUsers::UdpOnly, true) if uses_tcp && !has_port => {
            let message = "connects over TCP, so a backend that serves only UDP is marked down";
            diagnostics.warn(
                &type_field,
                message,
                "add the backends' TCP `port`, even if it is the same",
            );
        }
        (PoolUsers::UdpAndTcp, false) => {
            let message = "tests only TCP by default, but a UDP rule also uses this upstream";
            diagnostics.warn(
                &field,
                message,
                "write `type: dns` or `type: udp`; `type: tcp` confirms the default",
            );
        }
        _ => {}
    }
}
