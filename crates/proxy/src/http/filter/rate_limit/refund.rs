//! Keeps this proxy's own failures from using up a client's long-term quota.

use tidegate_base::common::time;

use crate::http::filter::{Filter, RequestContext};
use crate::http::response::reply::Reply;
use crate::outcome::Side;

/// Refunds a request if its local `reply` is a server error, unless a backend may have received the
/// request.
pub(in crate::http) fn refund_quota(cx: &mut RequestContext<'_>, reply: &Reply) {
    let is_server_error = match reply {
        Reply::Error(error) => error.status >= 500 && error.side != Side::Client,
        Reply::Fixed(page) => page.status >= 500,
        Reply::Relayed(response) => response.cause.status >= 500,
        Reply::Redirect { .. } | Reply::AcmeChallenge(_) => false,
    };
    if !is_server_error || cx.record.timings.has_connected {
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
