//! Validates the health check's TLS settings, and checks finished pools against their backends.

use std::iter;

use tidegate_base::balance::Policy;
use tidegate_base::health::CheckKind;
use tidegate_net::tls::TlsMode;
use tidegate_proxy::RuleSpec;
use tidegate_proxy::plan::http_plan::RouteAction;
use tidegate_proxy::upstream::{CheckTls, PoolPlan};

use crate::file::{self, CheckType, HealthCheck};
use crate::validate::Diagnostics;
use crate::validate::context::RuleContext;
use crate::validate::route_context::RouteContext;
use crate::validate::tls::originate;

/// Checks a rule's inline pool, and the keys that its routes inherit.
pub(in crate::validate) fn check_rule(
    rule: &RuleSpec,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let path = context.path;
    // If the rule names an upstream, only its TLS routes can use the inline pool.
    let mut own_pools =
        iter::once(&rule.pool).chain(rule.tls_pools.iter().filter_map(Option::as_deref));
    if let Some(inline) = own_pools.find(|pool| pool.upstream.is_none()) {
        check_health_check(inline, path, diagnostics);
    }
    warn_about_plaintext_check(rule, path, diagnostics);
    let route_pools = rule.http.iter().flat_map(|http| http.pools());
    let pools = iter::once(&rule.pool).chain(route_pools);
    check_backup_policy(Some(context.rule.backup_policy), pools, path, diagnostics);
    if context.rule.hash_balance_factor.is_some() {
        check_hash_factor(rule.pool_uses(), path, diagnostics);
    }
    if context.rule.hash_ignore_port {
        check_hash_ignore_port(rule.pool_uses(), path, diagnostics);
    }
    if context.rule.prefer_zone {
        check_prefer_zone(rule.pool_uses().filter(|pool| !pool.is_mirror), path, diagnostics);
    }
}

/// Checks the pools of a route.
pub(in crate::validate) fn check_route(
    action: &RouteAction,
    route: RouteContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let (config, path) = (route.config, route.position.path);
    let RouteAction::Forward(groups) = action else {
        // No pool has validated these settings, and an invalid value is an error even if unused.
        if let Some(check) = &config.health_check
            && !config.uses_backend_settings()
        {
            health_check_tls(check, route.position, diagnostics);
        }
        return;
    };
    for group in groups {
        if group.pool.upstream.is_none() {
            check_health_check(&group.pool, path, diagnostics);
        }
    }
    let pools = groups.iter().map(|group| &*group.pool);
    if config.hash_balance_factor.is_some() {
        check_hash_factor(pools.clone(), path, diagnostics);
    }
    if config.hash_ignore_port == Some(true) {
        check_hash_ignore_port(pools.clone(), path, diagnostics);
    }
    if config.prefer_zone == Some(true) {
        check_prefer_zone(pools.clone(), path, diagnostics);
    }
    check_backup_policy(config.backup_policy, pools, path, diagnostics);
}

/// Checks the pool of an upstream.
pub(super) fn check_upstream(
    pool: &PoolPlan,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let (config, path) = (context.rule, context.path);
    check_health_check(pool, path, diagnostics);
    if config.hash_balance_factor.is_some() {
        check_hash_factor(iter::once(pool), path, diagnostics);
    }
    if config.prefer_zone {
        check_prefer_zone(iter::once(pool), path, diagnostics);
    }
    check_backup_policy(Some(config.backup_policy), iter::once(pool), path, diagnostics);
}

/// Builds the TLS settings of a health check.
pub(super) fn health_check_tls(
    check: &HealthCheck,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> CheckTls {
    let Some(tls) = &check.tls else { return CheckTls::Inherited };
    let field = &context.field("health_check.tls");
    if check.kind == CheckType::None {
        let message = "has no effect, because health checks are disabled";
        diagnostics.warn(field, message, "write another `type`, or remove it");
        return CheckTls::Inherited;
    }
    if !tls.enabled {
        return CheckTls::Disabled;
    }
    if matches!(check.kind, CheckType::Dns | CheckType::Udp) {
        diagnostics.error(field, "does not apply to a check over UDP", "remove it");
        return CheckTls::Inherited;
    }
    if matches!(check.kind, CheckType::Mysql | CheckType::Postgresql) {
        let message =
            "starts TLS immediately, but this database negotiates TLS in its own protocol";
        diagnostics.warn(field, message, "remove it, unless a TLS proxy is in front of the server");
    }
    originate::plan(tls, field, diagnostics).map_or(CheckTls::Inherited, CheckTls::Enabled)
}

/// Checks that the health check suits the backends of `pool`, which is defined at `path`.
fn check_health_check(pool: &PoolPlan, path: &str, diagnostics: &mut Diagnostics<'_>) {
    let field = |key: &str| format!("{path}.health_check.{key}");
    if let CheckTls::Enabled(tls) = &pool.check_tls {
        for backend in &pool.backends {
            originate::check_setup(tls, &backend.address, &field("tls"), diagnostics);
        }
    }
    if pool.check.kind.is_none() && !pool.check_ports.is_empty() {
        let message = "health checks are disabled, so `check_port` has no effect";
        diagnostics.warn(&field("type"), message, "write another `type`, or remove `check_port`");
    }
    let socket = pool.backends.iter().find(|backend| backend.address.unix_path().is_some());
    if let (Some(_), Some(socket)) = (&pool.datagram_check, socket) {
        let message = format!("uses UDP, so it cannot check {}", socket.address);
        diagnostics.error(&field("type"), message, "write another `type`");
    }
    if let (Some(_), Some(socket)) = (pool.check.port, socket) {
        let message = format!("does not apply to {}, which is checked directly", socket.address);
        let hint = "remove it, and set `check_port` on the backends that have ports";
        diagnostics.warn(&field("port"), message, hint);
    }
}

/// Warns if a check speaks plaintext to a port on which a passthrough rule's backend expects TLS.
fn warn_about_plaintext_check(rule: &RuleSpec, path: &str, diagnostics: &mut Diagnostics<'_>) {
    let check = &rule.pool.check;
    let sends_request = matches!(
        check.kind,
        Some(CheckKind::Http { .. } | CheckKind::Grpc { .. } | CheckKind::Redis { .. })
    );
    if sends_request
        && rule.pool.check_tls == CheckTls::Inherited
        && rule.tls.as_ref().is_some_and(|tls| matches!(tls.mode, TlsMode::Passthrough))
        && !diagnostics.positions.has(&format!("{path}.health_check.tls"))
        && rule.pool.backends.iter().any(|backend| {
            let port = rule.pool.check_ports.get(&backend.address).copied().or(check.port);
            port.map_or(backend.tls.is_none(), |port| port == backend.address.port)
        })
    {
        let message = "the check uses plaintext, but the backends of a passthrough rule expect TLS";
        let hint = "set `health_check.tls`, or a `port` that serves plaintext";
        diagnostics.warn(&format!("{path}.health_check.type"), message, hint);
    }
}

/// Warns about `backup_policy: first` if none of `pools` can have a backup.
fn check_backup_policy<'a>(
    policy: Option<file::BackupPolicy>,
    pools: impl Iterator<Item = &'a PoolPlan>,
    path: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    let mut backends = pools.flat_map(|pool| &pool.backends).peekable();
    if policy == Some(file::BackupPolicy::First)
        && backends.peek().is_some()
        && !backends.any(|backend| backend.backup || backend.address.srv_name().is_some())
    {
        let message = "has no effect, because no backend is a backup";
        let hint = "add `backup: true` to the standby backends, or remove it";
        diagnostics.warn(&format!("{path}.backup_policy"), message, hint);
    }
}

/// Warns about `prefer_zone: true` if this node cannot prefer a zone in any of `pools`.
fn check_prefer_zone<'a>(
    pools: impl Iterator<Item = &'a PoolPlan>,
    path: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    let has_zones = |pool: &&PoolPlan| {
        let mut backends = pool.backends.iter();
        backends.any(|backend| backend.zone.is_some() || backend.address.service().is_some())
    };
    let mut zoned = pools.filter(has_zones).peekable();
    let (reason, hint) = if zoned.peek().is_none() {
        ("no backend has a zone", "add `zone:` to the backends, or remove it")
    } else if zoned.all(|pool| pool.policy == Policy::ConsistentHash) {
        ("hashing selects the same backend in every zone", "remove it")
    } else if diagnostics.zone.is_none() && !diagnostics.lacks_node {
        ("this node has no zone", "set `cluster.zone` on every node")
    } else {
        return;
    };
    diagnostics.warn(
        &format!("{path}.prefer_zone"),
        format!("has no effect, because {reason}"),
        hint,
    );
}

/// Warns if none of `pools` hashes. An upstream is not checked, because `sticky` can make it hash.
fn check_hash_ignore_port<'a>(
    mut pools: impl Iterator<Item = &'a PoolPlan>,
    path: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    if !pools.any(|pool| pool.policy == Policy::ConsistentHash) {
        let message = "has no effect, because no backend is selected by a hash";
        let hint = "add `balance: consistent_hash`, or remove it";
        diagnostics.warn(&format!("{path}.hash_ignore_port"), message, hint);
    }
}

/// Warns if none of `pools` applies the `hash_balance_factor` that is set at `path`.
fn check_hash_factor<'a>(
    mut pools: impl Iterator<Item = &'a PoolPlan>,
    path: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    if !pools.any(|pool| pool.policy == Policy::ConsistentHash && pool.hash_factor.is_some()) {
        let message = "applies only to `balance: consistent_hash`, and never to `sticky`";
        diagnostics.warn(&format!("{path}.hash_balance_factor"), message, "remove it");
    }
}
