//! Validation of the settings with which a pool handles refusals, restarts and slow checks.

use tidegate_base::common::Ratio;
use tidegate_base::health::OutlierPlan;
use tidegate_proxy::upstream::PoolPlan;
use tidegate_proxy::upstream::plan::{DEFAULT_CONNECT_ATTEMPTS, DEFAULT_PANIC_THRESHOLD};

use crate::file::{InheritedSettings, OrAuto};

/// Copies the failover settings of a rule or route into `pool`. An unset key keeps the current value.
///
/// Any value other than `auto` turns off the behavior that tidegate adds to the plain setting.
pub(in crate::validate) fn apply(settings: &InheritedSettings<'_>, pool: &mut PoolPlan) {
    let failover = &mut pool.failover;
    if let Some(attempts) = settings.connect_attempts {
        pool.connect_attempts = attempts.value().copied().unwrap_or(DEFAULT_CONNECT_ATTEMPTS);
        failover.refusals_are_free = attempts.is_auto();
    }
    if let Some(outlier) = settings.outlier {
        pool.outlier = OutlierPlan {
            failures: outlier.failures.value().copied().unwrap_or(OutlierPlan::default().failures),
            eject_for: outlier.eject_for.0,
            max_ejected: outlier.max_ejected.0,
        };
        failover.has_default_ejection = outlier.failures.is_auto();
    }
    match settings.panic_threshold {
        Some(OrAuto::Auto) => {
            pool.panic_threshold = Ratio::percent(DEFAULT_PANIC_THRESHOLD);
            failover.fails_open = true;
        }
        Some(OrAuto::Value(threshold)) => {
            pool.panic_threshold = threshold.0;
            failover.fails_open = threshold.0.fraction() > 0.0;
        }
        None => {}
    }
    if let Some(check) = settings.health_check {
        failover.fast_interval = check.fast_interval.as_ref().map(|interval| interval.0);
    }
    if let Some(time) = settings.connect_retry_for {
        failover.retry_for = time.0;
    }
    if let Some(refresh) = settings.dns_refresh {
        pool.dns_refresh = refresh.value().map(|time| time.0);
    }
    if let Some(expiry) = settings.dns_expire_after {
        pool.dns_expire_after = expiry.value().map(|time| time.0);
    }
}
