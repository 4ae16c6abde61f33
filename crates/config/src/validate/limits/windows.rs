//! Rejects periods that would not apply as written: months that do not follow the calendar, and
//! buckets that take too long to refill.

use std::time::Duration;

use tidegate_limits::Algorithm;
use tidegate_limits::limiter::meter::Meter;
use tidegate_limits::request_limits::OverridePlan;

use crate::file::{LimitKind, RateLimit, Scalar};
use crate::scalars::{Window, WindowUnit};
use crate::validate::Diagnostics;

/// The duration that `1month` stands for.
const AVERAGE_MONTH: Duration = Duration::from_secs(2_630_016);
const MESSAGE: &str =
    "`1month` is 30.44 days, so the quota does not reset on the first of the month";

/// Rejects a `window` under `field` that is written in months. It belongs to `limit`, a plan or an
/// override.
pub(super) fn check_window(
    window: Option<&Scalar<Window>>,
    limit: &RateLimit,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    let Some(Window(length, WindowUnit::AverageMonths)) = window.map(|window| window.0) else {
        return;
    };
    let (days, seconds) = (length.as_secs() / 86_400, length.as_secs());
    let is_fixed = limit.kind == Some(LimitKind::FixedWindow);
    let calendar = if is_fixed { "" } else { " with `type: fixed_window`" };
    let hint = format!(
        "write `calendar_month`{calendar}, or `{days}d` for a constant length; `{seconds}s` keeps \
         the current window and its usage"
    );
    diagnostics.unsafe_setting(&format!("{field}.window"), MESSAGE, hint);
}

/// Rejects the overrides file at `field` if a key has too large a burst, or its own fixed window of
/// `1month`.
pub(super) fn check_file(plan: &OverridePlan, field: &str, diagnostics: &mut Diagnostics<'_>) {
    let mut quotas =
        plan.from_file.iter().filter_map(|entry| Some(entry.quota.as_ref()?.algorithm));
    check_bursts(quotas.clone(), field, diagnostics);
    let has_month = quotas.any(
        |quota| matches!(quota, Algorithm::FixedWindow { window, .. } if window == AVERAGE_MONTH),
    );
    if has_month && plan.syntax.window != AVERAGE_MONTH {
        let hint =
            "write `window=calendar_month` in the file, or `window=30d` for a constant length";
        diagnostics.unsafe_setting(field, MESSAGE, hint);
    }
}

/// Rejects the first of the `quotas` under `field` whose burst a bucket cannot hold.
pub(super) fn check_bursts(
    quotas: impl IntoIterator<Item = Algorithm>,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    for algorithm in quotas {
        let Algorithm::TokenBucket(quota) = algorithm else { continue };
        let max = Meter::new(algorithm, 0).burst().floor();
        // Rounding can lower the capacity slightly.
        if quota.burst > max * 1.001 + 1.0 {
            let message =
                format!("a burst of {} takes more than three years to refill", quota.burst);
            let hint = format!("lower `burst` to at most {max}, or raise the rate");
            return diagnostics.unsafe_setting(field, message, hint);
        }
    }
}
