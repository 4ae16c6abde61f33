//! Adds the backup policy and the health check's ports and TLS to each pool, and validates them
//! against its backends.

use std::sync::Arc;

use super::{Diagnostics, backends, originate};
use crate::balance::Policy;
use crate::config::file::{self, CheckType, File, HealthCheck, Items};
use crate::health::{BackupPolicy, CheckKind};
use crate::internal::proxy::RuleSpec;
use crate::internal::proxy::http_plan::RouteAction;
use crate::internal::upstream::{CheckTls, PoolPlan};
use crate::net::tls::TlsMode;

/// Completes the pools of `rules`, each of which is paired with its index in the file.
pub(super) fn apply(
    file: &File,
    rules: &mut [(usize, RuleSpec)],
    diagnostics: &mut Diagnostics<'_>,
) {
    for (i, plan) in rules {
        let Some(rule) = &file.rules[*i] else { continue };
        let path = format!("rules[{i}]");
        let base = inherit(rule.into(), &Default::default(), &path, diagnostics);
        let name = plan.name.clone();
        plan.update_pools(|pool| {
            if pool.rule == name {
                for_pool(pool, rule.backends.as_ref(), &base, &path, diagnostics);
            }
        });
        warn_about_plaintext_check(plan, &path, diagnostics);
        // The plan also omits rejected routes and groups, so the orders agree.
        let routes = rule.routes.iter().enumerate();
        let routes = routes.filter_map(|(j, route)| Some((j, route.as_ref()?)));
        for ((j, route), route_plan) in
            routes.zip(plan.http.iter_mut().flat_map(|http| &mut http.routes))
        {
            let path = format!("{path}.routes[{j}]");
            let base = inherit(route.into(), &base, &path, diagnostics);
            let RouteAction::Forward(group_plans) = &mut route_plan.action else { continue };
            let groups = route.groups.iter().flatten().flatten();
            let lists = route.backends.iter().chain(groups.flat_map(|group| &group.backends));
            let inline = group_plans.iter_mut().filter(|group| group.pool.upstream.is_none());
            for (list, group) in lists.zip(inline) {
                for_pool(Arc::make_mut(&mut group.pool), Some(list), &base, &path, diagnostics);
            }
            let pools = route_plan.action.groups().iter().map(|group| &*group.pool);
            if route.prefer_zone == Some(true) {
                check_prefer_zone(pools.clone(), &path, diagnostics);
            }
            check_backup_policy(route.backup_policy, pools, &path, diagnostics);
        }
        let route_pools = plan.http.iter().flat_map(|http| http.pools());
        let pools = std::iter::once(&plan.pool).chain(route_pools);
        check_backup_policy(Some(rule.backup_policy), pools, &path, diagnostics);
        if rule.prefer_zone {
            check_prefer_zone(plan.pool_uses(), &path, diagnostics);
        }
    }
}

/// Completes the pool of the upstream at `path`, whose keys are in `config`.
pub(super) fn for_upstream(
    pool: &mut PoolPlan,
    config: &file::Rule,
    path: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    let settings = inherit(config.into(), &Default::default(), path, diagnostics);
    for_pool(pool, config.backends.as_ref(), &settings, path, diagnostics);
    if config.prefer_zone {
        check_prefer_zone(std::iter::once(&*pool), path, diagnostics);
    }
    check_backup_policy(Some(config.backup_policy), std::iter::once(&*pool), path, diagnostics);
}

/// Applies the keys that the rule or route at `path` sets to the values of `base`.
fn inherit(
    keys: file::InheritedSettings<'_>,
    (base_policy, base_tls): &(BackupPolicy, CheckTls),
    path: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> (BackupPolicy, CheckTls) {
    let policy = keys.backup_policy.map_or(*base_policy, |policy| match policy {
        file::BackupPolicy::All => BackupPolicy::All,
        file::BackupPolicy::First => BackupPolicy::First,
    });
    let tls = keys
        .health_check
        .map(|check| check_tls(check, &format!("{path}.health_check.tls"), diagnostics));
    (policy, tls.unwrap_or_else(|| base_tls.clone()))
}

fn check_tls(check: &HealthCheck, field: &str, diagnostics: &mut Diagnostics<'_>) -> CheckTls {
    let Some(tls) = &check.tls else { return CheckTls::Inherited };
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

/// Completes one pool of the rule or route at `path`. `list` has its backends.
fn for_pool(
    pool: &mut PoolPlan,
    list: Option<&Items<file::Backend>>,
    base: &(BackupPolicy, CheckTls),
    path: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    let field = |key: &str| format!("{path}.health_check.{key}");
    (pool.backup_policy, pool.check_tls) = base.clone();
    pool.check_ports = backends::check_ports(list);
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
    } else if diagnostics.zone.is_none() {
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
