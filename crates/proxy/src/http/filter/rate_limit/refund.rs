//! Keeps this proxy's own failures from using up a client's long-term quota.

use tidegate_base::common::time;

use crate::http::error::ProxyError;
use crate::http::filter::{Filter, RequestContext};
use crate::outcome::Side;

/// Refunds a request that ends with `error`, unless the client caused the error or a backend may
/// have received the request.
pub(in crate::http) fn refund_quota(cx: &mut RequestContext<'_>, error: ProxyError) {
    if error.side == Side::Client || error.status < 500 || cx.record.timings.has_connected {
        return;
    }
    let Some(shadow_rejections) = cx.record.limit_admission.take() else { return };
    let (Some(route), Some(keys)) = (cx.request.route_in(cx.http), &cx.request.limit_keys) else {
        return;
    };
    for filter in &route.filters {
        if let Filter::RateLimit(filter) = filter {
            filter.limits.refund(keys, shadow_rejections, cx.record.started_at, time::now());
        }
    }
}
