//! Delays a response until the counts for its `RateLimit` headers have arrived from other nodes.

use tidegate_base::common::time;
use tokio::time::timeout_at;

use crate::http::fetch::ResponseDelay;
use crate::http::filter::{Filter, RequestContext};

/// The wait that must precede the final response to the request of `cx`. There is usually none,
/// because the counts arrive while the backend works.
#[inline]
pub(in crate::http) fn quota_wait(cx: &RequestContext<'_>) -> Option<ResponseDelay> {
    if cx.request.advertises_quota { wait_for_levels(cx) } else { None }
}

#[inline(never)]
fn wait_for_levels(cx: &RequestContext<'_>) -> Option<ResponseDelay> {
    let (route, keys) = (cx.request.route.as_ref()?, cx.request.limit_keys.as_ref()?);
    let limits = route.filters.iter().find_map(|filter| match filter {
        Filter::RateLimit(filter) => Some(&filter.limits),
        _ => None,
    })?;
    let waits = limits.level_waits(keys, time::now());
    if waits.is_empty() {
        return None;
    }
    Some(Box::pin(async move {
        for wait in waits {
            // After a timeout, the headers state this node's own count.
            let _ = timeout_at(wait.deadline().into(), wait).await;
        }
    }))
}
