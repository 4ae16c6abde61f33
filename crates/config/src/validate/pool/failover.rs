//! Validation of the settings with which a pool handles refusals, restarts and slow checks.

use tidegate_proxy::upstream::PoolPlan;

use crate::file::InheritedSettings;
use crate::validate::Diagnostics;
use crate::validate::context::RuleContext;

/// Copies the failover settings of a rule or route into `pool`. An unset key keeps the current value.
///
/// Three keys turn off a default behavior if they are written, even with their default value, so that
/// a file that sets them keeps its meaning.
pub(in crate::validate) fn apply(
    settings: &InheritedSettings<'_>,
    pool: &mut PoolPlan,
    context: RuleContext<'_>,
    diagnostics: &Diagnostics<'_>,
) {
    let is_written = |key: &str| diagnostics.positions.has(&context.field(key));
    let failover = &mut pool.failover;
    if is_written("connect_attempts") {
        failover.refusals_are_free = false;
    }
    if settings.outlier.is_some() {
        failover.has_default_ejection = !is_written("outlier.failures");
    }
    if let Some(threshold) = settings.panic_threshold
        && is_written("panic_threshold")
    {
        failover.fails_open = threshold.0.fraction() > 0.0;
    }
    if let Some(check) = settings.health_check {
        failover.fast_interval = check.fast_interval.as_ref().map(|interval| interval.0);
    }
    if let Some(time) = settings.connect_retry_for {
        failover.retry_for = time.0;
    }
    if let Some(time) = settings.dns_expire_after {
        pool.dns_expire_after = time.0;
    }
}
