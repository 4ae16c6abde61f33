//! Validation of `health_check.role` and `balance: active_standby`.

use tidegate_base::health::{OutlierPlan, Password, Role};
use tidegate_proxy::upstream::plan::DEFAULT_SWITCH_TIMEOUT;
use tidegate_proxy::upstream::{PoolPlan, ResetPolicy};

use crate::file::{Balance, CheckRole, CheckType, HealthCheck, InheritedSettings};
use crate::validate::Diagnostics;
use crate::validate::context::RuleContext;

/// Copies both settings into `pool`, and changes the defaults of the settings that could move clients
/// to a standby. Those settings must already be in `pool`.
pub(super) fn apply(
    settings: &InheritedSettings<'_>,
    pool: &mut PoolPlan,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let had_standbys = pool.has_standbys();
    if let Some(check) = settings.health_check {
        pool.role = role(check, &context.field("health_check"), diagnostics);
        let logs_in = check.kind == CheckType::Mysql && pool.role.is_some();
        pool.mysql_password =
            if logs_in { check.password.as_deref().map(Password::new) } else { None };
        pool.expects_one_primary = logs_in
            && pool.role == Some(Role::Primary)
            && check.allow_multiple_primaries != Some(true);
        pool.switch_timeout =
            check.switch_timeout.as_ref().map_or(DEFAULT_SWITCH_TIMEOUT, |timeout| timeout.0);
    }
    let is_written = |key: &str| {
        context.levels().iter().any(|path| diagnostics.positions.has(&format!("{path}.{key}")))
    };
    let is_requested = match settings.balance {
        Some(balance) => *balance == Balance::ActiveStandby,
        // A route that replaces its parent's `role: primary` does not inherit the implied value.
        None => pool.active_standby && is_written("balance"),
    };
    pool.active_standby = is_requested || pool.role == Some(Role::Primary);
    if (had_standbys || pool.has_standbys()) && pool.failover.has_default_ejection {
        pool.outlier.failures =
            if pool.has_standbys() { 0 } else { OutlierPlan::default().failures };
    }
    // A route's `health_check` replaces that of its parent as a whole.
    let checks = context.levels().map(|path| format!("{path}.health_check"));
    let check = checks.iter().find(|check| diagnostics.positions.has(check));
    let has_on_down =
        check.is_some_and(|check| diagnostics.positions.has(&format!("{check}.on_down")));
    // The file's default of `on_down` misses the standbys that a route inherits.
    if !has_on_down {
        pool.resets =
            if pool.has_standbys() { ResetPolicy::WhenReplaced } else { ResetPolicy::Never };
    }
    if pool.active_standby && !is_requested && diagnostics.positions.has(&context.field("balance"))
    {
        let message = "conflicts with `role: primary`, which sends all clients to one backend";
        diagnostics.error(&context.field("balance"), message, "remove it");
    }
    if pool.has_standbys() && pool.panic_threshold.fraction() > 0.0 {
        let message = "cannot be combined with `health_check.role` or `balance: active_standby`, \
                       because panic mode uses all backends";
        diagnostics.error(&context.field("panic_threshold"), message, "write `panic_threshold: 0`");
    }
    if is_requested && settings.balance.is_some() && pool.check.kind.is_none() {
        let message =
            "`active_standby` cannot detect a failure, because health checks are disabled";
        diagnostics.warn(&context.field("balance"), message, "set `health_check.type`");
    }
}

/// An unsupported role is an error, because ignoring it would send writes to replicas.
fn role(check: &HealthCheck, field_path: &str, diagnostics: &mut Diagnostics<'_>) -> Option<Role> {
    if check.kind == CheckType::Patroni {
        let hint = "add `role: primary`, `replica` or `prefer_replica`";
        diagnostics.error_unless_set(field_path, &["role"], "a Patroni check needs a role", hint);
    }
    let role = check.role?;
    if !matches!(check.kind, CheckType::Redis | CheckType::Mysql | CheckType::Patroni) {
        let hint = "write `type: redis` or `mysql`, or `type: patroni` for PostgreSQL";
        diagnostics.error(
            &format!("{field_path}.role"),
            "is not supported by this type of check",
            hint,
        );
        return None;
    }
    Some(match role {
        CheckRole::Primary => Role::Primary,
        CheckRole::Replica => Role::Replica,
        CheckRole::PreferReplica => Role::PreferReplica,
    })
}
