//! Validation of pool settings: balancing, health checks, connections and limits.

pub(super) mod backends;
mod check;
mod failover;
pub(super) mod plaintext_upstreams;
pub(super) mod settings;
mod standby;
pub(super) mod upstream_uses;
pub(super) mod upstreams;

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::balance::Policy;
use tidegate_base::health::failover::FailoverPlan;
use tidegate_base::health::{BackupPolicy, BreakerPlan, CheckKind, most_out};
use tidegate_limits::BandwidthPlan;
use tidegate_net::tls::TlsRoute;
use tidegate_net::{HeaderVersion, TcpOptions};
use tidegate_proxy::upstream::{BackendProtocol, PoolPlan, QueuePlan, ResetPolicy};

use super::context::RuleContext;
use super::pool::backends::DefaultTls;
use super::{Diagnostics, limits};
use crate::file::{self, Balance, SendProxy};

/// The default [`PoolPlan::slow_start`] for load-aware balancing algorithms.
const DEFAULT_SLOW_START: Duration = Duration::from_secs(10);

/// Builds the pool of a rule. `routes` are its TLS routes.
pub(super) fn plan(
    context: RuleContext<'_>,
    routes: &[TlsRoute],
    tls: &DefaultTls,
    bandwidth: BandwidthPlan,
    tcp: TcpOptions,
    diagnostics: &mut Diagnostics<'_>,
) -> PoolPlan {
    let rule = context.rule;
    let mut backends = Vec::new();
    if let Some(configured) = &rule.backends {
        let list_path = context.field("backends");
        if configured.is_empty() && routes.is_empty() && rule.routes.is_empty() {
            diagnostics.error(&list_path, "the list is empty", "add at least one item");
        }
        backends = backends::plans(configured, tls, &list_path, diagnostics);
    }
    backends::add_routed(routes, tls.plan.as_ref(), &mut backends);
    let mut pool = PoolPlan {
        backends,
        check_ports: backends::check_ports(rule.backends.as_ref()),
        bandwidth: bandwidth.backend,
        shared_bandwidth: bandwidth.shared,
        tls: tls.plan.clone(),
        send_proxy: match rule.proxy_protocol.send {
            SendProxy::None => None,
            SendProxy::V1 => Some(HeaderVersion::V1),
            SendProxy::V2 => Some(HeaderVersion::V2),
        },
        protocol: rule.http.backend_protocol.map(Into::into).unwrap_or_default(),
        tcp,
        failover: FailoverPlan::NODE,
        ..PoolPlan::new(context.name.clone())
    };
    apply(rule.into(), &mut pool, context, diagnostics);
    check_queue(&pool, context, diagnostics);
    check_breaker(&pool, context, diagnostics);
    check::adapt_to_mysql(&mut pool, context, diagnostics);
    pool
}

/// Copies the settings of a rule or route into `pool`. An unset key keeps the current value.
pub(super) fn apply(
    settings: file::InheritedSettings<'_>,
    pool: &mut PoolPlan,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    if let Some(balance) = settings.balance {
        pool.policy = policy(*balance);
    }
    if let Some(factor) = settings.hash_balance_factor {
        pool.hash_factor = Some(factor.0);
    }
    pool.hash_ignore_port = settings.hash_ignore_port.copied().unwrap_or(pool.hash_ignore_port);
    pool.prefer_zone = settings.prefer_zone.copied().unwrap_or(pool.prefer_zone);
    pool.local_zone = if pool.prefer_zone { diagnostics.zone.clone() } else { None };
    if let Some(policy) = settings.backup_policy {
        pool.backup_policy = match policy {
            file::BackupPolicy::All => BackupPolicy::All,
            file::BackupPolicy::First => BackupPolicy::First,
        };
    }
    if let Some(config) = settings.health_check {
        pool.check = check::plan(config, &context.field("health_check"), diagnostics);
        pool.check_tls = settings::health_check_tls(config, context, diagnostics);
        pool.datagram_check = check::datagram_check(config).map(Arc::new);
        pool.check_request = check::http_request(config).map(Arc::new);
        pool.resets = match config.on_down {
            Some(file::OnDown::Keep) | None => ResetPolicy::Never,
            Some(file::OnDown::Reset) => ResetPolicy::WhenDown,
        };
    }
    if let Some(config) = settings.circuit_breaker {
        pool.breaker = Some(breaker_plan(config));
    }
    if let Some(time) = settings.slow_start {
        pool.slow_start = time.0;
    }
    let has_slow_start = |path: &str| diagnostics.positions.has(&format!("{path}.slow_start"));
    if !context.levels().into_iter().any(has_slow_start) {
        // Without slow start, a new backend would receive all new connections.
        let is_load_aware = pool.policy.counts_load();
        pool.slow_start = if is_load_aware { DEFAULT_SLOW_START } else { Duration::ZERO };
    }
    if let Some(time) = settings.connect_timeout {
        pool.connect_timeout = time.0;
    }
    failover::apply(&settings, pool);
    standby::apply(&settings, pool, context, diagnostics);
    if let Some(config) = settings.backend_connection_limit {
        if let (Some(key), Some(file::Scope::Cluster)) = (config.adaptive_key(), config.scope) {
            let message =
                "an adaptive limit is computed per node, so it cannot have `scope: cluster`";
            diagnostics.error(&context.field(key), message, "remove it, or write `scope: node`");
        }
        pool.adaptive = config.adaptive_key().is_some();
        pool.connection_limit = match config.limit {
            Some(file::OrAuto::Value(limit)) => NonZeroU32::new(limit),
            Some(file::OrAuto::Auto) | None => None,
        };
        pool.shared_caps = limits::cluster_limit_id(
            config.scope,
            "backend_connection_limit",
            context,
            diagnostics,
        );
    }
    if let Some(file::BackendQueue { size, timeout, order }) = settings.backend_queue {
        pool.queue = QueuePlan { size: *size, timeout: timeout.0 };
        pool.has_fair_queue = *order == file::QueueOrder::Fair && *size > 0;
    }
    if let Some(time) = settings.hold_abandoned_for {
        pool.hold_abandoned_for = Some(time.0);
    }
    pool.signal_abandoned = settings.signal_abandoned.copied().unwrap_or(pool.signal_abandoned);
}

fn breaker_plan(config: &file::CircuitBreaker) -> BreakerPlan {
    BreakerPlan {
        failures: config.failures,
        error_rate: config.error_rate.as_ref().map(|rate| rate.0),
        min_requests: config.min_requests,
        max_latency: config.max_latency.as_ref().map(|time| time.0),
        open_for: config.open_for.0,
        max_requests: config.max_requests.and_then(NonZeroU32::new),
    }
}

fn policy(balance: Balance) -> Policy {
    match balance {
        Balance::WeightedRoundRobin | Balance::ActiveStandby => Policy::WeightedRoundRobin,
        Balance::LeastConnections => Policy::LeastConnections,
        Balance::PowerOfTwo => Policy::PowerOfTwo,
        Balance::ConsistentHash => Policy::ConsistentHash,
        Balance::Random => Policy::Random,
        Balance::PeakEwma => Policy::PeakEwma,
    }
}

/// Warns about a queue that is never used because no backend has a connection limit.
pub(super) fn check_queue(
    pool: &PoolPlan,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let has_limit = pool.adaptive
        || pool.connection_limit.is_some()
        || pool.backends.iter().any(|backend| backend.max_connections.is_some());
    // If the rule has no backends, the queue applies to the backends of its routes.
    if pool.queue.size > 0 && !has_limit && !pool.backends.is_empty() {
        let message = "the queue is never used, because no backend has a connection limit";
        let hint = "add `backend_connection_limit` or `max_connections`";
        diagnostics.warn(&context.field("backend_queue"), message, hint);
    }
}

/// Warns if gRPC health checks would pass while gRPC calls cannot succeed.
pub(super) fn check_grpc_protocol(
    pool: &PoolPlan,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    if matches!(pool.check.kind, Some(CheckKind::Grpc { .. }))
        && pool.protocol == BackendProtocol::Http1
        && !pool.backends.is_empty()
    {
        let message = "this check can pass while gRPC calls fail, because requests are forwarded \
                    over HTTP/1.1";
        let hint = "write `http: { backend_protocol: h2 }`";
        diagnostics.warn(&context.field("health_check.type"), message, hint);
    }
}

/// Warns if a circuit breaker can have no effect.
pub(super) fn check_breaker(
    pool: &PoolPlan,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let Some(breaker) = pool.breaker else { return };
    let field = |key: &str| context.field(&format!("circuit_breaker.{key}"));
    if !breaker.opens() && breaker.max_requests.is_none() {
        let message =
            "has no effect, because neither `failures` nor `error_rate` can open a circuit";
        diagnostics.warn(
            &context.field("circuit_breaker"),
            message,
            "write `failures` or `error_rate`",
        );
        return;
    }
    for (key, has_effect) in [
        ("min_requests", breaker.error_rate.is_some()),
        ("max_latency", breaker.opens()),
        ("open_for", breaker.opens()),
    ] {
        if !has_effect && diagnostics.positions.has(&field(key)) {
            let message = "has no effect without the setting that it refines";
            let hint = if key == "min_requests" { "add `error_rate`" } else { "add `failures`" };
            diagnostics.warn(&field(key), message, hint);
        }
    }
    // A DNS name may resolve to any number of addresses.
    let is_count_known =
        pool.backends.iter().all(|backend| backend.address.fixed_address().is_some());
    let active_count = pool.backends.iter().filter(|backend| backend.weight > 0).count();
    if breaker.opens()
        && is_count_known
        && active_count > 0
        && most_out(&pool.outlier, active_count) == 0
    {
        let message = format!(
            "can never open, because at most {:.0}% of the backends can be ejected, which is 0 \
             of {active_count}",
            pool.outlier.max_ejected.fraction() * 100.0
        );
        let hint = "raise `outlier: { max_ejected: … }`; at 100%, every backend can be ejected and \
             clients get 503";
        diagnostics.warn(&context.field("circuit_breaker"), message, hint);
    }
}
